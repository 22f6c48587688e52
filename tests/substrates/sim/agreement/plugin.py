"""Runs the class of ``stores.py`` that the option ``store-class`` names."""

import re
import socket
from pathlib import Path

import splitbrain as sb


class Client:
    def __init__(self, address, timeout_s):
        host, port = address.split(":")
        self.connection = socket.create_connection((host, int(port)), timeout_s)

    def request(self, key, value):
        number = re.search(r"(\d+)\D*$", key)[1]
        try:
            self.connection.sendall(f"{number} {value}\n".encode())
            with self.connection.makefile() as responses:
                return int(responses.readline())
        except (OSError, ValueError) as error:
            raise sb.Undetermined("no-answer") from error

    def get(self, key):
        stored = self.request(key, 0)
        return stored - 1 if stored else None

    def put(self, key, value):
        self.request(key, value + 1)

    def close(self):
        self.connection.close()


class Stores(sb.SystemUnderTest):
    name, client, election_s = "stores", Client, 0.2
    faults = sb.FaultModel([sb.Fault.POWER])

    def program(self, spec, node, links):
        source = next(Path(__file__).parent.rglob("stores.py")).read_bytes()
        arguments = spec.options["store-class"], node.address, node.data_dir
        argv = node.python, f"{node.config_dir}/stores.py", *arguments
        return sb.Program(name="store", argv=argv, files={"stores.py": source})


SYSTEMS = {"stores": Stores}
OPTIONS = {"store-class": "The class in stores.py."}
