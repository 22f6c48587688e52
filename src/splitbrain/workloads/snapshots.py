"""The ``snapshot-reads`` and ``versioned`` workloads, which read snapshots and old versions.

``snapshot-reads`` writes the same value to all keys of a group in one transaction. Readers read the
group twice in one transaction, with gets and with a scan, and all values must be equal.

``versioned`` writes single keys, and reads them at the timestamps of earlier transactions. The
value of a key at a given timestamp must never change. If an old version has been garbage-collected,
the read must be rejected with the expected error ``collected`` rather than return a wrong value.

With ``read-from=stale``, any replica that is ready serves the reads from its local state.
``snapshot-reads`` then reads the newest version that is complete on the closest replica, and
``staleness-bound`` limits its age. The age is also measured for ``versioned``, but not limited,
because that workload chooses the versions itself.
"""

from __future__ import annotations

from typing import Any, Final

import msgspec

from splitbrain.checkers.transactions.evidence import Footprint
from splitbrain.checkers.verdict import Checker
from splitbrain.checkers.workloads.durability import Access, Register
from splitbrain.checkers.workloads.read_values import Values
from splitbrain.checkers.workloads.snapshots import SnapshotChecker, VersionedChecker
from splitbrain.checkers.workloads.version_age import VersionAgeChecker
from splitbrain.contracts.generator import Context, Generator
from splitbrain.contracts.option import option
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.witness_keys import FIRST_KEY
from splitbrain.contracts.workload import ClientState, Transactions, Txn, TxnOptions, Workload
from splitbrain.env.random import Stream
from splitbrain.errors import HarnessError
from splitbrain.harness.generator.transform import AdaptiveGenerator
from splitbrain.history.op import Op
from splitbrain.workloads.durability import (
    with_durability,
    with_read_values,
)
from splitbrain.workloads.keys import ReadShare, StalenessOptions
from splitbrain.workloads.long_fork import GroupOptions
from splitbrain.workloads.txn_client import (
    Guarantee,
    TxnWorkloadOptions,
    require_timestamps,
    transactional,
    txn_options,
)
from splitbrain.workloads.txn_keys import TxnWindow, final_by_key, sliding_txns
from splitbrain.workloads.witness_keys import with_witness_keys, write_and_read


class SnapshotOptions(TxnWorkloadOptions, TxnWindow, StalenessOptions, ReadShare, GroupOptions):
    keys = 3
    key_life = 100
    stay_s: float = option(
        0.0,
        "In the versioned workload, all reads of old versions share one timestamp, which is "
        "advanced at this interval in seconds (0: each read chooses its own timestamp).",
    )


OPTIONS = SnapshotOptions.declarations()

_NEVER_RETIRED: Final = 1_000_000
_TIMESTAMPS_MAX: Final = 1000
"""The number of timestamps of finished transactions that are kept for later reads."""


def snapshot_reads(spec: TestSpec) -> Workload:
    """Keys written together must be read as one consistent snapshot (requires transactions).

    Each writing transaction sets all keys in a group to the same value. Each reading transaction
    reads the group twice, once key by key and once with a scan. All the values that one transaction
    reads must be equal.
    """
    options, guarantee = _options(spec), Guarantee.of(spec)
    size, reads = options.group_size, options.read_share

    async def act(session: Transactions, op: Op, foot: Footprint) -> Any:
        names = [f"group-{op.key:08d}-{member:04d}" for member in range(size)]

        async def write(txn: Txn) -> Any:
            for name in names:
                await txn.put(name, op.value)
            return op.value

        async def read_twice(txn: Txn) -> Any:
            values = [await txn.get(name) for name in names]
            scanned = dict(await txn.scan(names[0], names[-1] + "\0"))
            return [values, [scanned.get(name) for name in names]]

        if op.f not in ("write", "read"):
            raise HarnessError(
                f"unknown snapshot-reads operation {op.f!r}: expected write or read"
            )
        body = write if op.f == "write" else read_twice
        txn_opts = txn_options(options, op)
        if op.f == "read" and options.read_from == "stale" and op.key < FIRST_KEY:
            version = await session.safe_timestamp(names)
            txn_opts = TxnOptions(version=version, read_from="stale")
        return await session.transact(body, txn_opts, foot)

    def draw(stream: Stream, keys: tuple[int, ...], unique: int) -> tuple[str, Any, Any, int]:
        if stream.random() < reads:
            return "read", stream.choice(keys), None, unique
        return "write", stream.choice(keys), unique, unique + 1

    workload = transactional(
        "snapshot-reads",
        act,
        spec=spec,
        generator=sliding_txns(draw, options),
        final_generator=final_by_key("read", len(spec.nodes)),
        functions=("write", "read"),
        checkers={
            "snapshots": SnapshotChecker(level=guarantee.level),
            **_age_checkers(options, bound_s=options.staleness_bound),
        },
        stale=True,
    )
    workload = with_witness_keys(workload, spec, write_and_read("write", 1, [[1] * size] * 2))
    if options.read_from == "stale" or not guarantee.needs_durability_check:
        return workload

    def accesses(op: Op) -> list[Access]:
        if op.f == "read" and op.value:
            return [("r", (op.key, member), value) for member, value in enumerate(op.value[0])]
        members = range(size) if op.f == "write" else ()
        return [("w", (op.key, member), op.value) for member in members]

    data_type = Register(ordered=guarantee.orders_writes)
    name = "group {0[0]}: key {0[1]}".format
    workload = with_read_values(workload, spec, Values, accesses, name)
    return with_durability(workload, spec, data_type, accesses, name, key_noun="group")


