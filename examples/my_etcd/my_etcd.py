"""A plugin for etcd, written as an example of how to add a database to splitbrain."""

import json
from base64 import b64decode, b64encode
from contextlib import closing
from http.client import HTTPConnection, HTTPException

import splitbrain as sb


class Client:
    """A connection to one node. Methods may block, because each client has its own thread."""

    def __init__(self, address, timeout_s):
        self.connection = HTTPConnection(address, timeout=timeout_s)

    def get(self, key):
        """Return the value, or None if the key is absent."""
        entries = self.request("range", {"key": to_base64(key)}).get("kvs")
        return json.loads(b64decode(entries[0]["value"])) if entries else None

    def put(self, key, value):
        self.request("put", {"key": to_base64(key), "value": to_base64(json.dumps(value))})

    def request(self, operation, body):
        """Send one request to etcd's JSON gateway, and return the response."""
        try:
            self.connection.request("POST", f"/v3/kv/{operation}", json.dumps(body))
            response = self.connection.getresponse()
            status, payload = response.status, json.loads(response.read())
        except (OSError, ValueError, HTTPException) as error:
            self.connection.close()
            # A read changes nothing, and a refused connection sends nothing.
            if operation == "range" or isinstance(error, ConnectionRefusedError):
                raise sb.Definite("no-answer", str(error)) from error
            raise sb.Undetermined("no-answer", str(error)) from error
        if status != 200:
            # After an error such as "request timed out", the write may still take effect.
            raise sb.Undetermined("error", payload["error"])
        return payload


def to_base64(text):
    return b64encode(text.encode()).decode()


class MyEtcd(sb.SystemUnderTest):
    """An etcd cluster with one member on each node."""

    name = "my-etcd"
    client = Client
    server = sb.Server(
        requires={"etcd": "etcd-server"},  # the required program, and its Debian package
        ports=("peer",),  # in addition to the client port
        same_addresses=True,  # each member has one peer address, which all others use
    )

    def program(self, spec, node, links):
        """Return a node's command. Files in ``node.data_dir`` survive a kill."""
        peers = {node.name: node.ports["peer"], **links.at("peer")}
        cluster = ",".join(f"{name}=http://{address}" for name, address in peers.items())
        argv = ["etcd", "--name", node.name, "--data-dir", node.data_dir]
        argv += ["--listen-client-urls", f"http://{node.address}"]
        argv += ["--advertise-client-urls", f"http://{node.address}"]
        argv += ["--listen-peer-urls", f"http://{peers[node.name]}"]
        argv += ["--initial-advertise-peer-urls", f"http://{peers[node.name]}"]
        argv += ["--initial-cluster", cluster]
        return sb.Program(name="etcd", argv=tuple(argv))

    class Deployment(sb.Deployment):
        def is_ready(self, node):
            """Try a read, because etcd opens its port before it has a leader."""
            client = Client(self.address(node), timeout_s=1)
            with closing(client.connection):
                client.get("ready")  # an error means "not yet"
            return True


SYSTEMS = {"my-etcd": MyEtcd}
