"""Measure how much of a large history can be checked within a time and memory budget.

    python benchmarks/budgets.py [--operations 1000000] [--keys 1000] [--seconds 30] [--mb 800]

By default, each history has a million operations on a thousand easy keys and one hard key. For each
case, the script writes the history to a file and runs ``splitbrain check`` on it in a separate
process. It prints the wall-clock time, the CPU time, the peak memory and the number of keys
decided. It asserts nothing, because the results depend on the machine's speed.
"""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

import msgspec

from splitbrain.env.random import Random, Stream

EASY_CLIENTS = 10
LAST = (
    (10**9, "invoke", "write", 71),
    (10**9 + 1, "invoke", "write", 72),
    (10**9, "ok", "write", 71),
    (10**9 + 1, "ok", "write", 72),
    (10**9, "invoke", "read", None),
    (10**9, "ok", "read", 71),
    (10**9, "invoke", "read", None),
    (10**9, "ok", "read", 72),
)
"""Two concurrent writes, followed by two sequential reads that return different values."""


class Case(msgspec.Struct, frozen=True, kw_only=True):
    """The distribution of the operations, and the properties that make one key hard.

    Attributes:
        fraction: the fraction of operations that use the hard key (0: as many as any other key).
        clients: the number of concurrent clients on the hard key.
        functions: the functions applied to the hard key.
        crash: the fraction of the hard key's operations whose outcome is unknown.
        easy: the functions applied to the easy keys.
    """

    fraction: float
    clients: int = 100
    functions: tuple[str, ...] = ("read", "write", "cas")
    crash: float = 0.05
    easy: tuple[str, ...] = ("read", "write")


CASES = {
    "spread evenly": Case(fraction=0),
    "50% on the hard key": Case(fraction=0.5),
    "90% on the hard key": Case(fraction=0.9),
    "spread evenly, compare-and-swap on all keys": Case(
        fraction=0, easy=("read", "write", "cas")
    ),
    "90% on the hard key, mostly compare-and-swap, 30% indeterminate": Case(
        fraction=0.9, functions=("write", "cas", "cas", "cas"), crash=0.3
    ),
    "50% on the hard key, with appends": Case(
        fraction=0.5, clients=40, functions=("read", "append", "append", "write"), crash=0.0
    ),
}


class _Client:
    """A client of in-memory atomic objects. It gets a new process ID after an unknown outcome."""

    def __init__(
        self, number: int, stream: Stream, functions: tuple[str, ...], crash: float
    ) -> None:
        self.process = number
        self.stream = stream
        self.functions = functions
        self.crash = crash
        self.open: tuple[str, str, object] | None = None
        self.done: tuple[str, object] | None = None


def lines(case: Case, operations: int, keys: int) -> Iterator[str]:
    """Yield one line per event. Each operation is invoked, takes effect, and then completes.

    The history ends with operations that are not linearizable together, although any two of them
    are. To detect this, an engine must try every order of all the preceding operations.
    """
    stream = Random(11).stream("budgets", str(case))
    random = stream.random
    fraction = case.fraction or 1 / (keys + 1)
    hard = [_Client(n, stream, case.functions, case.crash) for n in range(case.clients)]
    easy = [_Client(case.clients + n, stream, case.easy, 0.0) for n in range(EASY_CLIENTS)]
    every = case.clients + EASY_CLIENTS
    states: dict[str, object] = {}
    index = fresh = begun = 0
    running = 0
    while begun < operations or running:
        is_hard = random() < fraction
        clients = hard if is_hard else easy
        client = clients[int(random() * len(clients))]
        if client.open is None:
            if begun >= operations:
                continue
            fresh += 1
            f = client.functions[int(random() * len(client.functions))]
            key = "hard" if is_hard else f"k{int(random() * keys)}"
            value: object = None
            if f == "write":
                value = int(random() * 5) if is_hard or "cas" in case.easy else fresh
            elif f == "cas":
                value = [int(random() * 5), int(random() * 5)]
            elif f == "append":
                value = "ab"[int(random() * 2)]
            client.open = f, key, value
            begun += 1
            running += 1
            kind = "invoke"
        elif client.done is None:
            client.done = _act(states, client.open, random() < client.crash)
            continue
        else:
            (f, key, _), (kind, value) = client.open, client.done
            client.open = client.done = None
            running -= 1
        yield _line(index, client.process, kind, f, key, value)
        if kind == "info":
            client.process += every
        index += 1
    for process, kind, f, value in LAST:
        yield _line(index, process, kind, f, "hard", value)
        index += 1


def _line(index: int, process: int, kind: str, f: str, key: str, value: object) -> str:
    return (
        f'{{"index":{index},"time_ns":{index * 15_000},"process":{process},'
        f'"type":"{kind}","f":"{f}","key":"{key}","value":{json.dumps(value)}}}\n'
    )


def _act(
    states: dict[str, object], call: tuple[str, str, object], crash: bool
) -> tuple[str, object]:
    f, key, value = call
    if f == "read":
        return ("info", None) if crash else ("ok", states.get(key))
    if f == "write":
        states[key] = value
    elif f == "append":
        states[key] = "".join(
            str(part) for part in (states.get(key), value) if part is not None
        )
    elif isinstance(value, list):
        if states.get(key) != value[0]:
            return "info" if crash else "fail", value
        states[key] = value[1]
    return "info" if crash else "ok", value


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--operations", type=int, default=1_000_000)
    parser.add_argument("--keys", type=int, default=1_000)
    parser.add_argument("--seconds", type=float, default=30.0)
    parser.add_argument("--mb", type=float, default=800.0)
    parser.add_argument(
        "--only", default="", help="run only the cases whose names contain this text"
    )
    parser.add_argument("--keep", type=Path, help="keep the histories in this directory")
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as scratch:
        for number, (name, case) in enumerate(CASES.items()):
            if arguments.only not in name:
                continue
            path = (arguments.keep or Path(scratch)) / f"{number}.jsonl"
            if not path.exists():
                with path.open("w") as file:
                    file.writelines(lines(case, arguments.operations, arguments.keys))
            print(name, flush=True)
            print(f"    {run_check(path, arguments.seconds, arguments.mb)}", flush=True)


def run_check(path: Path, seconds: float, megabytes: float) -> str:
    command = [
        sys.executable,
        "-m",
        "splitbrain",
        "check",
        str(path),
        "--model",
        "kv",
        "--json",
    ]
    command += ["--budget-seconds", str(seconds), "--budget-mb", str(megabytes)]
    began = time.perf_counter()
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None
        output = process.stdout.read()
        _, _, used = os.wait4(process.pid, 0)
        process.returncode = 0
    spent = time.perf_counter() - began
    return (
        f"{spent:.1f} s, {used.ru_utime + used.ru_stime:.1f} s of CPU time, "
        f"{used.ru_maxrss / 1024:.0f} MiB: {output.strip()[:600]}"
    )


if __name__ == "__main__":
    main()
