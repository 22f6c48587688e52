"""Group commit: membership, expulsion, and coordinator crashes at each step."""

from __future__ import annotations

import asyncio
from typing import Any, get_args

import msgspec
import pytest

from splitbrain.cluster.client.options import TxnOptions
from splitbrain.cluster.client.txn import Transaction, TxnClient
from splitbrain.cluster.client.txn_state import Dropped, Step
from splitbrain.errors import Definite, Undetermined

from .simulated import Cluster, on_cluster

GROUP = TxnOptions(commit_path="group", lock_ttl_ms=60, on_conflict="fail")
MEMBERS = 6
MEMBER_STEPS = ("after-begin", "before-lock", "after-lock", "before-rollback")
"""The steps that members reach individually rather than as a group."""


class Scene:
    """Four healthy regions, and clients that share one coordinator."""

    def __init__(self, cluster: Cluster, options: dict[str, Any]) -> None:
        self.cluster = cluster
        self.options = {"op_timeout_s": 2.0, **options}
        self.first_client = self.client()

    def client(self, *, coordinator: Any = None) -> TxnClient:
        return self.cluster.client(coordinator=coordinator, **self.options)

    async def begin(self, *keys: bytes, hook: Any = None) -> Transaction:
        """Begin a member on a separate client, and write its start_ts to ``keys``."""
        client = self.client(coordinator=self.first_client.coordinator)
        txn = await client.begin(GROUP, hook=hook)
        for key in keys:
            await txn.put(key, b"%d" % txn.facts.start_ts)
        return txn

    async def outcomes(self, *members: Transaction) -> list[str]:
        """Commit the members concurrently and return their outcomes."""
        results = await asyncio.gather(
            *(member.commit() for member in members), return_exceptions=True
        )
        return [
            f"{type(result).__name__}/{result.code}"
            if isinstance(result, Definite | Undetermined)
            else "ok"
            for result in results
        ]

    async def committed_keys(self, *members: Transaction) -> list[int]:
        """Return how many of each member's keys are committed once all locks are resolved."""
        reader, values = self.client(), dict[bytes, bytes | None]()
        for key in sorted({key for txn in members for key in txn._state.mutations}):
            values[key] = await (await reader.begin()).get(key)  # a new reader for each key
        await reader.regions.background.wait_idle()
        assert not await self.cluster.locks()
        return [
            sum(
                values.get(key) == mutation.value
                for key, mutation in txn._state.mutations.items()
            )
            for txn in members
        ]


def run_scene(main: Any, **options: Any) -> Any:
    """Run ``main`` with a scene. ``options`` are passed to the clients."""

    async def split_and_run(cluster: Cluster) -> Any:
        await cluster.split(b"b", b"c", b"d")
        return await main(Scene(cluster, options))

    return on_cluster(split_and_run)


def keys_of(number: int) -> tuple[bytes, ...]:
    """Return one key in each region."""
    return tuple(b"%c/%d" % (letter, number) for letter in b"abcd")


def test_members_share_start_timestamp_commit_timestamp_and_primary() -> None:
    async def main(scene: Scene) -> None:
        members = [await scene.begin(*keys_of(n)) for n in range(MEMBERS)]
        assert await scene.outcomes(*members) == ["ok"] * MEMBERS
        facts = [member.facts for member in members]
        assert {each.path for each in facts} == {"group"}
        assert len({(f.group_ts, f.commit_ts, f.primary) for f in facts}) == 1
        assert facts[0].group_ts == min(each.start_ts for each in facts) - 1
        assert await scene.committed_keys(*members) == [4] * MEMBERS
        assert (
            scene.first_client.coordinator.group_count,
            scene.first_client.coordinator.member_count,
        ) == (
            1,
            MEMBERS,
        )

    run_scene(main)


def test_member_with_a_shared_key_waits_for_the_next_group_and_conflicts() -> None:
    async def main(scene: Scene) -> None:
        first, second = await scene.begin(b"a", b"c"), await scene.begin(b"c", b"d")
        blind = await scene.begin(b"b")
        outcomes = await scene.outcomes(first, second, blind)
        assert outcomes == ["ok", "Definite/write-conflict", "ok"]
        assert await scene.committed_keys(first, second, blind) == [2, 0, 1]
        assert scene.first_client.coordinator.group_count == 2

    run_scene(main)


