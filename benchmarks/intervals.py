"""Measure how tightly the recorded intervals enclose what the server did.

    python benchmarks/intervals.py [--seconds 3] [--clients 2 10 50] [--stale-ms 1]

Both parts run the ``register`` workload with ``--rate 0``. In the first, Redis's ``MONITOR`` gives
the time at which each command ran. The table counts the reads that ran soon after a write of their
key, and how many of those the history orders after the write. If one of the others were stale, the
history would still be valid. No command may run outside its recorded interval.

In the second part, a small server hides each write from reads for ``--stale-ms``. The verdict should
be invalid. The script asserts nothing.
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


class Command(NamedTuple):
    """A GET or SET, with the server's time in ns. A GET has no value."""

    time_ns: int
    key: str
    value: int | None


class Operation(NamedTuple):
    command: Command
    invoked_ns: int
    completed_ns: int


def run_register(port: int, clients: int, seconds: float, directory: Path) -> Any:
    """Run without witness keys, whose commands are not in the history."""
    return splitbrain.run(
        "register",
        system="redis",
        endpoints=f"redis://{HOST}:{port}",
        rate=0,
        concurrency=clients,
        time_limit=seconds,
        options={"check-durability": False},
        results_dir=directory / "results",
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


def monitor_row(clients: int, seconds: float, directory: Path) -> str:
    with socket.create_server((HOST, 0)) as listener:
        port = listener.getsockname()[1]
    server = ("redis-server", "--bind", HOST, "--port", port, "--save", "", "--dir", directory)
    monitor = directory / "monitor.txt"
    with ExitStack() as stack:
        stack.enter_context(running(*server, output=directory / "log", ready_text="Ready to"))
        stack.enter_context(
            running("redis-cli", "-p", port, "monitor", output=monitor, ready_text="OK")
        )
        result = run_register(port, clients, seconds, directory)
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


# --- a server with stale reads --------------------------------------------------------------------


class StaleStore:
    """Implements enough of Redis for the workload. A write becomes visible after a delay."""

    def __init__(self, delay_s: float) -> None:
        self._delay_s = delay_s
        self._values: dict[bytes, bytes] = {}
        self._hidden: deque[tuple[float, bytes, bytes]] = deque()

    def execute(self, name: bytes, *arguments: bytes) -> bytes:
        now_s = time.monotonic()
        while self._hidden and self._hidden[0][0] <= now_s:
            _, key, self._values[key] = self._hidden.popleft()
        if name == b"SET":
            self._hidden.append((now_s + self._delay_s, arguments[0], arguments[1]))
            return b"+OK\r\n"
        if name == b"GET":
            value = self._values.get(arguments[0])
            return b"$-1\r\n" if value is None else b"$%d\r\n%b\r\n" % (len(value), value)
        if name == b"MSET":  # only the check before the test uses it
            self._values.update(zip(arguments[::2], arguments[1::2], strict=True))
            return b"+OK\r\n"
        if name == b"SCAN":
            return b"*2\r\n$1\r\n0\r\n*0\r\n"
        return b"-NOPERM not implemented\r\n"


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


def stale_row(clients: int, seconds: float, stale_ms: float, directory: Path) -> str:
    with socket.create_server((HOST, 0)) as listener:
        store = StaleStore(stale_ms / 1000)
        server = multiprocessing.get_context("fork").Process(
            target=serve, args=(listener, store)
        )
        server.start()
        try:
            result = run_register(listener.getsockname()[1], clients, seconds, directory)
        finally:
            server.terminate()
            server.join()
    return f"{clients:7}  {result.sentence}\n{'':9}{result.details[-1]}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--seconds", type=float, default=3)
    parser.add_argument("--clients", type=int, nargs="+", default=[2, 10, 50])
    parser.add_argument("--stale-ms", type=float, default=1)
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        if shutil.which("redis-server") and shutil.which("redis-cli"):
            near = "".join(f"ordered within {gap:g} ms".rjust(23) for gap in GAPS_MS)
            print(f"clients  operations  median op.{near}  shortest gap  outside  verdict")
            for clients in arguments.clients:
                print(monitor_row(clients, arguments.seconds, directory), flush=True)
        else:
            print("MONITOR: skipped, because redis-server or redis-cli is not installed")
        print(f"\nclients  verdict with reads that are stale by {arguments.stale_ms:g} ms")
        for clients in arguments.clients:
            print(
                stale_row(clients, arguments.seconds, arguments.stale_ms, directory), flush=True
            )


if __name__ == "__main__":
    main()
