"""One region's transactional state without a store. Requests are decided and applied immediately.

In addition to the requests of ``tests.cluster.scenes``, its scenes can use these commands:

    write k,delete:l 10 12   prewrite and commit a whole transaction
    max_ts 70                simulate a read at timestamp 70 in another region
    hold REQUEST             decide the request without applying its writes
    collect 41               collect garbage up to this safe point
    once REQUEST             do not repeat the request, because its second reply would differ
    lose k@21                remove this record, as on a replica that has collected it
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from splitbrain.cluster.messages import txn
from splitbrain.cluster.mvcc.codec import (
    decode_key,
    decode_lock,
    decode_record,
    encode_key,
    split_version,
    versioned,
)
from splitbrain.cluster.mvcc.concurrency_manager import ConcurrencyManager
from splitbrain.cluster.mvcc.service import READS, Mvcc
from splitbrain.cluster.mvcc.view import Decision, View
from splitbrain.cluster.storage.columns import Column, Columns, Write
from tests.cluster.scenes import number, parse, show


class Bench:
    """One region. ``ask`` serves any request, and the other methods are shorthands."""

    def __init__(self) -> None:
        self.mvcc, self.state, self.memory = Mvcc(), Columns(), ConcurrencyManager()

    def decide(self, request: Any) -> Decision:
        keys = self.mvcc.keys_of(request, self.state)
        return self.mvcc.decide(request, self.state, self.memory, keys)

    def ask(self, request: Any) -> Any:
        if isinstance(request, READS):
            return self.mvcc.read(request, self.state, self.memory)
        return self.apply(request).reply

    def apply(self, request: Any, *, once: bool = False) -> Decision:
        """Decide and apply a request, and check that it is idempotent."""
        decision = self.decide(request)
        self.state.apply(decision.writes)
        # CheckTxnStatus reports the action that it took, which differs the second time.
        if not once and not isinstance(request, txn.CheckTxnStatus):
            max_ts = self.memory.max_ts
            second_decision = self.decide(request)
            self.memory.max_ts = max_ts
            assert second_decision.reply == decision.reply, request
            assert second_decision.writes in ((), decision.writes), request
        return decision

    def prewrite(
        self,
        start_ts: int,
        key: bytes,
        value: bytes = b"v",
        kind: txn.MutationKind = txn.MutationKind.PUT,
    ) -> Any:
        return self.ask(txn.Prewrite((txn.Mutation(kind, key, value),), key, start_ts))

    def commit(self, start_ts: int, commit_ts: int, key: bytes) -> Any:
        return self.ask(txn.Commit((key,), start_ts, commit_ts))

    def collect(self, safe_point: int, keys_max: int = 1024) -> Iterator[Write]:
        start: bytes | None = b""
        while start is not None:
            step = self.mvcc.collect(self.state, safe_point, start=start, keys_max=keys_max)
            self.state.apply(step.writes)
            yield from step.writes
            start = step.resume


# -- scenes --------------------------------------------------------------------------------------


def run(bench: Bench, line: str) -> list[str]:
    """Execute one line, and return its effects."""
    verb, rest = line.split(maxsplit=1)
    if verb == "max_ts":
        bench.memory.raise_max_ts(number(rest))
    elif verb == "collect":
        return [show_write(write) for write in bench.collect(number(rest))]
    elif verb == "lose":
        key, commit_ts = rest.split("@")
        record = versioned(encode_key(key.encode()), number(commit_ts))
        bench.state.apply([(Column.WRITE, record, None)])
    elif verb == "hold":
        bench.memory.hold(bench.decide(parse(rest)).memory_locks)
    elif verb == "write":
        mutations, start_ts, commit_ts = rest.split()
        prewrite = parse(f"Prewrite {mutations} {start_ts}")
        keys = tuple(mutation.key for mutation in prewrite.mutations)
        assert not bench.ask(prewrite).errors
        assert bench.ask(txn.Commit(keys, number(start_ts), number(commit_ts))).error is None
    else:
        once = verb == "once"
        return effects(bench, parse(rest if once else line), once=once)
    return []


def effects(bench: Bench, request: Any, *, once: bool) -> list[str]:
    """Return the reply, the writes, and the changes to the concurrency manager."""
    max_ts = bench.memory.max_ts
    if isinstance(request, READS):
        lines = [show(bench.ask(request))]
    else:
        decision = bench.apply(request, once=once)
        lines = [show(decision.reply), *map(show_write, decision.writes)]
        for key, lock in decision.memory_locks:
            is_stored = View(bench.state).lock(key) == lock
            lines.append(
                f"in memory {decode_key(key).decode()}{'' if is_stored else f': {show(lock)}'}"
            )
        if decision.wait is not None:
            lines.append(f"wait {show(decision.wait)}")
    if bench.memory.max_ts != max_ts:
        lines.append(f"max_ts={show(bench.memory.max_ts)}")
    return lines


def show_write(write: Write) -> str:
    column, stored, value = write
    if column is Column.LOCK:
        key = decode_key(stored).decode()
        return f"unlock {key}" if value is None else f"lock {key}: {show(decode_lock(value))}"
    key_, timestamp = split_version(stored)
    version_text = f"{decode_key(key_).decode()}@{show(timestamp)}"
    name = "write" if column is Column.WRITE else "value"
    if value is None:
        return f"remove {name} {version_text}"
    return f"{name} {version_text}: {show(decode_record(value) if column is Column.WRITE else value)}"
