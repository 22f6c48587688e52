"""A splitbrain plugin for two Raft libraries from PyPI, each behind a small key-value server.

    pip install pysyncobj==0.3.17 msgpack && pip install --no-deps raftos==0.2.6
    splitbrain hunt register --on sim --load raft_libraries.py --system pysyncobj

See docs/reference/simulation.md for what the hunts find.
"""

import json
import socket
from pathlib import Path

import splitbrain as sb


class Client:
    """Sends each request as a line of JSON on a new connection."""

    def __init__(self, address, timeout_s):
        host, port = address.split(":")
        self.address, self.timeout_s = (host, int(port)), timeout_s

    def get(self, key):
        return self.request(sb.Definite, "get", key)  # a read changes nothing

    def put(self, key, value):
        self.request(sb.Undetermined, "put", key, value)

    def request(self, unanswered, *message):
        with sb.outcome(sb.Definite):
            connection = socket.create_connection(self.address, self.timeout_s)
        with sb.outcome(unanswered), connection, connection.makefile("rb") as stream:
            connection.sendall(json.dumps(message).encode() + b"\n")
            status, value = json.loads(stream.readline() or b'["unknown", "closed"]')
        if status != "ok":
            raise (sb.Definite if status == "rejected" else unanswered)(status, value)
        return value


class Library(sb.SystemUnderTest):
    """Runs ``NAME_server.py``. Members identify each other by address."""

    client = Client
    server = sb.Server(ports=("raft",), same_addresses=True)

    def program(self, spec, node, links):
        file = f"{self.name}_server.py"
        argv = (node.python, f"{node.config_dir}/{file}", node.data_dir, node.address)
        argv += (node.ports["raft"], *(f"{links.at('raft')[it]}={links[it]}" for it in links))
        files = {file: Path(__file__).with_name(file).read_bytes()}
        return sb.Program(name=self.name, argv=argv, files=files)


class PySyncObj(Library):
    """Threads and TCP."""

    name = "pysyncobj"
    election_s = 1.0


class Raftos(Library):
    """asyncio and UDP."""

    name = "raftos"
    election_s = 1.0


SYSTEMS = {"pysyncobj": PySyncObj, "raftos": Raftos}
