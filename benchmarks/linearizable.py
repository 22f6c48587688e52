"""Measure the linearizability engines on synthetic histories. The script asserts nothing.

    python benchmarks/linearizable.py [--seconds 10] [--corpora DIR]

Each time is for one core, and covers the whole check, including the explanation of any anomaly.
"""

import argparse
import csv
import resource
import time
from pathlib import Path

import msgspec

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.linearizable.checker import LinearizableChecker
from splitbrain.checkers.linearizable.model import make_model
from splitbrain.checkers.linearizable.objects import OBJECTS
from splitbrain.checkers.linearizable.synthetic import (
    DISTINCT,
    HistoryProfile,
    broken,
    synthetic,
    synthetic_object,
)
from splitbrain.env.random import Random
from splitbrain.history.formats import read
from splitbrain.history.history import History
from splitbrain.history.jsonl import encode_op, read_history, write_history

CAS = ("read", "write", "cas")
SHAPES = {
    "register, 6000 ops, 50 keys, 10 clients, 5 % unknown": HistoryProfile(
        calls=6000, keys=50, processes=10, crash=0.05
    ),
    "register, 5 values, 6000 ops, 50 keys": HistoryProfile(
        calls=6000, keys=50, processes=10, crash=0.05, values=5
    ),
    "cas-register, 6000 ops, 40 keys, 10 clients, 5 % unknown": HistoryProfile(
        calls=6000, keys=40, processes=10, crash=0.05, values=5, functions=CAS
    ),
    "cas-register, one key, 150 ops, 10 clients, 13 % unknown": HistoryProfile(
        calls=150, processes=10, crash=0.13, values=5, functions=CAS
    ),
    "cas-register, one key, 150 ops, 10 clients, 13 % unknown, failed cas observed": HistoryProfile(
        calls=150, processes=10, crash=0.13, values=5, functions=CAS, observe=True
    ),
    "cas-register, one key, 300 ops, 20 clients, 7 % unknown": HistoryProfile(
        calls=300, processes=20, crash=0.07, values=5, functions=CAS
    ),
    "cas-register, one key, 10000 ops, 30 clients, 1 % unknown": HistoryProfile(
        calls=10_000, processes=30, crash=0.01, values=5, functions=CAS
    ),
    "register, one key, 100000 ops, 30 clients, 5 % unknown": HistoryProfile(
        calls=100_000, processes=30, crash=0.05
    ),
}


def engines(seconds: float) -> None:
    for name, shape in SHAPES.items():
        times: dict[str, list[float]] = {}
        runs = 2 if shape.calls > 10_000 else 10
        for seed in range(runs):
            stream = Random(seed).stream("benchmark", name)
            history = synthetic(stream, shape)
            if seed % 2:
                history = broken(stream, history)
            began = time.perf_counter()
            result = LinearizableChecker("kv").check(history, {}, Budget(seconds))
            label = f"{result.verdict} by {result.kernel}"
            times.setdefault(label, []).append(time.perf_counter() - began)
        print(name)
        for label, spent in sorted(times.items()):
            mean, most = sum(spent) / len(spent), max(spent)
            print(f"    {label:22} {len(spent):3} runs  mean {mean:8.4f} s  max {most:8.4f} s")


def swap_results(history: History) -> History:
    """Swap the results of two operations near the end that are thousands of operations apart."""
    late = history[len(history) * 9 // 10 :]
    observations = [
        op for op in late if op.type == "ok" and op.f in ("dequeue", "pop", "contains")
    ]
    one = observations[0]
    other = next(op for op in reversed(observations) if op.value != one.value)
    return history.with_ops(
        {
            one.index: msgspec.structs.replace(one, value=other.value),
            other.index: msgspec.structs.replace(other, value=one.value),
        }
    )


def objects(seconds: float) -> None:
    """Check one object with distinct elements, with and without a wrong result near the end."""
    print("100000 ops, 30 clients, CPU time")
    for name, make_requests in DISTINCT.items():
        model, locks = OBJECTS[name](), name in ("lock", "mutex")
        for crash in (0,) if locks else (0, 0.05):
            stream = Random(1).stream("benchmark", name)
            shape = HistoryProfile(calls=100_000, processes=30, crash=crash)
            history = synthetic_object(stream, model, make_requests(stream), shape)
            for variant in (history,) if locks else (history, swap_results(history)):
                began = time.process_time()
                result = LinearizableChecker(model).check(variant, {}, Budget(seconds))
                spent = time.process_time() - began
                label = f"{name}, {crash:.0%} unknown"
                print(f"    {label:28} {result.verdict:8} by {result.kernel}  {spent:.2f} s")


def codecs() -> None:
    history = synthetic(
        Random(1).stream("codec"), HistoryProfile(calls=200_000, keys=50, crash=0.01)
    )
    path = Path("/tmp/splitbrain-benchmark.jsonl")
    began = time.perf_counter()
    for op in history:
        encode_op(op)
    encoded = time.perf_counter()
    write_history(path, history)
    written = time.perf_counter()
    read_history(path)
    ended = time.perf_counter()
    path.unlink()
    size = len(history)
    print(f"history.jsonl, {size} events")
    print(f"    encode {(encoded - began) / size * 1e6:.2f} us per event")
    print(f"    read and pair {(ended - written) / size * 1e6:.2f} us per event")


def corpora(root: Path) -> None:
    with (root / "linearizability" / "verdicts.tsv").open() as file:
        rows = list(csv.DictReader(file, delimiter="\t"))
    spent: list[tuple[float, str, str]] = []
    for row in rows:
        began = time.perf_counter()
        recorded = read(root / "linearizability" / row["path"])
        model = make_model(recorded.model or "kv", **recorded.options)
        result = LinearizableChecker(model).check(recorded.history, {}, Budget(60))
        spent.append((time.perf_counter() - began, row["path"], result.verdict))
    print(f"{len(rows)} public histories, including parsing: {sum(s[0] for s in spent):.2f} s")
    for seconds, path, verdict in sorted(spent, reverse=True)[:3]:
        print(f"    {path:36} {verdict:8} {seconds:.3f} s")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=float, default=10.0)
    parser.add_argument("--corpora", type=Path)
    arguments = parser.parse_args()
    engines(arguments.seconds)
    objects(arguments.seconds)
    codecs()
    if arguments.corpora:
        corpora(arguments.corpora)
    print(f"peak memory {resource.getrusage(resource.RUSAGE_SELF).ru_maxrss // 1024} MiB")


if __name__ == "__main__":
    main()
