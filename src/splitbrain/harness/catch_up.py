"""Repeats final reads until replicas have caught up, so that a late write is not reported as lost."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from typing import Final

from splitbrain.checkers.durability.ledger import Ledger
from splitbrain.contracts.generator import Generator
from splitbrain.harness.generator.choice import any_of
from splitbrain.harness.generator.threads import on_threads

_FIRST_PAUSE_S: Final = 0.05
_LONGEST_PAUSE_S: Final = 1.0
_PROGRESS_LIMIT_S: Final = 600.0
"""The longest time for which values that keep changing can extend the wait."""


def catch_up_rounds(
    ledger: Ledger, workers: Mapping[int, str], now_ns: Callable[[], int]
) -> Iterator[tuple[float, Generator]]:
    """Rounds of reads, each with the seconds to wait before it.

    The caller carries out each round and passes its events to the ledger before it takes the next one.
    The rounds end when no read is missing a write, or when no read has returned anything new for the
    workload's ``catch_up_s``.

    Args:
        ledger: has followed the history so far.
        workers: the node of each worker that may be used.
        now_ns: returns the time of the test.
    """
    catch_up_ns = ledger.durability.catch_up_s * 1e9
    end_ns = now_ns() + catch_up_ns + _PROGRESS_LIMIT_S * 1e9
    pause_s = 0.0
    while True:
        reads: dict[str | None, list[Mapping[str, object]]] = {}
        for node, op in ledger.reads_to_repeat():
            if node in workers.values():
                read = {"f": op.f, "key": op.key, "value": op.value, "ext": op.ext}
                reads.setdefault(node, []).append(read)
        if not reads:
            return
        began_ns = now_ns()
        generators = [
            on_threads({thread for thread in workers if workers[thread] == node}, node_reads)
            for node, node_reads in reads.items()
        ]
        yield pause_s, any_of(*generators)
        if began_ns - ledger.progress_ns >= catch_up_ns or began_ns >= end_ns:
            return
        pause_s = min(max(2 * pause_s, _FIRST_PAUSE_S), _LONGEST_PAUSE_S)
