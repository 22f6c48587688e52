import static java.nio.charset.StandardCharsets.UTF_8;
import static org.apache.zookeeper.ZooDefs.Ids.OPEN_ACL_UNSAFE;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.node.IntNode;
import com.fasterxml.jackson.databind.node.NullNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.net.URLEncoder;
import java.util.List;
import java.util.TreeSet;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;
import org.apache.zookeeper.CreateMode;
import org.apache.zookeeper.KeeperException.BadVersionException;
import org.apache.zookeeper.KeeperException.NoNodeException;
import org.apache.zookeeper.KeeperException.NodeExistsException;
import org.apache.zookeeper.Op;
import org.apache.zookeeper.Watcher;
import org.apache.zookeeper.ZooKeeper;
import org.apache.zookeeper.client.ZKClientConfig;
import org.apache.zookeeper.data.Stat;

/** A splitbrain client program for ZooKeeper. It reads one request per line, and prints the reply. */
public class Client {
    static final List<String> OPERATIONS = List.of(
            "read", "write", "cas", "delete", "acquire", "release", "enqueue", "dequeue",
            "increment", "decrement", "read_counter", "close");
    static final int NO_EFFECT = 11, UNKNOWN_OUTCOME = 13, ABSENT = 20, MISMATCH = 22, CONFLICT = 30;
    static final int ANY_VERSION = -1;
    static final ObjectMapper JSON = new ObjectMapper();

    ZooKeeper zk;

    public static void main(String[] arguments) throws Exception {
        System.out.println(JSON.createObjectNode().putPOJO("operations", OPERATIONS));
        var input = new BufferedReader(new InputStreamReader(System.in, UTF_8));
        var client = new Client();
        for (String line; (line = input.readLine()) != null; ) {
            JsonNode message = JSON.readTree(line), request = message.get("body");
            ObjectNode body;
            try {
                body = client.handle(request);
            } catch (BadVersionException e) {
                body = error(CONFLICT);
            } catch (Exception e) { // splitbrain then sends close, and a new init
                body = error(UNKNOWN_OUTCOME).put("text", e.toString());
            }
            body.set("in_reply_to", request.get("msg_id"));
            ObjectNode reply = JSON.createObjectNode();
            reply.set("src", message.get("dest"));
            reply.set("dest", message.get("src"));
            reply.set("body", body);
            System.out.println(reply);
        }
    }

    static ObjectNode error(int code) {
        return JSON.createObjectNode().put("type", "error").put("code", code);
    }

    ObjectNode handle(JsonNode request) throws Exception {
        String type = request.get("type").asText();
        String path = "/" + URLEncoder.encode(request.path("key").asText(), UTF_8);
        ObjectNode ok = JSON.createObjectNode().put("type", type + "_ok");
        return switch (type) {
            case "init" -> connect(request) ? ok : error(NO_EFFECT).put("text", "cannot connect");
            case "close" -> {
                disconnect();
                yield ok;
            }
            case "read" -> {
                JsonNode value = read(path, new Stat());
                yield value.isNull() ? error(ABSENT) : ok.set("value", value);
            }
            case "write", "delete" -> {
                // A deleted key keeps its znode, because a new one would reuse its version numbers.
                write(path, request.has("value") ? request.get("value") : NullNode.instance, ANY_VERSION);
                yield ok;
            }
            case "cas" -> {
                var stat = new Stat();
                JsonNode value = read(path, stat);
                if (!value.equals(request.get("from"))) {
                    yield error(MISMATCH).set("value", value);
                }
                write(path, request.get("to"), stat.getVersion());
                yield ok;
            }
            case "read_counter" -> ok.put("value", read(path, new Stat()).asInt());
            case "increment", "decrement" -> {
                int delta = request.get("delta").asInt() * (type.equals("increment") ? 1 : -1);
                var stat = new Stat();
                write(path, new IntNode(read(path, stat).asInt() + delta), stat.getVersion());
                yield ok;
            }
            case "acquire" -> create(path, CreateMode.EPHEMERAL) ? ok : error(MISMATCH);
            case "release" -> {
                Stat stat = zk.exists(path, false);
                if (stat == null || stat.getEphemeralOwner() != zk.getSessionId()) {
                    yield error(MISMATCH);
                }
                zk.delete(path, ANY_VERSION);
                yield ok;
            }
            case "enqueue" -> {
                create(path, CreateMode.PERSISTENT);
                byte[] data = JSON.writeValueAsBytes(request.get("value"));
                zk.create(path + "/element", data, OPEN_ACL_UNSAFE, CreateMode.PERSISTENT_SEQUENTIAL);
                yield ok;
            }
            case "dequeue" -> {
                JsonNode element = dequeue(path);
                yield element == null ? error(ABSENT) : ok.set("value", element);
            }
            default -> throw new IllegalArgumentException("undeclared operation " + type);
        };
    }

