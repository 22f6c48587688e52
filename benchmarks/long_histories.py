"""Measure `splitbrain check`, with its default options, on long generated histories.

    python benchmarks/long_histories.py register 20000000 --lose start middle end
    python benchmarks/long_histories.py append 3000000

Ten clients use keys as the workloads do, and read all of them at the end. With --lose, those final
reads miss the writes to one key from each of the given parts of the history.
"""

import argparse
import os
import subprocess
import sys
import tempfile
from itertools import count
from pathlib import Path
from random import Random

import msgspec

CLIENTS, ROUND, ROUND_KEYS = 10, 10_000, 256


class Recorder:
    def __init__(self, file):
        self.file, self.indexes, self.random = file, count(), Random(1)

    def overlap(self, operations):
        """Record (f, key, request, result) tuples, which take effect when they are invoked."""
        running = {}
        for f, key, request, result in operations:
            process = int(self.random.random() * CLIENTS)
            if process in running:
                self.write(process, "ok", *running[process])
            self.write(process, "invoke", f, key, request)
            running[process] = f, key, result
        for process, completion in running.items():
            self.write(process, "ok", *completion)

    def write(self, process, kind, f, key, value):
        index = next(self.indexes)
        event = {
            "index": index,
            "time_ns": index * 250_000,
            "process": process,
            "type": kind,
            "f": f,
            "key": key,
            "value": value,
        }
        self.file.write(msgspec.json.encode(event) + b"\n")


def registers(recorder, size, lost_keys):
    state, random = {}, recorder.random.random

    def operation(number):
        key = number // 150 + int(random() * 6)
        if random() < 0.5:
            return "read", key, None, state.get(key)
        state[key] = number
        return "write", key, number, number

    recorder.overlap(map(operation, range(size)))
    state |= dict.fromkeys(lost_keys(list(state)))
    recorder.overlap(("read", key, None, value) for key, value in state.items())


def appends(recorder, size, lost_keys):
    state, random, elements = {}, recorder.random.random, count()

    def transaction(first_key):
        request, result = [], []
        for _ in range(1 + int(random() * 4)):
            key = first_key + int(random() * 5)
            element = next(elements) if random() < 0.5 else None
            request.append(("r" if element is None else "append", key, element))
            result.append(("r", key, state.get(key)) if element is None else request[-1])
            if element is not None:
                state[key] = (*state.get(key, ()), element)
        return "txn", None, request, result

    def reads(keys):
        return (
            ("txn", None, [("r", k, None)], [("r", k, state.get(k))])
            for k in keys
            if k in state
        )

    for first in range(0, size // ROUND * ROUND_KEYS, ROUND_KEYS):
        recorder.overlap(transaction(first + number // 40) for number in range(ROUND))
        recorder.overlap(reads(range(first, first + ROUND_KEYS)))
    state |= dict.fromkeys(lost_keys(list(state)))
    recorder.overlap(reads(state))


WORKLOADS = {
    "register": (registers, "--model=register"),
    "append": (appends, "--txn=list-append"),
}
POSITIONS = {"start": 0.0, "middle": 0.5, "end": 1.0}


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("workload", nargs="?", choices=WORKLOADS, default="register")
    parser.add_argument("size", nargs="?", type=int, default=1_000_000)
    parser.add_argument("--lose", nargs="+", choices=POSITIONS, default=[])
    parser.add_argument("--write", type=Path, help="only write the history to this file")
    given = parser.parse_args()
    generate, model = WORKLOADS[given.workload]
    if given.write:
        shares = [POSITIONS[name] for name in given.lose]
        with given.write.open("wb") as file:
            generate(
                Recorder(file),
                given.size,
                lambda keys: [keys[round(it * (len(keys) - 1))] for it in shares],
            )
        return
    with tempfile.TemporaryDirectory() as scratch:
        path = Path(scratch, "history.jsonl")
        # A child's peak memory includes its parent's, so another process generates the history.
        subprocess.run([sys.executable, *sys.argv, "--write", path], check=True)
        print(f"{given.size:,} operations, {path.stat().st_size / 1e6:,.0f} MB", flush=True)
        process = subprocess.Popen([sys.executable, "-m", "splitbrain", "check", path, model])
        _, process.returncode, usage = os.wait4(process.pid, 0)
    print(f"{usage.ru_utime + usage.ru_stime:.1f} CPU seconds, {usage.ru_maxrss >> 10} MB")


if __name__ == "__main__":
    main()