def test_group_starts_when_idle_or_full_or_after_the_wait_limit() -> None:
    async def main(scene: Scene, wait_s: float) -> tuple[int, int, float]:
        may_commit = asyncio.Event()

        async def hook(step: str, txn: Any) -> None:
            if step == "before-commit-primary":
                await may_commit.wait()

        holder = asyncio.create_task(scene.outcomes(await scene.begin(b"a/0", hook=hook)))
        await asyncio.sleep(0.05)
        began_s = scene.cluster.pacer.monotonic_ns() / 1e9
        members = [await scene.begin(b"a/%d" % n) for n in range(1, 5)]
        others = asyncio.create_task(scene.outcomes(*members))
        await asyncio.wait([others], timeout=wait_s)
        groups = scene.first_client.coordinator.group_count
        may_commit.set()
        assert await holder == ["ok"]
        assert await others == ["ok"] * 4
        took_s = scene.cluster.pacer.monotonic_ns() / 1e9 - began_s
        return groups, scene.first_client.coordinator.group_count, took_s

    assert run_scene(lambda scene: main(scene, 0.5), group_wait_s=5.0)[:2] == (1, 2)
    assert run_scene(lambda scene: main(scene, 3.0), group_wait_s=0.2)[:2] == (2, 2)
    assert run_scene(lambda scene: main(scene, 3.0), group_wait_s=5.0, group_members_max=4)[
        :2
    ] == (2, 2)
    assert run_scene(lambda scene: main(scene, 3.0), group_wait_s=5.0, group_members_max=2)[
        :2
    ] == (3, 3)


def test_pessimistic_and_large_transactions_commit_separately() -> None:
    async def main(scene: Scene) -> None:
        large = await scene.begin(*(b"a/%03d" % n for n in range(65)))
        client = scene.client(coordinator=scene.first_client.coordinator)
        locking = await client.begin(TxnOptions(commit_path="group", pessimistic=True))
        await locking.put(b"b", b"1")
        assert await scene.outcomes(large, locking) == ["ok", "ok"]
        assert {member.facts.path for member in (large, locking)} == {"parallel"}
        assert scene.first_client.coordinator.group_count == 0

    run_scene(main)


async def _with_expelled(scene: Scene, hook: Any) -> tuple[list[Transaction], Transaction]:
    """Create members, including three that the group must expel.

    One has a write conflict, one conflicts only with the group's start_ts, and one is blocked by a
    lock.
    """
    members = [await scene.begin(*keys_of(n), hook=hook) for n in range(MEMBERS - 2)]
    overtaken = await scene.begin(b"b/hot", b"d/cold")
    writer = await scene.client().begin()
    await writer.put(b"b/hot", b"new")
    await writer.put(b"c/seen", b"new")
    await writer.commit()
    overlapping = await scene.begin(b"c/seen", b"a/late")

    async def drop_client(step: str, txn: Any) -> None:
        if step == "before-commit-primary":
            raise Dropped

    abandoned = await scene.client().begin(
        TxnOptions(lock_ttl_ms=300, heartbeat_s=1e6), hook=drop_client
    )
    await abandoned.put(b"d/locked", b"gone")
    with pytest.raises(Undetermined):
        await abandoned.commit()
    blocked = await scene.begin(b"d/locked", b"a/free")
    return [*members, overtaken, overlapping, blocked], abandoned


def test_conflicting_members_are_expelled_and_the_rest_commit() -> None:
    async def main(scene: Scene) -> None:
        members, abandoned = await _with_expelled(scene, None)
        outcomes = await scene.outcomes(*members)
        assert outcomes == ["ok"] * 4 + ["Definite/write-conflict", "ok", "ok"]
        assert [member.facts.path for member in members[4:]] == [
            "group",
            "parallel",
            "parallel",
        ]
        assert all(member.facts.group_ts == 0 for member in members[5:])
        assert await scene.committed_keys(*members, abandoned) == [4, 4, 4, 4, 0, 2, 2, 0]

    run_scene(main)


def test_aborting_a_group_does_not_affect_members_that_were_already_expelled() -> None:
    """Expelled members are already committing separately."""

    async def main(scene: Scene) -> None:
        async def slow(step: str, txn: Any) -> None:
            if step == "before-commit-primary":
                await asyncio.sleep(0.6 if txn.group_ts else 0.9)

        holder = await scene.client().begin(TxnOptions(pessimistic=True))
        await holder.lock([b"d/held"])
        client = scene.client(coordinator=scene.first_client.coordinator)
        short_lived = await client.begin(msgspec.structs.replace(GROUP, limit_s=0.5), hook=slow)
        await short_lived.put(b"a", b"1")
        options = msgspec.structs.replace(GROUP, lock_ttl_ms=3000)
        expelled = await client.begin(options, hook=slow)
        await expelled.put(b"d/held", b"1")
        commits = asyncio.create_task(scene.outcomes(short_lived, expelled))
        await asyncio.sleep(0.05)
        await holder.rollback()
        assert await commits == ["Definite/txn-timeout", "ok"]
        assert expelled.facts.primary == b"d/held"
        assert await scene.committed_keys(short_lived, expelled) == [0, 1]

    run_scene(main, op_timeout_s=4.0)


