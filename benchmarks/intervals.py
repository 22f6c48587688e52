"""Measure how tightly the recorded intervals enclose what the server did, and what escapes them.

    python benchmarks/intervals.py [--seconds 3] [--clients 2 10 50] [--seed 1]

The first part runs ``register`` with ``--rate 0``, and Redis's ``MONITOR`` gives the time at which
each command ran. The table counts the reads that ran soon after a write of their key, and how many of
those the history orders after the write. If one of the others were stale, the history would still be
valid. No command may run outside its recorded interval.

In the second part, a small server hides each write for a short time, either from reads or from the
comparison of a compare-and-swap. The table counts the keys on which ten clients detect that under each
load. The script asserts nothing.
"""

from __future__ import annotations

import argparse
import json
import multiprocessing
import re
import selectors
import shutil
import socket
import statistics
import subprocess
import tempfile
import time
from collections import defaultdict, deque
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, NamedTuple

import splitbrain

GAPS_MS = (0.3, 1.0)
HOST = "127.0.0.1"
WINDOWS_MS = {"read": (0.1, 0.3, 1.0), "cas": (0.01, 0.1, 1.0)}
LOADS = ((100, 1), (100, 6), (0, 1), (0, 6))
"""Pairs of a rate and a burst size."""


class Command(NamedTuple):
    """A GET or SET, with the server's time in ns. A GET has no value."""

    time_ns: int
    key: str
    value: int | None


class Operation(NamedTuple):
    command: Command
    invoked_ns: int
    completed_ns: int


def run(workload: str, port: int, options: dict[str, int], **settings: Any) -> Any:
    """Run without witness keys, whose commands are not in the history. The server is our own."""
    return splitbrain.run(
        workload,
        system="redis",
        endpoints=f"redis://{HOST}:{port}",
        options={"check-durability": False, "allow-side-effects": True, **options},
        **settings,
    )


# --- Redis and MONITOR ----------------------------------------------------------------------------


@contextmanager
def running(*argv: object, output: Path, ready_text: str) -> Iterator[None]:
    with output.open("wb") as file:
        process = subprocess.Popen([str(each) for each in argv], stdout=file)
    try:
        while ready_text not in output.read_text():
            if process.poll() is not None:
                raise SystemExit(f"{argv[0]} exited: {output.read_text()}")
            time.sleep(0.05)
        yield
    finally:
        process.terminate()
        process.wait()


def commands_by_connection(monitor: Path, keys: set[str]) -> list[list[Command]]:
    """Return the commands on these keys, which have the run's prefix on the server."""
    commands = defaultdict(list)
    for line in monitor.read_text().splitlines()[1:]:
        stamp, _, connection, name, *arguments = line.replace('"', "").split()
        if name in ("GET", "SET") and re.split(r"\D", arguments[0])[-1] in keys:
            value = int(arguments[1]) if name == "SET" else None
            time_ns = 1000 * int(stamp.replace(".", ""))
            commands[connection].append(Command(time_ns, arguments[0], value))
    return list(commands.values())


def match_operations(history: Path, monitor: Path) -> list[Operation]:
    """Pair commands with operations. The unique values identify the process of each connection."""
    events = defaultdict(list)
    writers, keys = {}, set()
    for event in map(json.loads, history.read_text().splitlines()):
        if event["process"] >= 0:
            events[event["process"]].append(event)
            keys.add(str(event["key"]))
        if event["f"] == "write":
            writers[event["value"]] = event["process"]
    operations = []
    for commands in commands_by_connection(monitor, keys):
        value = next((each.value for each in commands if each.value is not None), None)
        own_events = events[writers[value]] if value is not None else []
        pairs = zip(own_events[::2], own_events[1::2], strict=True)
        for command, (invocation, completion) in zip(commands, pairs, strict=False):
            if command.value != invocation.get("value"):
                raise SystemExit(f"{command} does not match the invocation {invocation}")
            operations.append(Operation(command, invocation["time_ns"], completion["time_ns"]))
    return sorted(operations)


def count_outside(operations: list[Operation]) -> int:
    """Count the commands outside their intervals, with the best offset between the two clocks."""
    offset_ns = min(each.command.time_ns - each.invoked_ns for each in operations)
    return sum(each.command.time_ns - offset_ns > each.completed_ns for each in operations)


def read_gaps(operations: list[Operation]) -> Iterator[tuple[float, bool]]:
    """Yield each read's time in ms since its key's last write, and whether the two are ordered."""
    last_writes: dict[str, Operation] = {}
    for operation in operations:
        command = operation.command
        if command.value is not None:
            last_writes[command.key] = operation
        elif write := last_writes.get(command.key):
            gap_ms = (command.time_ns - write.command.time_ns) / 1e6
            yield gap_ms, write.completed_ns < operation.invoked_ns


