"""``snapshot-reads`` and ``versioned``: reads of several keys in one snapshot, and of old versions.

``snapshot-reads`` writes all keys of a group together, with one value, and reads them twice in one
transaction, by gets and by a scan: all values must be equal.

``versioned`` writes single keys, and reads them at the timestamps of earlier transactions: the value of
a key at a timestamp never changes.  If such an old version was collected, the read must be refused
(``collected``, an answer), and never be silently wrong.

With ``read-from=stale`` both are served by any replica that is ready, from its own state:
``snapshot-reads`` at the newest version for which the closest replica is complete, ``versioned`` at its
older versions.  The age of what they read is measured, and ``staleness-bound`` limits it for
``snapshot-reads``; the test itself chooses the versions of ``versioned``, so they have no bound.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

import msgspec

from splitbrain.checkers.durability.data_types import Register
from splitbrain.checkers.durability.ledger import Access
from splitbrain.checkers.snapshots import SnapshotChecker, VersionedChecker
from splitbrain.checkers.transactions.evidence import Footprint
from splitbrain.checkers.verdict import Checker
from splitbrain.checkers.version_age import VersionAgeChecker
from splitbrain.contracts.generator import Context, Generator
from splitbrain.contracts.option import MOST, Option
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.workload import Transactions, Txn, TxnOptions, Workload
from splitbrain.env.random import Stream
from splitbrain.errors import HarnessError
from splitbrain.history.op import Op
from splitbrain.workloads import txn_client
from splitbrain.workloads.adaptive_generator import AdaptiveGenerator
from splitbrain.workloads.durability import with_durability
from splitbrain.workloads.keys import READ_SHARE, STALENESS_BOUND
from splitbrain.workloads.long_fork import GROUP_SIZE
from splitbrain.workloads.txn_client import (
    needs_durability_check,
    options_of,
    orders_writes,
    promises,
    require_timestamps,
    settings,
    transactional,
)
from splitbrain.workloads.txn_keys import final_by_key, sliding_txns, txn_window

OPTIONS = {
    **txn_client.OPTIONS,
    **txn_window(3, life=100),
    "group-size": GROUP_SIZE,
    "read-share": READ_SHARE.by_default(0.5),
    "staleness-bound": STALENESS_BOUND,
    "stay-s": Option(
        words="versioned: seconds for which all reads use one older version; 0: each chooses its own",
        default=0.0,
        between=(0, MOST),
    ),
}

_NEVER_RETIRED: Final = 1_000_000
_TIMESTAMPS_MAX: Final = 1000
"""How many timestamps of ended transactions are kept for later reads."""


def snapshot_reads(spec: TestSpec) -> Workload:
    """Txn: keys that are written together must be read together, twice in one snapshot."""
    option = _options(spec)
    size, reads = option["group-size"], option["read-share"]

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
            raise HarnessError(f"snapshot-reads has no operation {op.f!r}")
        body = write if op.f == "write" else read_twice
        options = options_of(option, op)
        if op.f == "read" and _reads_stale(option):
            version = await session.safe_timestamp(names)
            options = TxnOptions(version=version, read_from="stale")
        return await session.transact(body, options, foot)

    def draw(stream: Stream, keys: tuple[int, ...], unique: int) -> tuple[str, Any, Any, int]:
        if stream.random() < reads:
            return "read", stream.choice(keys), None, unique
        return "write", stream.choice(keys), unique, unique + 1

    workload = transactional(
        "snapshot-reads",
        act,
        spec=spec,
        generator=sliding_txns(draw, option),
        final_generator=final_by_key("read", len(spec.nodes)),
        functions=("write", "read"),
        checkers={
            "snapshots": SnapshotChecker(lawful=not promises(option, "read-atomic")),
            **_age_checkers(option, bound_s=option["staleness-bound"]),
        },
        stale=True,
    )
    if _reads_stale(option) or not needs_durability_check(option):
        return workload

    def accesses(op: Op) -> list[Access]:
        if op.f == "read" and op.value:
            return [("r", (op.key, member), value) for member, value in enumerate(op.value[0])]
        members = range(size) if op.f == "write" else ()
        return [("w", (op.key, member), op.value) for member in members]

    data_type = Register(ordered=orders_writes(option))
    return with_durability(
        workload, spec, data_type, accesses, "group {0[0]}: key {0[1]}".format
    )


def _options(spec: TestSpec) -> Mapping[str, Any]:
    """The test's options, with defaults.

    A lock that was left on a retired key holds the safe timestamp back until it is collected.  So with
    stale reads keys are not retired.
    """
    option = settings(OPTIONS, spec)
    if _reads_stale(option) and "key-life" not in spec.options:
        option["key-life"] = _NEVER_RETIRED
    return option


def _reads_stale(option: Mapping[str, Any]) -> bool:
    return bool(option["read-from"] == "stale")


def _age_checkers(option: Mapping[str, Any], *, bound_s: float | None) -> dict[str, Checker]:
    return {"version-age": VersionAgeChecker(bound_s=bound_s)} if _reads_stale(option) else {}


class _Timestamps(msgspec.Struct, frozen=True):
    """Timestamps of ended transactions; the version that is read now, and since when."""

    start_timestamps: tuple[int, ...] = ()
    version: int = 0
    since_ns: int = 0


def at_older_versions(
    generator: Generator, stay_s: float = 0.0, *, fallback: str = "read"
) -> Generator:
    """Gives each ``read-at`` the timestamp of an ended transaction.

    Args:
        generator: draws the operations.
        stay_s: how long all reads use one timestamp, the newest one at the first of them; 0: each
            chooses its own.
        fallback: the function that replaces ``read-at`` until a transaction has ended.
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
    """Txn: reads at older timestamps must return the version of that time."""
    require_timestamps("versioned", spec)
    option = _options(spec)

    async def act(session: Transactions, op: Op, foot: Footprint) -> Any:
        key = f"versioned-{op.key:08d}"

        async def write(txn: Txn) -> Any:
            await txn.put(key, op.value)
            return op.value

        async def get(txn: Txn) -> Any:
            return await txn.get(key)

        if op.f == "read-at":
            version = int(op.value[0])
            options = TxnOptions(version=version, read_from=option["read-from"])
            return [version, await session.transact(get, options, foot)]
        if op.f not in ("write", "read"):
            raise HarnessError(f"versioned has no operation {op.f!r}")
        body = write if op.f == "write" else get
        return await session.transact(body, options_of(option, op), foot)

    def draw(stream: Stream, keys: tuple[int, ...], unique: int) -> tuple[str, Any, Any, int]:
        if stream.random() < option["read-share"]:
            f = stream.choice(("read", "read-at", "read-at"))
            return f, stream.choice(keys), None, unique
        return "write", stream.choice(keys), unique, unique + 1

    return transactional(
        "versioned",
        act,
        spec=spec,
        generator=at_older_versions(sliding_txns(draw, option), option["stay-s"]),
        final_generator=final_by_key("read", len(spec.nodes)),
        functions=("write", "read", "read-at"),
        checkers={"versioned": VersionedChecker(), **_age_checkers(option, bound_s=None)},
        answers={"collected"},
        stale=True,
    )


WORKLOADS = {"snapshot-reads": snapshot_reads, "versioned": versioned}