DURABLE = ("after-commit-primary", "before-commit-secondaries", "after-commit-secondaries")


@pytest.mark.parametrize("step", [one for one in get_args(Step) if one not in MEMBER_STEPS])
@pytest.mark.parametrize("pause_s", [0.0, 0.7], ids=["dies", "sleeps"])
def test_members_stay_atomic_if_the_coordinator_crashes_or_pauses(
    step: str, pause_s: float
) -> None:
    """Each member commits completely or not at all, and its reported outcome is correct."""

    async def main(scene: Scene) -> None:
        reached: list[str] = []

        async def hook(name: str, txn: Any) -> None:
            if name == step and not reached:
                reached.append(name)
                if not pause_s:
                    raise Dropped
                await asyncio.sleep(pause_s)

        members, _ = await _with_expelled(scene, hook)
        commits = asyncio.create_task(scene.outcomes(*members))
        if pause_s:  # a reader encounters the group's expired locks
            await asyncio.sleep(pause_s / 2)
            await (await scene.client().begin()).scan()
        outcomes = await commits
        await scene.first_client.regions.background.wait_idle()
        await asyncio.sleep(1.0)
        committed_keys = await scene.committed_keys(*members)
        assert reached == [step]
        for txn, outcome, key_count in zip(members, outcomes, committed_keys, strict=True):
            assert key_count in (0, len(txn._state.mutations)), (txn.facts, outcome, key_count)
            assert key_count or not outcome.startswith("ok"), (txn.facts, outcome)
            assert not key_count or not outcome.startswith("Definite"), (txn.facts, outcome)
        if not pause_s:
            acknowledged = step in DURABLE[1:]
            assert outcomes[:4] == ["ok" if acknowledged else "Undetermined/client-dropped"] * 4
            assert committed_keys[:4] == ([4] * 4 if step in DURABLE else [0] * 4)

    run_scene(main)


def test_canceling_a_member_does_not_affect_the_others() -> None:
    async def main(scene: Scene) -> None:
        members = [await scene.begin(*keys_of(n)) for n in range(3)]
        tasks = [asyncio.create_task(member.commit()) for member in members]
        await asyncio.sleep(0.002)
        tasks[0].cancel()
        results = await asyncio.gather(*tasks, return_exceptions=True)
        assert isinstance(results[0], asyncio.CancelledError)
        assert not any(isinstance(result, BaseException) for result in results[1:])
        await members[0].rollback()
        assert await scene.committed_keys(*members) == [4, 4, 4]

    run_scene(main)


@pytest.mark.parametrize("loop_iterations", [*range(6), 50])
def test_closing_the_coordinator_unblocks_all_members(loop_iterations: int) -> None:
    """Close before the group starts, as it starts and while it runs."""

    async def main(scene: Scene) -> None:
        members = [await scene.begin(*keys_of(n)) for n in range(3)]
        commits = [asyncio.create_task(member.commit()) for member in members]
        for _ in range(loop_iterations):
            await asyncio.sleep(0)
        await scene.first_client.regions.close()
        done, _ = await asyncio.wait(commits, timeout=10)
        assert len(done) == 3
        errors = {repr(member.exception()) for member in done}
        assert errors <= {"None", "Undetermined('client-dropped')"}
        assert loop_iterations < 3 or "None" not in errors

    run_scene(main)


def test_member_times_out_instead_of_waiting_behind_every_group() -> None:
    """All members write the same key, and no store responds."""

    async def main(scene: Scene) -> None:
        members = [await scene.begin(b"a") for _ in range(MEMBERS)]
        for node in scene.cluster.testbed.nodes.values():
            await node.kill()
        commits = [asyncio.create_task(member.commit()) for member in members]
        done, _ = await asyncio.wait(commits, timeout=2.5 * scene.options["op_timeout_s"])
        assert len(done) == MEMBERS
        assert {getattr(commit.exception(), "code", None) for commit in done} >= {"txn-timeout"}

    run_scene(main)
