"""The ``append``, ``wr``, ``mini`` and ``txn-kv`` workloads, which run random transactions.

    append   reads of lists, and appends of unique elements
    wr       reads of registers, and writes of unique values
    mini     like wr, but short, and each key is read before it is written; the reads then
             determine the order of all writes, so even long tests are checked quickly
    txn-kv   adds scans, inserts, deletes and compares, and values are not unique

A transaction reads some keys and changes some, often the same ones, so that concurrent transactions
conflict. The timestamp replay does not need unique values, but they make its anomalies easier to
read, and the other checkers require them.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

import msgspec

from splitbrain.checkers.isolation.checker import (
    IsolationChecker,
    ListAppendChecker,
    RwRegisterChecker,
)
from splitbrain.checkers.transactions.evidence import Footprint
from splitbrain.checkers.verdict import Checker
from splitbrain.checkers.workloads.durability import Access, Elements, Register
from splitbrain.contracts.option import NUMBER_MAX, option
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.workload import Transactions, Txn, Workload
from splitbrain.env.random import Stream
from splitbrain.history.op import Op
from splitbrain.workloads import txn_rounds
from splitbrain.workloads.durability import with_durability
from splitbrain.workloads.keys import ReadShare
from splitbrain.workloads.txn_client import (
    Guarantee,
    TxnWorkloadOptions,
    require_timestamps,
    run_micros,
    transactional,
    txn_options,
)
from splitbrain.workloads.txn_keys import DrawTxn, FinalTxns, TxnWindow, sliding_txns
from splitbrain.workloads.witness_keys import micro_operations, with_witness_keys


class MicroOptions(TxnWorkloadOptions, TxnWindow, ReadShare):
    keys = 5
    txn_length: int = option(
        4,
        "Maximum number of steps, such as reads and writes, in one transaction.",
        between=(1, NUMBER_MAX),
    )


OPTIONS = MicroOptions.declarations()

_CHANGES: Final = {
    "append": ("append",),
    "wr": ("w",),
    "txn-kv": ("w", "w", "w", "delete", "insert", "compare"),
}
_READS: Final = {"append": ("r",), "wr": ("r",), "txn-kv": ("r", "r", "lock", "scan")}


def append(spec: TestSpec) -> Workload:
    """Checks isolation by reading lists and appending to them (requires transactions).

    Random transactions read lists and append unique elements to them, as in the list-append test of
    Jepsen's Elle checker. The order of the elements in each list shows which transactions depend on
    which. The checker reports any cycle of dependencies that the isolation level forbids.
    """
    return _workload("append", spec)


def wr(spec: TestSpec) -> Workload:
    """Checks isolation by reading and writing single-value keys (requires transactions).

    Random transactions read registers and write unique values, as in the rw-register test of
    Jepsen's Elle checker. The checker searches for an order of the writes under which the history
    satisfies the isolation level.
    """
    return _workload("wr", spec)


def txn_kv(spec: TestSpec) -> Workload:
    """Checks random key-value transactions, including scans (requires transaction timestamps).

    Transactions perform random gets, scans, puts, inserts, deletes and comparisons. Every read must
    return the value that the key had at the read's timestamp. Two concurrent transactions must not
    both commit a write to the same key.
    """
    require_timestamps("txn-kv", spec)
    return _workload("txn-kv", spec)


def mini(spec: TestSpec) -> Workload:
    """Checks the isolation level with short read-then-write transactions (requires transactions).

    Each transaction reads one or two registers before it writes them. Each write therefore reveals
    which value it replaced. The checker does not have to search for the order of the writes, so it
    is fast even on long histories.
    """
    return _workload("mini", spec)


WORKLOADS = {"append": append, "wr": wr, "mini": mini, "txn-kv": txn_kv}


def keys_of_micros(op: Op) -> Iterable[int]:
    if op.f != "txn" or not isinstance(op.value, Sequence):
        return ()
    return {key for kind, key, _ in op.value if kind != "scan"}


def final_reads(spec: TestSpec) -> FinalTxns:
    """Return a generator that reads every key that was used, and then dumps the nodes."""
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
        txn_opts = txn_options(options, op)
        transact_whole = getattr(session, "whole", None)
        if transact_whole is not None:
            return await transact_whole(op.value)

        async def body(txn: Txn) -> Any:
            return await run_micros(
                txn, op.value, naming, mode=txn_opts.mode, locking=options.locking_reads
            )

        return await session.transact(body, txn_opts, foot)

    draw = _draw_mini(options.read_share) if name == "mini" else _draw(name, options)
    generator, final_generator = txn_rounds.in_rounds(
        spec, options, sliding_txns(draw, options), final_reads(spec)
    )
    workload = transactional(
        name,
        act,
        spec=spec,
        generator=generator,
        final_generator=final_generator,
        functions=("txn",),
        checkers=_client_checkers(name, guarantee),
        answers={"compare-failed"},
    )
    methods = () if name == "txn-kv" else (("whole", "transact"),)
    workload = msgspec.structs.replace(workload, methods=methods)
    if name != "append":  # no later append can hide a missing element
        workload = with_witness_keys(workload, spec, micro_operations, window=options)
    data_type = Elements() if name == "append" else Register(ordered=guarantee.orders_writes)
    durable = with_durability(workload, spec, data_type, _accesses)
    if _checks_durability(name, guarantee):
        return durable
    if spec.timestamps:
        return workload
    # Keep repeating the final reads, so that the run can be rechecked at a weaker level later.
    return msgspec.structs.replace(workload, durability=durable.durability)


def _checks_durability(name: str, guarantee: Guarantee) -> bool:
    """Return whether the run needs the durability check.

    If reads must be current, a missing write already violates the isolation level. If appends may
    overwrite each other, a missing element is not an anomaly.
    """
    if name == "txn-kv" or guarantee.reads_are_current:
        return False
    return name != "append" or not (guarantee.allows_lost_updates and guarantee.timestamps)


def _accesses(op: Op) -> Sequence[Access]:
    """Return a transaction's well-formed micro-operations. The isolation checker rejects the rest."""
    if op.f != "txn" or not isinstance(op.value, list | tuple):
        return ()
    return [
        micro
        for micro in op.value
        if isinstance(micro, list | tuple) and len(micro) == 3 and isinstance(micro[1], int)
    ]


def _client_checkers(name: str, guarantee: Guarantee) -> Mapping[str, Checker]:
    """Return the checkers that need only what the clients observed.

    If an append is implemented as a read and a write, and updates may be lost, lists do not reveal
    the order of appends.
    """
    if name in ("wr", "mini"):
        # "prefix" constrains the commit order, which registers do not reveal.
        level = "strong-session-causal" if guarantee.is_without_locks else guarantee.level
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
