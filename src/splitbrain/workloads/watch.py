"""The ``watch`` workload, in which some workers write keys while the others watch them.

``checkers.watch.feed`` describes the operations, and ``contracts.watch`` the sessions.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import Any, Final, Literal

import msgspec

from splitbrain.checkers.watch.checker import WatchChecker
from splitbrain.contracts.generator import PENDING, Context, Emit, Offer
from splitbrain.contracts.option import NUMBER_MAX, option
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.workload import ClientState, Workload
from splitbrain.errors import RequestError
from splitbrain.harness.generator.threads import each_thread, reserve
from splitbrain.history.op import Op
from splitbrain.workloads.durability import DurabilityOptions
from splitbrain.workloads.keys import KeyCount
from splitbrain.workloads.watch_client import NO_EVENTS, NO_WRITE_MANY, WatchClient
from splitbrain.workloads.witness_keys import with_witness_keys, write_and_read


class WatchOptions(KeyCount, owner="watch"):
    watchers: int | None = option(
        None,
        "Number of workers that watch. The other workers write. By default, half of them watch.",
        between=(1, NUMBER_MAX),
    )
    reconnect_share: float = option(
        0.2,
        "Fraction of a watcher's operations that close its watch, and then resume it or open "
        "another one. Every second watcher reconnects 20 times less often.",
        between=(0.0, 1.0),
    )


OPTIONS = WatchOptions.declarations()

_WRITES_PER_KEY: Final = 6
_DELETE_SHARE: Final = 0.4
_MANY_SHARE: Final = 0.3
_STEADY_FACTOR: Final = 20
_STARTS: Final = ("now", "now", 0, 0, 1, 2, 5, 20, 100, 500)
"""Where a new watch begins: now, or this many known revisions before the next one."""


class _Key(msgspec.Struct, frozen=True):
    key: int
    writes_left: int = _WRITES_PER_KEY
    state: Literal["new", "stored", "deleted"] = "new"


class Writes(msgspec.Struct, frozen=True):
    """Generates writes on a sliding window of keys, such that every write changes its keys.

    Values are unique. A key is deleted at most once, after a write to it was acknowledged, and it
    may then be written again. Only ``put`` creates keys, so an existing cluster can be cleaned up.

    Attributes:
        has_many: false once the client has turned out to have no ``write_many`` method.
    """

    window: tuple[_Key, ...]
    next_key: int
    unique: int = 1
    has_many: bool = True

    def op(self, test: Mapping[str, Any], ctx: Context) -> Offer:
        process, random = ctx.some_free_process(), ctx.random
        if process is None:
            return PENDING
        existing = [entry for entry in self.window if entry.state != "new"]
        if self.has_many and len(existing) > 1 and random.random() < _MANY_SHARE:
            chosen = random.sample(existing, random.randint(2, min(3, len(existing))))
        else:
            chosen = [random.choice(self.window)]
        window, next_key, changes = list(self.window), self.next_key, []
        for entry in chosen:
            deletes = entry.state == "stored" and random.random() < _DELETE_SHARE
            changes.append([entry.key, None if deletes else self.unique])
            successor = _Key(
                entry.key, entry.writes_left - 1, "deleted" if deletes else entry.state
            )
            if not successor.writes_left:
                successor, next_key = _Key(next_key), next_key + 1
            window[window.index(entry)] = successor
        invoke = partial(Op, time_ns=ctx.time_ns, process=process, type="invoke")
        (key, value), *others = changes
        if others:
            op = invoke(f="write-many", value=changes)
        else:
            op = invoke(f="delete" if value is None else "write", key=key, value=value)
        return Emit(op, Writes(tuple(window), next_key, self.unique + 1, self.has_many))

    def update(self, test: Mapping[str, Any], ctx: Context, event: Op) -> Writes:
        if (event.error or "").startswith(NO_WRITE_MANY):
            return msgspec.structs.replace(self, has_many=False)
        if event.type != "ok" or event.f != "write":
            return self
        window = tuple(
            _Key(entry.key, entry.writes_left, "stored")
            if (entry.key, entry.state) == (event.key, "new")
            else entry
            for entry in self.window
        )
        return msgspec.structs.replace(self, window=window)


class Watching(msgspec.Struct, frozen=True):
    """Generates polls and reconnections. Worker 0 never moves its watch, so it misses no write."""

    reconnect_share: float

    def op(self, test: Mapping[str, Any], ctx: Context) -> Offer:
        process, random = ctx.some_free_process(), ctx.random
        if process is None:
            return PENDING
        thread = ctx.thread(process)
        f, value = "poll", None
        if random.random() * (_STEADY_FACTOR if thread % 2 else 1) < self.reconnect_share:
            moves = thread > 0 and random.random() < 0.7
            f, value = ("watch", random.choice(_STARTS)) if moves else ("resume", None)
        return Emit(
            Op(time_ns=ctx.time_ns, process=process, type="invoke", f=f, value=value), self
        )

    def update(self, test: Mapping[str, Any], ctx: Context, event: Op) -> Watching:
        return self


class CatchUp(msgspec.Struct, frozen=True):
    """Generates one worker's final operation, if the worker's number is below ``watchers``.

    It ends at once for a writer, for which the recovery after ``--operations`` would otherwise wait.
    """

    watchers: int

    def op(self, test: Mapping[str, Any], ctx: Context) -> Offer:
        process = ctx.some_free_process()
        if process is None:
            return PENDING if self.watchers else None
        if ctx.thread(process) >= self.watchers:
            return None
        op = Op(time_ns=ctx.time_ns, process=process, type="invoke", f="catch-up")
        return Emit(op, CatchUp(0))

    def update(self, test: Mapping[str, Any], ctx: Context, event: Op) -> CatchUp:
        return self


def watch(spec: TestSpec) -> Workload:
    """Watches must deliver every change once and in order (requires a change feed).

    Some workers write and delete keys. The others watch those keys, disconnect and resume, and open
    new watches at earlier revisions. A watch must not skip an event unless it reports a compaction,
    and its progress notifications must be true.
    """
    options, catch_up_s = WatchOptions.of(spec), DurabilityOptions.of(spec).catch_up_seconds
    watchers = options.watchers or max(1, spec.concurrency // 2)
    if watchers >= spec.concurrency:
        raise RequestError(
            f"--concurrency {spec.concurrency} leaves no worker to write, because {watchers} "
            f"must watch. Raise --concurrency to {watchers + 1} or more",
            setting="concurrency",
        )
    # The level is not meant for watches unless the system supports them.
    checker = WatchChecker((spec.vocabulary == "watch" and spec.level) or "ordered")
    writes = Writes(tuple(map(_Key, range(options.keys))), options.keys)
    functions: tuple[str, ...] = ("write", "delete", "poll")
    if options.reconnect_share > 0:
        functions += ("resume",)
    workload = Workload(
        name="watch",
        vocabulary="watch",
        generator=reserve(watchers, Watching(options.reconnect_share), writes),
        final_generator=each_thread(CatchUp(watchers)),
        client=partial(
            WatchClient,
            atomic=checker.guarantee == "atomic",
            catch_up_s=catch_up_s,
            awaits_resumption=not spec.is_simulated,  # simulated seeds keep their histories
        ),
        checkers={"watch": checker},
        functions=functions,
        client_state=ClientState.STATEFUL,
        methods=("put", "delete", "watch"),
        answers=frozenset({"compacted", "write-conflict", NO_EVENTS, NO_WRITE_MANY}),
        wait_s=catch_up_s,
    )
    witness = write_and_read("write-witness", 1, 1, read="read-witness")
    return with_witness_keys(workload, spec, witness, may_lag=True)


WORKLOADS = {"watch": watch}
