"""The ``txn-set`` workload, in which each element of a set is a separate key.

Elements are added with inserts and read with scans. Unlike in :mod:`.set`, one set can span several
shards.
"""

from __future__ import annotations

from typing import Any

from splitbrain.checkers.compose import Only
from splitbrain.checkers.workloads.set_full import SetFullChecker
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.workload import Txn, Workload
from splitbrain.env.random import Stream
from splitbrain.history.op import Op
from splitbrain.workloads.durability import with_catch_up
from splitbrain.workloads.set import SetReads
from splitbrain.workloads.txn_client import (
    Guarantee,
    TxnWorkloadOptions,
    steps,
    transactional,
)
from splitbrain.workloads.txn_keys import TxnWindow, final_by_key, sliding_txns


class TxnSetOptions(TxnWorkloadOptions, TxnWindow, SetReads):
    keys = 3
    key_life = 100


OPTIONS = TxnSetOptions.declarations()


def txn_set(spec: TestSpec) -> Workload:
    """Elements inserted as separate keys must all appear in later scans (requires transactions).

    Each element of a set is stored under its own key, so a set can span several shards. No element
    may be lost after its insertion was acknowledged. If the isolation level requires reads to be up
    to date, a scan that temporarily misses an element is also an anomaly.
    """
    options, guarantee = TxnSetOptions.of(spec), Guarantee.of(spec)
    # A store that ignores locks may temporarily miss acknowledged writes.
    reads_are_current = guarantee.reads_are_current or guarantee.is_without_locks
    strict = options.linearizable and reads_are_current

    async def add(txn: Txn, op: Op, locking: bool) -> Any:
        await txn.insert(f"txn-set-{op.key:08d}-{op.value:08d}", op.value)
        return op.value

    async def read(txn: Txn, op: Op, locking: bool) -> Any:
        prefix = f"txn-set-{op.key:08d}-"
        return [value for _, value in await txn.scan(prefix, f"{prefix}~")]

    def draw(stream: Stream, keys: tuple[int, ...], unique: int) -> tuple[str, Any, Any, int]:
        if stream.random() < options.read_share:
            return "read", stream.choice(keys), None, unique
        return "add", stream.choice(keys), unique, unique + 1

    workload = transactional(
        "txn-set",
        steps(options, add=add, read=read),
        spec=spec,
        generator=sliding_txns(draw, options),
        final_generator=final_by_key("read", len(spec.nodes)),
        functions=("add", "read"),
        checkers={"set": Only(SetFullChecker(linearizable=strict), "add", "read")},
    )
    return workload if strict else with_catch_up(workload, spec)


WORKLOADS = {"txn-set": txn_set}
