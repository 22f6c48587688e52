"""The ``write-skew`` workload, in which one doctor of each pair must stay on call.

Each doctor checks that the other is on call before leaving. Under snapshot isolation both can leave
concurrently, which is reported as allowed. Serializable transactions, and pessimistic transactions
that lock what they read, must prevent it.
"""

from __future__ import annotations

from functools import partial
from typing import Any

from splitbrain.checkers.workloads.durability import Access, Register
from splitbrain.checkers.workloads.read_values import Values
from splitbrain.checkers.workloads.write_skew import WriteSkewChecker
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.workload import Txn, Workload
from splitbrain.env.random import Stream
from splitbrain.errors import Definite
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


class WriteSkewOptions(TxnWorkloadOptions, TxnWindow):
    keys = 2
    key_life = 60


OPTIONS = WriteSkewOptions.declarations()


def write_skew(spec: TestSpec) -> Workload:
    """Two concurrent updates must not jointly break a constraint (requires transactions).

    The workload models pairs of doctors, where at least one doctor of each pair must stay on call.
    A doctor leaves in a transaction that first checks that the other doctor is still on call. If
    both doctors leave, the result is write skew, which serializability forbids but snapshot
    isolation allows.
    """
    options, guarantee = WriteSkewOptions.of(spec), Guarantee.of(spec)

    def doctor(op: Op, member: int) -> str:
        return f"call-{op.key:08d}-{member}"

    async def on_call(txn: Txn, op: Op, locking: bool) -> list[bool]:
        return [
            await read(txn, doctor(op, member), locking=locking) != "off" for member in (0, 1)
        ]

    async def leave(txn: Txn, op: Op, locking: bool) -> Any:
        members_on_call = await on_call(txn, op, locking)
        if not members_on_call[1 - op.value]:
            raise Definite(
                "alone",
                "this doctor must stay on call, because the other doctor of the pair has "
                "already left",
            )
        await txn.put(doctor(op, op.value), "off")
        return op.value

    async def come_back(txn: Txn, op: Op, locking: bool) -> Any:
        await txn.put(doctor(op, op.value), "on")
        return op.value

    async def read_both(txn: Txn, op: Op, locking: bool) -> Any:
        return await on_call(txn, op, False)

    def draw(stream: Stream, keys: tuple[int, ...], unique: int) -> tuple[str, Any, Any, int]:
        f = stream.choice(("leave", "leave", "return", "read"))
        member = None if f == "read" else stream.randrange(2)
        return f, stream.choice(keys), member, unique

    workload = transactional(
        "write-skew",
        steps(options, **{"leave": leave, "return": come_back, "read": read_both}),
        spec=spec,
        generator=sliding_txns(draw, options),
        final_generator=final_by_key("read", len(spec.nodes)),
        functions=("leave", "return", "read"),
        checkers={"write-skew": WriteSkewChecker(lawful=guarantee.allows("write-skew"))},
        answers={"alone"},
    )
    workload = with_witness_keys(workload, spec, write_and_read("leave", 0, [False, True]))
    if not guarantee.needs_durability_check:
        return workload
    data_type = Register("on", ordered=guarantee.orders_writes)
    name = "pair {0[0]}: doctor {0[1]}".format
    workload = with_read_values(workload, spec, partial(Values, "on"), _accesses, name)
    return with_durability(workload, spec, data_type, _accesses, name, key_noun="pair")


def _accesses(op: Op) -> list[Access]:
    if op.f == "read":
        states = enumerate(op.value or ())
        return [("r", (op.key, member), "on" if is_on else "off") for member, is_on in states]
    written = {"leave": "off", "return": "on"}
    return [("w", (op.key, op.value), written[op.f])] if op.f in written else []


WORKLOADS = {"write-skew": write_skew}
