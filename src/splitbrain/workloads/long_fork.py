"""The ``long-fork`` workload, in which all readers must agree on the order of writes.

Keys form groups, and each key is written only once. A write sets one key of a group. A read gets
all keys of the group, in an order that varies between reads.
"""

from __future__ import annotations

from typing import Any

from splitbrain.checkers.workloads.durability import Access, Register
from splitbrain.checkers.workloads.long_fork import LongForkChecker
from splitbrain.checkers.workloads.read_values import Values
from splitbrain.contracts.option import NUMBER_MAX, Options, option
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.workload import Txn, Workload
from splitbrain.env.random import Stream
from splitbrain.history.op import Op
from splitbrain.workloads.durability import (
    with_durability,
    with_read_values,
)
from splitbrain.workloads.txn_client import Guarantee, TxnWorkloadOptions, steps, transactional
from splitbrain.workloads.txn_keys import TxnWindow, final_by_key, sliding_txns
from splitbrain.workloads.witness_keys import with_witness_keys, write_and_read


class GroupOptions(Options, owner="workloads"):
    group_size: int = option(
        4,
        "Number of keys per group in the long-fork and snapshot-reads workloads.",
        between=(2, NUMBER_MAX),
    )


class LongForkOptions(TxnWorkloadOptions, TxnWindow, GroupOptions):
    keys = 2
    key_life = 12


OPTIONS = LongForkOptions.declarations()


def long_fork(spec: TestSpec) -> Workload:
    """No two readers may see two writes in opposite orders (requires transactions).

    Each key is written once, and each read covers a whole group of keys. The anomaly called a long
    fork occurs if one reader sees write A but not write B, while another reader sees B but not A.
    """
    options, guarantee = LongForkOptions.of(spec), Guarantee.of(spec)
    guarantee.reject_lost_updates("long-fork")
    size = options.group_size

    def key_name(group: int, member: int) -> str:
        return f"fork-{group:08d}-{member:04d}"

    async def write(txn: Txn, op: Op, locking: bool) -> Any:
        # Each key is written only once, so leave an existing key unchanged.
        key = key_name(op.key, op.value)
        if await txn.get(key) is None:
            await txn.put(key, 1)
        return op.value

    async def read(txn: Txn, op: Op, locking: bool) -> Any:
        start = op.index % size
        order = [(start + offset) % size for offset in range(size)]
        values = {member: await txn.get(key_name(op.key, member)) for member in order}
        return [[member, values[member]] for member in range(size)]

    def draw(stream: Stream, keys: tuple[int, ...], unique: int) -> tuple[str, Any, Any, int]:
        group = stream.choice(keys)
        if stream.random() < 0.4:
            return "write", group, stream.randrange(size), unique
        return "read", group, None, unique

    workload = transactional(
        "long-fork",
        steps(options, write=write, read=read),
        spec=spec,
        generator=sliding_txns(draw, options),
        final_generator=final_by_key("read", len(spec.nodes)),
        functions=("write", "read"),
        checkers={"long-fork": LongForkChecker(lawful=guarantee.allows("long-fork"))},
    )
    group = [[0, 1], *([member, None] for member in range(1, size))]
    workload = with_witness_keys(workload, spec, write_and_read("write", 0, group))
    if not guarantee.needs_durability_check:
        return workload
    name = "group {0[0]}: key {0[1]}".format
    workload = with_read_values(workload, spec, Values, _accesses, name)
    return with_durability(workload, spec, Register(), _accesses, name, key_noun="group")


def _accesses(op: Op) -> list[Access]:
    if op.f == "read":
        return [("r", (op.key, member), value) for member, value in op.value or ()]
    return [("w", (op.key, op.value), 1)] if op.f == "write" else []


WORKLOADS = {"long-fork": long_fork}
