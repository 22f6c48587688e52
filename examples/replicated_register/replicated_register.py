"""A splitbrain plugin for server.py. It works with real processes and in the simulator."""

import json
import socket
from pathlib import Path

import splitbrain as sb

SERVER = Path(__file__).with_name("server.py").read_bytes()


class Client:
    """A persistent connection to one node, which is opened again after an error."""

    def __init__(self, address, timeout_s):
        host, port = address.split(":")
        self.address, self.timeout_s, self.stream = (host, int(port)), timeout_s, None

    def get(self, key):
        return self.request(op="get", key=key)

    def put(self, key, value):
        self.request(op="put", key=key, new=value)

    def delete(self, key):
        self.put(key, None)

    def cas(self, key, old, new):
        self.request(op="cas", key=key, old=old, new=new)

    def request(self, **message):
        """Raise Definite if the request had no effect, Undetermined if it may have one."""
        if self.stream is None:
            with sb.outcome(sb.Definite):
                self.socket = socket.create_connection(self.address, self.timeout_s)
            self.stream = self.socket.makefile("rb")
        try:
            self.socket.sendall(json.dumps(message).encode() + b"\n")
            response = json.loads(self.stream.readline())
        except (OSError, ValueError):
            self.close()
            response = {"status": "no-response"}
        status = response["status"]
        if status == "ok":
            return response["value"]
        if status == "mismatch":
            raise sb.Definite("cas-mismatch", observed=response["value"])
        if status == "unavailable" or message["op"] == "get":  # a read changes nothing
            raise sb.Definite(status)
        raise sb.Undetermined(status)

    def close(self):
        if self.stream is not None:
            self.stream.close()
            self.socket.close()
            self.stream = None


class ReplicatedRegister(sb.SystemUnderTest):
    """A leaderless key-value service that tolerates power loss on any number of nodes."""

    name = "replicated-register"
    client = Client
    election_s = 0.5  # the time scale of faults, in seconds
    faults = sb.FaultModel([*sb.FaultModel.DEFAULT, sb.Fault.POWER])

    def program(self, spec, node, links):
        peers = ",".join(f"{name}={address}" for name, address in links.items())
        argv = [node.python, f"{node.config_dir}/server.py", "--name", node.name]
        argv += ["--listen", node.address, "--data", node.data_dir, "--peers", peers]
        return sb.Program(name="register", argv=tuple(argv), files={"server.py": SERVER})


SYSTEMS = {"replicated-register": ReplicatedRegister}
