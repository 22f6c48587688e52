"""Measure how old versions slow down reads in one region, without a network or a log.

    python benchmarks/versions.py

Each of ten keys has 1 to 10,000 versions. The script prints the CPU time per request and asserts
nothing.
"""

from __future__ import annotations

import time
from collections.abc import Sequence

from splitbrain.cluster.messages.txn import Get, Scan
from splitbrain.cluster.mvcc.codec import (
    WriteKind,
    WriteRecord,
    encode_key,
    encode_record,
    versioned,
)
from splitbrain.cluster.mvcc.concurrency_manager import ConcurrencyManager
from splitbrain.cluster.mvcc.service import Mvcc
from splitbrain.cluster.storage.columns import Column, Columns

KEYS = [b"key-%d" % number for number in range(10)]
ROUNDS = 300


def filled(versions: int) -> Columns:
    """Build a state in which each key was committed at timestamps 2, 4, 6 and so on."""
    state = Columns()
    for key in map(encode_key, KEYS):
        for at in range(2, 2 * versions + 1, 2):
            record = encode_record(WriteRecord(WriteKind.PUT, at - 1, b"value"))
            state.put(Column.WRITE, versioned(key, at), record)
    return state


def micros(state: Columns, requests: Sequence[Get | Scan]) -> float:
    """Return the mean CPU time per request, in microseconds."""
    mvcc, memory = Mvcc(), ConcurrencyManager()
    start = time.process_time()
    for _ in range(ROUNDS):
        for request in requests:
            mvcc.read(request, state, memory)
    return (time.process_time() - start) * 1e6 / ROUNDS / len(requests)


def main() -> None:
    print("versions      bytes  newest us  oldest us  scan of 10 keys us")
    for versions in (1, 10, 100, 1000, 10_000):
        state = filled(versions)
        newest = micros(state, [Get(key, 2 * versions) for key in KEYS])
        oldest = micros(state, [Get(key, 2) for key in KEYS])
        scan = micros(state, [Scan(b"", b"", 2 * versions, 100)])
        size = state.size_bytes
        print(f"{versions:8,} {size:10,} {newest:10.1f} {oldest:10.1f} {scan:20.1f}")


if __name__ == "__main__":
    main()
