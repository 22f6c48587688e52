"""A splitbrain plugin for server.py. It defines a client, a system and a workload."""

import json
from http.client import HTTPConnection, HTTPException
from pathlib import Path

import splitbrain as sb

SERVER = Path(__file__).with_name("server.py").read_bytes()


class Client:
    """A connection to one node. Methods may block, because each client has its own thread."""

    def __init__(self, address, timeout_s):
        self.connection = HTTPConnection(address, timeout=timeout_s)

    def get(self, key):
        return self.request("GET", key)

    def put(self, key, value):
        self.request("PUT", key, {"value": value})

    def cas(self, key, old, new):
        self.request("POST", key, {"old": old, "new": new})

    def request(self, method, key, body=None):
        """Raise Definite if the request had no effect, Undetermined if it may have had one."""
        try:
            self.connection.request(method, f"/{key}", json.dumps(body))
            response = self.connection.getresponse()
            status, payload = response.status, json.loads(response.read())
        except (OSError, ValueError, HTTPException) as error:
            status = 503 if isinstance(error, ConnectionRefusedError) else 504
            payload = {"error": str(error)}
        finally:
            self.connection.close()
        if status == 409:
            raise sb.Definite("cas-mismatch", observed=payload["value"])
        if status == 503 or (status != 200 and method == "GET"):  # a read changes nothing
            raise sb.Definite("unavailable", payload["error"])
        if status != 200:
            raise sb.Undetermined("no-answer", payload["error"])
        return payload.get("value")


class OwnService(sb.SystemUnderTest):
    """A key-value service whose first node is the primary."""

    client = Client
    election_s = 0.5  # the time scale of faults, in seconds
    options = {"stale": "Serve reads from a cache that is refreshed once a second."}

    def program(self, spec, node, links):
        """Return a node's command. Peers connect through ``links``, which partitions cut."""
        peers = ",".join(f"{name}={address}" for name, address in links.items())
        argv = ["python3", f"{node.config_dir}/server.py", "--name", node.name]
        argv += ["--listen", node.address, "--data", node.data_dir]
        argv += ["--peers", peers, "--primary", spec.nodes[0]]
        argv += ["--stale"] if spec.options.get("own-service.stale") else []
        return sb.Program(name="kv", argv=tuple(argv), files={"server.py": SERVER})

    class Deployment(sb.Deployment):
        def leaders(self):
            return self.spec.nodes[:1]  # faults target these nodes more often


def own_kv(spec):
    """Read, write and compare-and-swap 50 keys, and check for linearizability."""
    return sb.Workload(
        name="own-kv",
        vocabulary="kv",
        generator=sb.kv_ops(read=8, write=1, cas=1, keys=50),
        final_generator=sb.bundled("workload", "register")(spec).final_generator,
        client=sb.KvClient,
        checkers={"linearizable": sb.LinearizableChecker("cas-register")},
        functions=("read", "write", "cas"),
        answers=frozenset({"cas-mismatch"}),  # a normal result, not an outage
    )


SYSTEMS = {"own-service": OwnService}
WORKLOADS = {"own-kv": own_kv}