def _options(spec: TestSpec) -> SnapshotOptions:
    """Return the test's options, with defaults that suit the read mode.

    Keys are not retired when stale reads are used, because a lock left on a retired key holds back
    the safe timestamp until it is garbage-collected.
    """
    options = SnapshotOptions.of(spec)
    if options.read_from == "stale":
        return SnapshotOptions.of(spec, key_life=_NEVER_RETIRED)
    return options


def _age_checkers(options: SnapshotOptions, *, bound_s: float | None) -> dict[str, Checker]:
    is_stale = options.read_from == "stale"
    return {"version-age": VersionAgeChecker(bound_s=bound_s)} if is_stale else {}


class _Timestamps(msgspec.Struct, frozen=True):
    """The timestamps of finished transactions, the version being read, and when it was chosen."""

    start_timestamps: tuple[int, ...] = ()
    version: int = 0
    since_ns: int = 0


def at_older_versions(
    generator: Generator, stay_s: float = 0.0, *, fallback: str = "read"
) -> Generator:
    """Assign the timestamp of a finished transaction to each ``read-at``.

    Args:
        stay_s: how long all reads share one timestamp, which is the newest one at the start of that
            period. If 0, each read chooses a random timestamp.
        fallback: the function that replaces ``read-at`` until the first transaction has finished.
    """
    stay_ns = round(stay_s * 1e9)

    def choose(op: Op, memory: _Timestamps, ctx: Context) -> Op:
        if op.f != "read-at":
            return op
        if not memory.start_timestamps:
            return msgspec.structs.replace(op, f=fallback)
        if not stay_ns:
            version = ctx.random.choice(memory.start_timestamps)
        elif memory.version and ctx.time_ns - memory.since_ns < stay_ns:
            version = memory.version
        else:
            version = memory.start_timestamps[-1]
        return msgspec.structs.replace(op, value=[version, op.value])

    def learn(memory: _Timestamps, event: Op) -> _Timestamps:
        if event.f == "read-at":
            if not stay_ns or event.type != "invoke" or event.value[0] == memory.version:
                return memory
            return _Timestamps(memory.start_timestamps, event.value[0], event.time_ns)
        start_ts = (event.ext or {}).get("start_ts")
        if event.type != "ok" or not start_ts:
            return memory
        start_timestamps = (*memory.start_timestamps[-_TIMESTAMPS_MAX + 1 :], start_ts)
        return msgspec.structs.replace(memory, start_timestamps=start_timestamps)

    return AdaptiveGenerator(
        generator=generator, alter=choose, learn=learn, memory=_Timestamps()
    )


def versioned(spec: TestSpec) -> Workload:
    """Reads at a past timestamp must see the data as it was then (requires transaction timestamps).

    Clients write single keys, and read them at the timestamps of earlier transactions. The value of
    a key at a given timestamp must never change. A read of a garbage-collected version must be
    rejected.
    """
    require_timestamps("versioned", spec)
    options = _options(spec)

    async def act(session: Transactions, op: Op, foot: Footprint) -> Any:
        key = f"versioned-{op.key:08d}"

        async def write(txn: Txn) -> Any:
            await txn.put(key, op.value)
            return op.value

        async def get(txn: Txn) -> Any:
            return await txn.get(key)

        if op.f == "read-at":
            version = int(op.value[0])
            txn_opts = TxnOptions(version=version, read_from=options.read_from)
            return [version, await session.transact(get, txn_opts, foot)]
        if op.f not in ("write", "read"):
            raise HarnessError(
                f"unknown versioned operation {op.f!r}: expected write, read or read-at"
            )
        body = write if op.f == "write" else get
        return await session.transact(body, txn_options(options, op), foot)

    def draw(stream: Stream, keys: tuple[int, ...], unique: int) -> tuple[str, Any, Any, int]:
        if stream.random() < options.read_share:
            f = stream.choice(("read", "read-at", "read-at"))
            return f, stream.choice(keys), None, unique
        return "write", stream.choice(keys), unique, unique + 1

    workload = transactional(
        "versioned",
        act,
        spec=spec,
        generator=at_older_versions(sliding_txns(draw, options), options.stay_s),
        final_generator=final_by_key("read", len(spec.nodes)),
        functions=("write", "read", "read-at"),
        client_state=ClientState.STATEFUL,
        checkers={"versioned": VersionedChecker(), **_age_checkers(options, bound_s=None)},
        answers={"collected"},
        stale=True,
    )
    return with_witness_keys(workload, spec, write_and_read("write", 1, 1))


WORKLOADS = {"snapshot-reads": snapshot_reads, "versioned": versioned}
