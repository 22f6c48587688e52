"""``append``, ``wr``, ``mini`` and ``txn-kv``: random transactions.

    append   reads of lists, and appends of elements that are unique in the test
    wr       reads and writes of registers, values unique
    mini     the same, short, and each key is read before it is written: then the reads determine the
             order of all writes, and are checked quickly, however long the test was
    txn-kv   also scans, inserts, deletes and compares, values not unique

A transaction reads some keys and changes some, often the same ones, so that concurrent ones conflict.
The replay by timestamps needs no unique values; they make its anomalies readable, and other checkers
need them.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

import msgspec

from splitbrain.checkers.durability import Access, Elements, Register
from splitbrain.checkers.isolation.checker import (
    IsolationChecker,
    ListAppendChecker,
    RwRegisterChecker,
)
from splitbrain.checkers.transactions.evidence import Footprint
from splitbrain.checkers.verdict import Checker
from splitbrain.contracts.option import MOST, option
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.workload import Transactions, Txn, Workload
from splitbrain.env.random import Stream
from splitbrain.history.op import Op
from splitbrain.workloads.durability import with_durability
from splitbrain.workloads.keys import ReadShare
from splitbrain.workloads.txn_client import (
    WITHOUT_LOCKS,
    Guarantee,
    TxnWorkloadOptions,
    require_timestamps,
    run_micros,
    transactional,
    txn_options,
)
from splitbrain.workloads.txn_keys import DrawTxn, FinalTxns, TxnWindow, sliding_txns


class MicroOptions(TxnWorkloadOptions, TxnWindow, ReadShare):
    keys = 5
    txn_length: int = option(
        4, "Maximum number of micro-operations in one transaction.", between=(1, MOST)
    )


OPTIONS = MicroOptions.declarations()

_CHANGES: Final = {
    "append": ("append",),
    "wr": ("w",),
    "txn-kv": ("w", "w", "w", "delete", "insert", "compare"),
}
_READS: Final = {"append": ("r",), "wr": ("r",), "txn-kv": ("r", "r", "lock", "scan")}


def append(spec: TestSpec) -> Workload:
    """Txn: transactions that read lists and append to them."""
    return _workload("append", spec)


def wr(spec: TestSpec) -> Workload:
    """Txn: transactions that read and write registers."""
    return _workload("wr", spec)


def txn_kv(spec: TestSpec) -> Workload:
    """Txn: transactions of gets, scans, puts, inserts, deletes and compares."""
    require_timestamps("txn-kv", spec)
    return _workload("txn-kv", spec)


def mini(spec: TestSpec) -> Workload:
    """Txn: short transactions that read each register before they write it."""
    return _workload("mini", spec)


WORKLOADS = {"append": append, "wr": wr, "mini": mini, "txn-kv": txn_kv}


def keys_of_micros(op: Op) -> Iterable[int]:
    if op.f != "txn" or not isinstance(op.value, Sequence):
        return ()
    return {key for kind, key, _ in op.value if kind != "scan"}


def final_reads(spec: TestSpec) -> FinalTxns:
    """Transactions that read every key that was used, then the dumps."""
    return FinalTxns(
        read=lambda keys: ("txn", None, [["r", key, None] for key in keys]),
        keys_of=keys_of_micros,
        nodes=len(spec.nodes),
    )


def _workload(name: str, spec: TestSpec) -> Workload:
    options, guarantee = MicroOptions.of(spec), Guarantee.of(spec)

    def naming(key: Any) -> str:
        return f"{name}-{key:08d}"

    async def act(session: Transactions, op: Op, foot: Footprint) -> Any:
        how = txn_options(options, op)
        transact_whole = getattr(session, "whole", None)
        if transact_whole is not None:
            return await transact_whole(op.value)

        async def body(txn: Txn) -> Any:
            return await run_micros(
                txn, op.value, naming, mode=how.mode, locking=options.locking_reads
            )

        return await session.transact(body, how, foot)

    draw = _draw_mini(options.read_share) if name == "mini" else _draw(name, options)
    workload = transactional(
        name,
        act,
        spec=spec,
        generator=sliding_txns(draw, options),
        final_generator=final_reads(spec),
        functions=("txn",),
        checkers=_client_checkers(name, guarantee),
        answers={"compare-failed"},
    )
    methods = () if name == "txn-kv" else (("whole", "transact"),)
    workload = msgspec.structs.replace(workload, methods=methods)
    data_type = Elements() if name == "append" else Register(ordered=guarantee.orders_writes)
    durable = with_durability(workload, spec, data_type, _accesses)
    if _checks_durability(name, guarantee):
        return durable
    if spec.timestamps:
        return workload
    # Final reads are still repeated, so that the run can later be checked at a weaker level.
    return msgspec.structs.replace(workload, durability=durable.durability)


def _checks_durability(name: str, guarantee: Guarantee) -> bool:
    """Whether the run needs the durability check.

    Where reads must be current, a missing write already violates the isolation level.  Where appends
    may overwrite each other, a missing element is no anomaly.
    """
    if name == "txn-kv" or guarantee.implies("strong-snapshot-isolation"):
        return False
    return name != "append" or not (guarantee.allows_lost_updates and guarantee.timestamps)


def _accesses(op: Op) -> Sequence[Access]:
    """The micro-operations of a transaction; the isolation checker rejects malformed ones."""
    if op.f != "txn" or not isinstance(op.value, list | tuple):
        return ()
    return [
        micro
        for micro in op.value
        if isinstance(micro, list | tuple) and len(micro) == 3 and isinstance(micro[1], int)
    ]


def _client_checkers(name: str, guarantee: Guarantee) -> Mapping[str, Checker]:
    """The checkers that need only the clients' history.

    If an append is a read and a write, and updates may be lost, lists do not show the order of appends.
    """
    if name in ("wr", "mini"):
        # Registers do not show the order of commits, which "prefix" is about.
        level = "strong-session-causal" if guarantee.level == WITHOUT_LOCKS else guarantee.level
        checker: IsolationChecker = RwRegisterChecker(level)
    elif name != "append" or (guarantee.allows_lost_updates and guarantee.timestamps):
        return {}
    else:
        checker = ListAppendChecker(guarantee.level)
    return {"isolation": checker.for_run(durability=_checks_durability(name, guarantee))}


def _draw(name: str, options: MicroOptions) -> DrawTxn:
    read_share, length_max = options.read_share, options.txn_length

    def draw(stream: Stream, keys: tuple[int, ...], unique: int) -> tuple[str, Any, Any, int]:
        micros: list[list[Any]] = []
        for _ in range(stream.randint(1, length_max)):
            key = stream.choice(keys)
            kinds = _READS[name] if stream.random() < read_share else _CHANGES[name]
            kind = stream.choice(kinds)
            value: Any = None
            if kind == "scan":
                micros.append(["scan", [keys[0], keys[-1] + 1], None])
                continue
            if kind in ("append", "w") and name != "txn-kv":
                value, unique = unique, unique + 1
            elif kind in ("w", "insert"):
                value = stream.randrange(5)
            micros.append([kind, key, value])
        return "txn", None, micros, unique

    return draw


def _draw_mini(read_share: float) -> DrawTxn:
    def draw(stream: Stream, keys: tuple[int, ...], unique: int) -> tuple[str, Any, Any, int]:
        micros: list[list[Any]] = []
        for key in stream.sample(keys, min(len(keys), stream.randint(1, 2))):
            micros.append(["r", key, None])
            if stream.random() >= read_share:
                micros.append(["w", key, unique])
                unique += 1
        return "txn", None, micros, unique

    return draw
