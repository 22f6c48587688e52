"""A splitbrain plugin for server.py, whose bug only a precisely timed power loss can expose."""

import json
import socket
from pathlib import Path

import splitbrain as sb

SERVER = Path(__file__).with_name("server.py").read_bytes()


class Client:
    """Sends each request over a new connection."""

    def __init__(self, address, timeout_s):
        host, port = address.split(":")
        self.address, self.timeout_s = (host, int(port)), timeout_s

    def get(self, key):
        return self.request(sb.Definite, "get", key)

    def cas(self, key, old, new):
        value = self.request(sb.Undetermined, "cas", key, old, new)
        if value != old:
            raise sb.Definite("cas-mismatch", observed=value)

    def request(self, error_type, *request):
        with sb.outcome(sb.Definite):
            connection = socket.create_connection(self.address, self.timeout_s)
        with sb.outcome(error_type), connection, connection.makefile() as responses:
            connection.sendall(json.dumps(request).encode() + b"\n")
            return json.loads(responses.readline())


class SnapshotStore(sb.SystemUnderTest):
    """A single-node store that replaces its snapshot before syncing the new one."""

    name = "snapshot-store"
    client = Client
    election_s = 0.3  # the time scale of faults, in seconds
    server = sb.Server(data_files=("snapshot", "log"))
    faults = sb.FaultModel([*sb.FaultModel.DEFAULT, sb.Fault.POWER])
    options = {"fixed": "Sync each snapshot before renaming it."}

    def program(self, spec, node, links):
        argv = ["python3", f"{node.config_dir}/server.py", node.address, node.data_dir]
        argv += ["--fixed"] if spec.options.get("snapshot-store.fixed") else []
        return sb.Program(name="store", argv=tuple(argv), files={"server.py": SERVER})


SYSTEMS = {"snapshot-store": SnapshotStore}
