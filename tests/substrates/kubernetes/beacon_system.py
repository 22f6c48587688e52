"""The plugin that tests the dictionary of one beacon."""

import json
import socket
from contextlib import closing

from splitbrain import Deployment, SystemUnderTest, split_address


class Client:
    def __init__(self, address, timeout_s):
        with socket.create_connection(split_address(address), timeout_s) as sock:
            self._stream = sock.makefile("rw")

    def _call(self, *request):
        print(json.dumps(request), file=self._stream, flush=True)
        return json.loads(self._stream.readline())

    def get(self, key):
        return self._call(key)

    def put(self, key, value):
        self._call(key, value)

    def delete(self, key):
        self._call(key, None)

    def close(self):
        self._stream.close()


class Beacon(SystemUnderTest):
    client = Client


class LedBeacon(Beacon):
    class Deployment(Deployment):
        def is_leader(self, node):
            with closing(Client(self.address(node), 2)) as client:
                return client.get("is-leader")


SYSTEMS = {"beacon": Beacon, "led-beacon": LedBeacon}