def monitor_row(clients: int, directory: Path, **settings: Any) -> str:
    with socket.create_server((HOST, 0)) as listener:
        port = listener.getsockname()[1]
    server = ("redis-server", "--bind", HOST, "--port", port, "--save", "", "--dir", directory)
    monitor = directory / "monitor.txt"
    with ExitStack() as stack:
        stack.enter_context(running(*server, output=directory / "log", ready_text="Ready to"))
        stack.enter_context(
            running("redis-cli", "-p", port, "monitor", output=monitor, ready_text="OK")
        )
        result = run("register", port, {}, rate=0, concurrency=clients, **settings)
    operations = match_operations(result.directory / "history.jsonl", monitor)
    gaps = list(read_gaps(operations))
    latency_ms = statistics.median(op.completed_ns - op.invoked_ns for op in operations) / 1e6
    cells = [f"{clients:7}", f"{len(operations):10,}", f"{latency_ms:7.2f} ms"]
    for limit_ms in GAPS_MS:
        near = [is_ordered for gap_ms, is_ordered in gaps if gap_ms <= limit_ms]
        cells.append(f"{sum(near):,} of {len(near):,}".rjust(21))
    shortest_ms = min(gap_ms for gap_ms, is_ordered in gaps if is_ordered)
    cells += [f"{shortest_ms:9.2f} ms", f"{count_outside(operations):7}", result.result.verdict]
    return "  ".join(cells)


# --- a server with short anomalies ----------------------------------------------------------------


class StaleStore:
    """Implements enough of Redis for the workloads. The ``faulty`` operation misses recent writes."""

    def __init__(self, faulty: str, delay_s: float) -> None:
        self._faulty = faulty
        self._delay_s = delay_s
        self._values: dict[bytes, bytes] = {}
        self._old_values: dict[bytes, bytes] = {}
        self._hidden: deque[tuple[float, bytes, bytes]] = deque()

    def _get(self, operation: str, key: bytes) -> bytes:
        while self._hidden and self._hidden[0][0] <= time.monotonic():
            _, written_key, self._old_values[written_key] = self._hidden.popleft()
        return (self._old_values if operation == self._faulty else self._values).get(key, b"")

    def _set(self, key: bytes, value: bytes) -> bytes:
        self._values[key] = value
        self._hidden.append((time.monotonic() + self._delay_s, key, value))
        return b"+OK\r\n"

    def execute(self, name: bytes, *arguments: bytes) -> bytes:
        if name == b"SET":
            return self._set(*arguments)
        if name == b"GET":
            return bulk_string(self._get("read", arguments[0]))
        if name == b"EVAL":  # the client's compare-and-swap script
            key, old, new = arguments[2:]
            if old in (self._get("cas", key), self._values.get(key, b"")):
                return self._set(key, new)
            return b"*1\r\n" + bulk_string(self._values.get(key, b""))
        if name == b"MSET":  # only the check before the test uses it
            for values in (self._values, self._old_values):
                values.update(zip(arguments[::2], arguments[1::2], strict=True))
            return b"+OK\r\n"
        if name == b"SCAN":
            return b"*2\r\n$1\r\n0\r\n*0\r\n"
        return b"-NOPERM not implemented\r\n"


def bulk_string(value: bytes) -> bytes:
    return b"$%d\r\n%b\r\n" % (len(value), value) if value else b"$-1\r\n"


def serve(listener: socket.socket, store: StaleStore) -> None:
    selector = selectors.DefaultSelector()
    selector.register(listener, selectors.EVENT_READ)
    while True:
        for ready, _ in selector.select():
            if ready.fileobj is listener:
                connection, _ = listener.accept()
                connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                selector.register(connection, selectors.EVENT_READ, connection)
            elif data := ready.data.recv(1 << 16):
                for request in data.replace(b"\r\n*", b"\r\n\0*").split(b"\0"):
                    ready.data.sendall(store.execute(*request.split(b"\r\n")[2::2]))
            else:
                selector.unregister(ready.data)
                ready.data.close()


def count_anomalies(faulty: str, window_ms: float, burst_size: int, **settings: Any) -> int:
    """Keys are short-lived, because the checker reports at most one anomaly for each."""
    workload = "cas-register" if faulty == "cas" else "register"
    options = {"burst-size": burst_size, "ops-per-key-min": 20, "ops-per-key-max": 40}
    with socket.create_server((HOST, 0)) as listener:
        store = StaleStore(faulty, window_ms / 1000)
        server = multiprocessing.get_context("fork").Process(
            target=serve, args=(listener, store)
        )
        server.start()
        try:
            result = run(
                workload, listener.getsockname()[1], options, concurrency=10, **settings
            )
        finally:
            server.terminate()
            server.join()
    if result.result.verdict == "unknown":
        raise SystemExit(result.sentence)
    return len(result.result.anomalies)


def print_windows(**settings: Any) -> None:
    loads = "".join(f"rate {rate}, burst {size}".rjust(20) for rate, size in LOADS)
    print(f"\nfaulty   window{loads}")
    for faulty, windows_ms in WINDOWS_MS.items():
        for window_ms in windows_ms:
            counts = (
                count_anomalies(faulty, window_ms, size, rate=rate, **settings)
                for rate, size in LOADS
            )
            cells = "".join(f"{count:20}" for count in counts)
            print(f"{faulty:6}{window_ms:6g} ms{cells}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--seconds", type=float, default=3)
    parser.add_argument("--clients", type=int, nargs="+", default=[2, 10, 50])
    parser.add_argument("--seed", type=int, default=1)
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        settings = {
            "time_limit": arguments.seconds,
            "seed": arguments.seed,
            "results_dir": directory / "results",
        }
        if shutil.which("redis-server") and shutil.which("redis-cli"):
            near = "".join(f"ordered within {gap:g} ms".rjust(23) for gap in GAPS_MS)
            print(f"clients  operations  median op.{near}  shortest gap  outside  verdict")
            for clients in arguments.clients:
                print(monitor_row(clients, directory, **settings), flush=True)
        else:
            print("MONITOR: skipped, because redis-server or redis-cli is not installed")
        print_windows(**settings)


if __name__ == "__main__":
    main()
