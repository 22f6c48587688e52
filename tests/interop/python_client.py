"""The adapter for PyPI's ``tikv-python``, a pure-Python raw client.

See conftest for the protocol. Commands run concurrently in threads.
"""

import json
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

from tikv import RawClient, UndeterminedError


def from_hex(value):
    return None if value is None else bytes.fromhex(value)


def to_json(value):
    if isinstance(value, bytes):
        return value.hex()
    if isinstance(value, (list, tuple)):
        return [to_json(one) for one in value]
    return value


class Raw:
    """The commands for a raw cluster."""

    def __init__(self, addresses):
        # atomic=True makes all writes consistent with compare-and-swap.
        self.client = RawClient(addresses, atomic=True)
        self.loose = RawClient(addresses)

    def put(self, key, value):
        self.client.put(from_hex(key), from_hex(value))

    def get(self, key):
        return self.client.get(from_hex(key))

    def delete(self, key):
        self.client.delete(from_hex(key))

    def scan(self, start, end, limit):
        return list(self.client.scan(from_hex(start), from_hex(end), limit=limit))

    def scan_down(self, start, end, limit):
        return list(self.client.scan(from_hex(start), from_hex(end), limit=limit, reverse=True))

    def scan_keys(self, start, end, limit):
        return list(self.client.scan_keys(from_hex(start), from_hex(end), limit=limit))

    def batch_put(self, pairs):
        self.client.put_many([(from_hex(key), from_hex(value)) for key, value in pairs])

    def batch_get(self, keys):
        return sorted(self.client.get_many([from_hex(key) for key in keys]).items())

    def batch_delete(self, keys):
        self.client.delete_many([from_hex(key) for key in keys])

    def delete_range(self, start, end):
        self.loose.delete_range(from_hex(start), from_hex(end))

    def swap(self, key, expected, new):
        return list(
            self.client.compare_and_swap(from_hex(key), from_hex(expected), from_hex(new))
        )

    def put_with_ttl(self, key, value, seconds):
        self.client.put(from_hex(key), from_hex(value), ttl=seconds)

    def ttl(self, key):
        return self.client.ttl(from_hex(key))


def handle(target, line, lock):
    command = json.loads(line)
    try:
        result = getattr(target, command["verb"])(*command["arguments"])
        answer = {"id": command["id"], "result": to_json(result)}
    except Exception as error:  # noqa: BLE001 - reported to the test
        # The client distinguishes unknown outcomes only for compare-and-swap. It retries other
        # writes, so their errors are always indeterminate.
        unknown = isinstance(error, UndeterminedError) or command["verb"] != "swap"
        answer = {"id": command["id"], "error": repr(error), "unknown": unknown}
    with lock:
        print(json.dumps(answer), flush=True)


def main():
    target = Raw(sys.argv[1:])
    lock = threading.Lock()
    with ThreadPoolExecutor(8) as pool:
        for line in sys.stdin:
            pool.submit(handle, target, line, lock)


main()