    boolean connect(JsonNode init) throws Exception {
        // With this timeout, a request ends in time for close, and splitbrain keeps the process.
        int timeoutMs = init.get("timeout_ms").asInt();
        var config = new ZKClientConfig();
        config.setProperty(ZKClientConfig.ZOOKEEPER_REQUEST_TIMEOUT, String.valueOf(timeoutMs));
        config.setProperty(ZKClientConfig.ENABLE_CLIENT_SASL_KEY, "false");
        var connected = new CountDownLatch(1);
        Watcher watcher = event -> {
            if (event.getState() == Watcher.Event.KeeperState.SyncConnected) {
                connected.countDown();
            }
        };
        zk = new ZooKeeper(init.get("address").asText(), init.path("lease_ms").asInt(5000), watcher, config);
        return connected.await(timeoutMs, TimeUnit.MILLISECONDS);
    }

    /** Ends the session in the background, because the driver waits for a server that may be down. */
    void disconnect() {
        ZooKeeper old = zk;
        zk = null;
        var closer = new Thread(() -> {
            try (old) {
                // Leaving the block closes the session, if there is one.
            } catch (InterruptedException e) {
                Thread.currentThread().interrupt();
            }
        });
        closer.setDaemon(true);
        closer.start();
    }

    /** Makes the next read current. A deposed leader would still acknowledge sync, but cannot commit. */
    void catchUp() throws Exception {
        zk.multi(List.of(Op.check("/", ANY_VERSION)));
    }

    /** Returns a key's value, and its version in stat. An absent znode reads like a new one. */
    JsonNode read(String path, Stat stat) throws Exception {
        catchUp();
        try {
            return JSON.readTree(zk.getData(path, false, stat));
        } catch (NoNodeException e) {
            return NullNode.instance;
        }
    }

    void write(String path, JsonNode value, int version) throws Exception {
        byte[] data = JSON.writeValueAsBytes(value);
        try {
            zk.setData(path, data, version);
        } catch (NoNodeException e) {
            create(path, CreateMode.PERSISTENT);
            zk.setData(path, data, version);
        }
    }

    /** Creates a znode that contains null, and returns false if it exists already. */
    boolean create(String path, CreateMode mode) throws Exception {
        try {
            zk.create(path, "null".getBytes(UTF_8), OPEN_ACL_UNSAFE, mode);
            return true;
        } catch (NodeExistsException e) {
            return false;
        }
    }

    /** Removes the oldest child of a znode and returns its value, or null if there is none. */
    JsonNode dequeue(String path) throws Exception {
        create(path, CreateMode.PERSISTENT); // like any write, this also makes the next read current
        for (List<String> children; !(children = zk.getChildren(path, false)).isEmpty(); ) {
            String oldest = path + "/" + new TreeSet<>(children).first();
            try {
                JsonNode element = JSON.readTree(zk.getData(oldest, false, null));
                zk.delete(oldest, ANY_VERSION);
                return element;
            } catch (NoNodeException e) {
                // Another client has taken it.
            }
        }
        return null;
    }
}
