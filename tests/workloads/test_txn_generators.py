"""The sliding window of keys, and the final phase of transactional workloads."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import Any

import msgspec

from splitbrain.env.random import Stream
from splitbrain.harness.generator import clients, limit, simulate
from splitbrain.history.op import Op
from splitbrain.workloads.lock import release_held_locks
from splitbrain.workloads.snapshots import at_older_versions
from splitbrain.workloads.txn_keys import FinalTxns, SlidingTxns, final_by_key


def draw_operation(
    stream: Stream, keys: tuple[int, ...], unique: int
) -> tuple[str, Any, Any, int]:
    return "acquire", stream.choice(keys), unique, unique + 1


def final_ops(
    ends: Callable[[Op], str], *, nodes: int = 3, used: int = 7, **more: Any
) -> list[Op]:
    def completion(op: Op, draws: Stream) -> tuple[int, Op]:
        kind = ends(op)
        error = "no-dump" if op.f == "dump" and kind == "fail" else None
        return 1000, msgspec.structs.replace(op, type=kind, error=error)

    fields = {"used": frozenset(range(used)), **more}
    generator = msgspec.structs.replace(final_by_key("read", nodes), **fields)
    return simulate(clients(generator), completion=completion, concurrency=4, seed=1)


def test_keys_are_used_evenly_and_then_retired() -> None:
    generator = SlidingTxns(draw=draw_operation, width=3, life=10)
    ops = [op for op in simulate(clients(limit(600, generator)), seed=1) if op.type == "invoke"]
    assert len({op.value for op in ops}) == 600
    used = Counter(op.key for op in ops)
    assert set(used) == set(range(max(used) + 1))
    assert max(used) in (61, 62)
    assert max(used.values()) < 30
    assert [op.key for op in ops[:10] if op.key > 2] == []


def test_all_keys_are_read_and_then_every_node_is_dumped_by_its_own_worker() -> None:
    ops = final_ops(lambda op: "ok")
    done = [op for op in ops if op.type == "ok"]
    assert sorted(op.key for op in done if op.f == "read") == list(range(7))
    assert {op.process for op in done if op.f == "dump"} == {0, 1, 2}
    assert [op.f for op in done] == ["read"] * 7 + ["dump"] * 3


def test_all_nodes_are_dumped_with_fewer_workers_than_nodes() -> None:
    names = ["n1", "n2", "n3", "n4", "n5"]
    attempts: Counter[str | None] = Counter()

    def second_time(op: Op, draws: Stream) -> tuple[int, Op]:
        attempts[op.node] += 1
        return 1000, msgspec.structs.replace(op, type="ok" if attempts[op.node] > 1 else "info")

    ops = simulate(
        clients(final_by_key("read", 5)),
        completion=second_time,
        concurrency=2,
        test={"nodes": names},
    )
    dumped = [op.node for op in ops if op.type == "ok"]
    assert sorted(node or "" for node in dumped) == [
        "",
        "",
        "n3",
        "n4",
        "n5",
    ]  # "" stands for the worker's own node


def test_failed_final_operations_are_retried_up_to_a_limit() -> None:
    attempts: Counter[tuple[str, Any]] = Counter()

    def second_time(op: Op) -> str:
        attempts[op.f, op.key] += 1
        return "ok" if attempts[op.f, op.key] > 1 and op.f == "read" else "info"

    done = [op for op in final_ops(second_time, retries=30) if op.type == "ok"]
    assert sorted(op.key for op in done) == list(range(7))
    failed_ops = [op for op in final_ops(lambda op: "info", retries=30) if op.type == "info"]
    assert len(failed_ops) == 7 + 30 + 3
    no_dump = final_ops(lambda op: "fail" if op.f == "dump" else "ok")
    assert sum(op.f == "dump" and op.type == "invoke" for op in no_dump) == 3


def test_final_reads_collect_their_keys_and_read_them_in_chunks() -> None:
    generator: Any = FinalTxns(
        read=lambda keys: ("txn", None, [["r", key, None] for key in keys]),
        keys_of=lambda op: [key for _, key, _ in op.value],
        nodes=0,
    )
    for keys in ((3, 1), (1, 4, 5, 9)):
        value = [["w", key, 1] for key in keys]
        generator = generator.update(
            {}, None, Op(process=0, type="invoke", f="txn", value=value)
        )
    ops = [op for op in simulate(clients(generator), seed=1) if op.type == "invoke"]
    assert [[key for _, key, _ in op.value] for op in ops] == [[1, 3, 4, 5], [9]]


def test_final_reads_cover_many_keys_once_each() -> None:
    generator: Any = final_by_key("read", 0)
    for key in (*range(700), *range(0, 700, 3)):
        generator = generator.update({}, None, Op(process=0, type="invoke", f="add", key=key))
    ops = simulate(clients(generator), seed=1)
    assert [op.key for op in ops if op.type == "invoke"] == list(range(700))


def test_a_holder_releases_its_lock_in_its_next_operation() -> None:
    generator = release_held_locks(SlidingTxns(draw=draw_operation, width=2))
    history = simulate(clients(limit(200, generator)), concurrency=3, seed=2, max_ops=500)
    locks: dict[int, tuple[Any, Any]] = {}
    for op in history:
        if op.type == "invoke":
            assert (op.f == "release") == (op.process in locks)
            if op.f == "release":
                assert (op.key, op.value) == locks[op.process]
        elif op.f == "acquire":
            locks[op.process] = (op.key, op.value)
        else:
            del locks[op.process]


def read_and_write(stay_s: float = 0.0) -> list[Op]:
    """Simulate writes and reads. Each start timestamp is the invocation time plus one."""

    def kinds(stream: Stream, keys: tuple[int, ...], unique: int) -> tuple[str, Any, Any, int]:
        return stream.choice(("write", "read-at")), keys[0], None, unique

    def completion(op: Op, draws: Stream) -> tuple[int, Op]:
        ext = {"start_ts": op.time_ns + 1} if op.f == "write" else None
        return 10, msgspec.structs.replace(op, type="ok", ext=ext)

    generator = at_older_versions(SlidingTxns(draw=kinds, width=1), stay_s)
    return list(simulate(clients(limit(100, generator)), completion=completion, seed=1))


def test_older_versions_are_timestamps_of_finished_transactions() -> None:
    committed: set[int] = set()
    reads = 0
    for op in read_and_write():
        if op.type == "ok" and op.f == "write":
            committed.add(op.ext["start_ts"])  # type: ignore[index]
        if op.type == "invoke" and op.f == "read-at":
            reads += 1
            assert op.value[0] in committed
    assert reads > 30


def test_reads_keep_the_same_version_for_the_stay_period() -> None:
    newest = version = since_ns = reports = 0
    for op in read_and_write(stay_s=100e-9):
        if op.type == "ok" and op.f == "write":
            newest = op.ext["start_ts"]  # type: ignore[index]
        if op.type == "invoke" and op.f == "read-at":
            if not version or op.time_ns - since_ns >= 100:
                version, since_ns, reports = newest, op.time_ns, reports + 1
            assert op.value[0] == version
    assert reports >= 3
