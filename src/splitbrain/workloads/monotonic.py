"""The ``monotonic`` workload, which checks that counters and timestamps only increase.

An ``inc`` reads a counter and writes the next number, and the results must increase with the commit
timestamps. Clients also request plain timestamps. These must be unique, and must increase in
real-time order.
"""

from __future__ import annotations

from functools import partial
from typing import Any

from splitbrain.checkers.workloads.durability import ANY_VALUE, Access, Counter, Register
from splitbrain.checkers.workloads.monotonic import MonotonicChecker
from splitbrain.checkers.workloads.read_values import SumValues
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.workload import Txn, Workload
from splitbrain.env.random import Stream
from splitbrain.history.op import Op
from splitbrain.workloads.durability import (
    with_durability,
    with_read_values,
)
from splitbrain.workloads.txn_client import (
    Guarantee,
    TxnWorkloadOptions,
    read,
    steps,
    transactional,
)
from splitbrain.workloads.txn_keys import TxnWindow, final_by_key, sliding_txns
from splitbrain.workloads.witness_keys import with_witness_keys, write_and_read


class MonotonicOptions(TxnWorkloadOptions, TxnWindow):
    keys = 4
    key_life = 200


OPTIONS = MonotonicOptions.declarations()


def monotonic(spec: TestSpec) -> Workload:
    """Counters and timestamps must never go backward (requires transactions).

    Clients increment and read counters. If increment A finishes before increment B of the same
    counter begins, or if A commits before B, then B must return a higher value than A. If the
    system issues timestamps, they must be unique, and a request for a timestamp must return a
    higher value than every request that finished before it began.
    """
    options, guarantee = MonotonicOptions.of(spec), Guarantee.of(spec)

    async def inc(txn: Txn, op: Op, locking: bool) -> Any:
        key = f"counter-{op.key:08d}"
        value = (await read(txn, key, locking=locking, kind=int) or 0) + 1
        await txn.put(key, value)
        return value

    async def get(txn: Txn, op: Op, locking: bool) -> Any:
        return await txn.get(f"counter-{op.key:08d}")

    def draw(stream: Stream, keys: tuple[int, ...], unique: int) -> tuple[str, Any, Any, int]:
        chance = stream.random() if spec.timestamps else stream.uniform(0.3, 1)
        if chance < 0.3:
            return "timestamp", None, None, unique
        return ("inc" if chance < 0.8 else "read"), stream.choice(keys), None, unique

    workload = transactional(
        "monotonic",
        steps(options, inc=inc, read=get),
        spec=spec,
        generator=sliding_txns(draw, options),
        final_generator=final_by_key("read", len(spec.nodes)),
        functions=("inc", "read", *(("timestamp",) if spec.timestamps else ())),
        checkers={"monotonic": MonotonicChecker(lawful=guarantee.allows_lost_updates)},
    )
    workload = with_witness_keys(workload, spec, write_and_read("inc", None, 1))
    if not guarantee.needs_durability_check:
        return workload
    lossy = guarantee.allows_lost_updates
    data_type = Register(ordered=guarantee.orders_writes) if lossy else Counter()
    name = "counter {}".format
    workload = with_read_values(workload, spec, partial(SumValues, 0), _increments, name)
    return with_durability(workload, spec, data_type, _accesses, name, key_noun="counter")


def _increments(op: Op) -> list[Access]:
    return [
        (kind, key, (value or 0) if kind == "r" else 1) for kind, key, value in _accesses(op)
    ]


def _accesses(op: Op) -> list[Access]:
    if op.f == "inc":
        return [("w", op.key, op.value if op.type == "ok" else ANY_VALUE)]
    return [("r", op.key, op.value)] if op.f == "read" else []


WORKLOADS = {"monotonic": monotonic}
