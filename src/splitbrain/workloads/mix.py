"""The ``mix`` workload, which runs all kinds of transactional operations on the same keys.

A transaction is a list of micro-operations (:mod:`.txn_client`): plain and locking reads, writes,
deletes, inserts and scans. Many transactions end with a scan, which must return their own writes.
Some values are long, because stores keep long values separately. ``read-at`` reads and scans an
older version, which must not have changed.

Each value is written only once, so a wrong read shows where its value came from. The checker
replays all transactions in timestamp order, which gives each read exactly one correct result.
"""

from __future__ import annotations

from typing import Any, Final

from splitbrain.checkers.transactions.evidence import Footprint
from splitbrain.contracts.option import option
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.workload import ClientState, Transactions, Txn, TxnOptions, Workload
from splitbrain.env.random import Stream
from splitbrain.history.op import Op
from splitbrain.workloads.snapshots import at_older_versions
from splitbrain.workloads.txn_client import (
    require_timestamps,
    run_micros,
    transactional,
    txn_options,
)
from splitbrain.workloads.txn_keys import DrawTxn, sliding_txns
from splitbrain.workloads.txn_micros import MicroOptions, final_reads
from splitbrain.workloads.witness_keys import micro_operations, with_witness_keys


class MixOptions(MicroOptions):
    value_bytes: int = option(
        400,
        "In the mix workload, a third of the written values are long. This is their length "
        "in bytes.",
    )


OPTIONS = MixOptions.declarations()

_READS: Final = ("r", "r", "r", "lock", "scan")
_CHANGES: Final = ("w", "w", "w", "delete", "delete", "insert")
_OLD_SHARE: Final = 0.15
"""The fraction of operations that read an older version."""
_LAST_SCAN_SHARE: Final = 0.3
"""The fraction of transactions that end with a scan of all keys in use."""


def mix(spec: TestSpec) -> Workload:
    """Runs all kinds of transactional operations on shared keys (requires transaction timestamps).

    Transactions combine reads, locking reads, writes, deletes, inserts and scans. Some values are
    long, and some transactions read older versions of the data. The checker replays all
    transactions in timestamp order, and requires every read to return the value that the key had at
    the read's timestamp.
    """
    require_timestamps("mix", spec)
    options = MixOptions.of(spec)

    async def act(session: Transactions, op: Op, foot: Footprint) -> Any:
        version, micros = op.value if op.f == "read-at" else (0, op.value)
        txn_opts = txn_options(options, op)
        if version:
            txn_opts = TxnOptions(version=version, read_from=options.read_from)

        async def body(txn: Txn) -> Any:
            return await run_micros(
                txn,
                micros,
                "mix-{:08d}".format,
                mode=txn_opts.mode,
                locking=options.locking_reads,
            )

        results = await session.transact(body, txn_opts, foot)
        return [version, results] if version else results

    workload = transactional(
        "mix",
        act,
        spec=spec,
        generator=at_older_versions(sliding_txns(_draw(options), options), fallback="txn"),
        final_generator=final_reads(spec),
        functions=("txn", "read-at"),
        client_state=ClientState.STATEFUL,
        answers={"collected"},
        stale=True,
    )
    return with_witness_keys(workload, spec, micro_operations, window=options)


def _draw(options: MixOptions) -> DrawTxn:
    reads, length_max, long_bytes = options.read_share, options.txn_length, options.value_bytes

    def value(stream: Stream, unique: int) -> Any:
        if stream.random() * 3 >= 1:
            return unique
        text = f"{unique} "
        return (text * (long_bytes // len(text) + 1))[: max(long_bytes, len(text))]

    def draw(stream: Stream, keys: tuple[int, ...], unique: int) -> tuple[str, Any, Any, int]:
        reads_old_version = stream.random() < _OLD_SHARE
        micros: list[list[Any]] = []
        for _ in range(stream.randint(1, length_max)):
            kind = stream.choice(
                _READS if reads_old_version or stream.random() < reads else _CHANGES
            )
            key = stream.choice(keys)
            if kind == "scan":
                micros.append(["scan", [key, keys[-1] + 1], None])
            elif kind in ("w", "insert"):
                micros.append([kind, key, value(stream, unique)])
                unique += 1
            else:
                micros.append(["r" if reads_old_version else kind, key, None])
        if stream.random() < _LAST_SCAN_SHARE:
            micros.append(["scan", [keys[0], keys[-1] + 1], None])
        return "read-at" if reads_old_version else "txn", None, micros, unique

    return draw


WORKLOADS = {"mix": mix}
