"""``txn-set``: a set whose elements are keys of their own: added by inserts, read by scans.

As :mod:`.set`, but with a key for each element, and so over many regions.
"""

from __future__ import annotations

from typing import Any

from splitbrain.checkers.function_filter import Only
from splitbrain.checkers.set_full import SetFullChecker
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.workload import Txn, Workload
from splitbrain.env.random import Stream
from splitbrain.history.op import Op
from splitbrain.workloads import txn_client
from splitbrain.workloads.durability import with_catch_up
from splitbrain.workloads.keys import READ_SHARE
from splitbrain.workloads.set import LINEARIZABLE
from splitbrain.workloads.txn_client import (
    WITHOUT_LOCKS,
    promises,
    settings,
    steps,
    transactional,
)
from splitbrain.workloads.txn_keys import final_by_key, sliding_txns, txn_window

OPTIONS = {
    **txn_client.OPTIONS,
    **txn_window(3, life=100),
    "read-share": READ_SHARE.by_default(0.4),
    "linearizable": LINEARIZABLE,
}


def txn_set(spec: TestSpec) -> Workload:
    """Txn: a set with a key for each element, read by scans; no element may get lost."""
    option = settings(OPTIONS, spec)
    # A store that ignores locks may for a while miss acknowledged writes.
    reads_are_current = (
        promises(option, "strong-read-committed") or option["level"] == WITHOUT_LOCKS
    )
    strict = bool(option["linearizable"]) and reads_are_current

    async def add(txn: Txn, op: Op, locking: bool) -> Any:
        await txn.insert(f"txn-set-{op.key:08d}-{op.value:08d}", op.value)
        return op.value

    async def read(txn: Txn, op: Op, locking: bool) -> Any:
        prefix = f"txn-set-{op.key:08d}-"
        return [value for _, value in await txn.scan(prefix, f"{prefix}~")]

    def draw(stream: Stream, keys: tuple[int, ...], unique: int) -> tuple[str, Any, Any, int]:
        if stream.random() < option["read-share"]:
            return "read", stream.choice(keys), None, unique
        return "add", stream.choice(keys), unique, unique + 1

    workload = transactional(
        "txn-set",
        steps(option, add=add, read=read),
        spec=spec,
        generator=sliding_txns(draw, option),
        final_generator=final_by_key("read", len(spec.nodes)),
        functions=("add", "read"),
        checkers={"set": Only(SetFullChecker(linearizable=strict), "add", "read")},
    )
    return workload if strict else with_catch_up(workload, spec)


WORKLOADS = {"txn-set": txn_set}
