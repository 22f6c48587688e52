"""Tests of sessions against a real etcd: transaction conflicts, and the outcome of failed writes."""

from __future__ import annotations

import asyncio
import contextlib
from unittest import mock

import msgspec
import pytest

from splitbrain import Evidence
from splitbrain.checkers.transactions.evidence import Footprint
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.workload import TxnOptions
from splitbrain.errors import Definite, HostError, Undecodable, Undetermined
from splitbrain.systems.cluster import DeployedCluster
from splitbrain.systems.etcd import EtcdSystem
from splitbrain.systems.etcd import etcd_pb2 as pb
from splitbrain.systems.etcd.member import Access, Member
from splitbrain.systems.etcd.session import KvSession, LockSession, TxnSession
from splitbrain.systems.etcd.status import status_of
from splitbrain.systems.etcd.whole import WholeTxnSession
from tests.databases.etcd.server import ETCD, MISSING, etcd

pytestmark = [pytest.mark.processes, pytest.mark.skipif(ETCD is None, reason=MISSING)]


@pytest.fixture(scope="module")
def address(tmp_path_factory):
    with etcd(tmp_path_factory.mktemp("etcd")) as address:
        yield address


def connect(address):
    return Member(address, Access(timeout_s=5))


CONFLICTS = {
    "a key in the range was updated": (("put", "b", 9), 0),
    "a key was inserted into the range": (("put", "bb", 9), 0),
    "a key in the range was deleted": (("delete", "b", None), 0),
    "a key was rewritten with the same value": (("put", "b", 2), 0),
    "the last key within the limit was updated": (("put", "b", 9), 2),
}
HARMLESS = {
    "no concurrent write": (None, 0),
    "the key at the exclusive end was updated": (("put", "d", 9), 0),
    "a key before the range was updated": (("put", "Z", 9), 0),
    "a key beyond the limit was updated": (("put", "c", 9), 2),
    "a key was inserted beyond the limit": (("put", "bb", 9), 2),
}


@pytest.mark.parametrize("case", [*CONFLICTS, *HARMLESS])
def test_commit_conflicts_only_with_writes_to_the_scanned_range(case, address):
    concurrent_write, limit = {**CONFLICTS, **HARMLESS}[case]

    async def main():
        member = connect(address)
        # Another client's keys, which sort just before and after the session's prefix.
        other_session = KvSession(member, serializable=False)
        for key in ("run", "run:", "run;a"):
            await other_session.put(key, "not ours")
        session = TxnSession(member, "run:")
        for key, value in {"Z": 0, "a": 1, "b": 2, "c": 3, "d": 4}.items():
            await other_session.put(f"run:{key}", value)
        for key in ("bb", "out"):
            await other_session.delete(f"run:{key}")

        async def body(txn):
            pairs = await txn.scan("a", "d", limit)
            assert pairs == [("a", 1), ("b", 2), ("c", 3)][: limit or None]
            if concurrent_write is not None:
                method, key, value = concurrent_write
                arguments = () if method == "delete" else (value,)
                await getattr(other_session, method)(f"run:{key}", *arguments)
            assert (
                await txn.scan("a", "d", limit) == pairs
            )  # still at the revision of the first read
            await txn.put("out", 1)

        conflict = pytest.raises(Definite, match="write-conflict")
        with conflict if case in CONFLICTS else contextlib.nullcontext():
            await session.transact(body, TxnOptions(), Footprint())
        assert await other_session.get("run:out") == (None if case in CONFLICTS else 1)
        await member.close()

    asyncio.run(main())


def test_transaction_reads_its_own_writes(address):
    async def main():
        member = connect(address)
        session = TxnSession(member, "own:")

        async def fill(txn):
            for key in "abcd":
                await txn.insert(key, key * 2)

        async def body(txn):
            await txn.delete("a")
            await txn.put("bb", "new")
            await txn.put("c", "changed")
            assert await txn.get("a") is None
            assert await txn.scan("", "", 3) == [("b", "bb"), ("bb", "new"), ("c", "changed")]
            assert [key for key, _ in await txn.scan("", "")] == ["b", "bb", "c", "d"]
            with pytest.raises(Definite, match="already-exists"):
                await txn.insert("d", 1)

        await session.transact(fill, TxnOptions(), Footprint())
        await session.transact(body, TxnOptions(), Footprint())
        await member.close()

    asyncio.run(main())


def test_a_transaction_has_the_same_result_in_one_request_and_in_several(address, monkeypatch):
    async def main():
        member = connect(address)
        ask = mock.AsyncMock(wraps=member.ask)
        monkeypatch.setattr(member, "ask", ask)
        session = WholeTxnSession(member, "whole:")
        counts = []
        for value in (1, 2):
            ask.reset_mock()
            steps = [["r", 0, None], ["w", 0, value], ["r", 0, None], ["r", 1, None]]
            results = await session.whole(steps)
            assert [result[2] for result in results] == [value - 1 or None, value, value, None]
            counts.append(ask.call_count)
        assert counts == [1, 3]
        for steps in ([["w", 0, 3], ["w", 0, 4]], [["append", 1, 5], ["append", 1, 6]]):
            assert await session.whole(steps) == steps
        reads = await session.whole([["r", 0, None], ["r", 1, None]])
        assert reads == [["r", 0, 4], ["r", 1, [5, 6]]]
        with pytest.raises(Undecodable):
            await session.whole([["append", 0, 7]])
        await member.close()

    asyncio.run(main())


@pytest.mark.deep
def test_write_that_exceeds_the_quota_may_still_be_applied(tmp_path):
    """This is why "database space exceeded" is not a definite failure.

    Only writes that are in flight when the space runs out are both rejected and applied. A server
    may have no such write, so the test tries several servers.
    """

    async def refused_and_stored(address):
        member = connect(address)
        session = KvSession(member, serializable=False)
        refused = []

        async def write(writer):
            for number in range(300):
                key = f"{writer}-{number}"
                try:
                    await session.put(key, "x" * 20_000)
                except Undetermined:
                    refused.append(key)
                    return

        await asyncio.gather(*(write(writer) for writer in range(64)))
        stored = [key for key in refused if await session.get(key) is not None]
        await member.close()
        return len(refused), stored

    for attempt in range(10):
        data_dir = tmp_path / str(attempt)
        data_dir.mkdir()
        with etcd(data_dir, "--quota-backend-bytes", "200000") as address:
            refused, stored = asyncio.run(refused_and_stored(address))
        assert refused == 64
        if stored:
            break
    assert stored


def test_member_too_old_to_compare_ranges_is_rejected():
    class Old:
        async def ask(self, request, *, leaderless):
            return pb.StatusResponse(version="3.2.32")

    with pytest.raises(
        HostError, match=r"n1 runs etcd 3\.2\.32, but splitbrain requires 3\.3 or later"
    ):
        asyncio.run(status_of(Old(), "n1"))


def test_stale_read_is_explained_by_a_known_bug_of_the_version(address):
    spec = TestSpec(workload="register", nodes=("n1", "n2"), nemesis=("pause",))

    async def main():
        await (connect(address)).close()
        existing = msgspec.structs.replace(spec, options={"endpoints": f"http://{address}"})
        return await DeployedCluster(EtcdSystem(), existing, None).settings()

    settings = asyncio.run(main())
    assert settings["version"].startswith("3.")
    for version, has_bug in (
        ("3.4.41", True),
        ("3.4.42", False),
        ("3.5.1", True),
        ("3.7.0", False),
    ):
        similar = EtcdSystem().similar_bugs(
            spec, "stale-read", {"version": version}, Evidence()
        )
        assert similar.startswith(f"etcd {version} may return stale reads") == has_bug
    with_kills = msgspec.structs.replace(spec, nemesis=("kill",))
    assert "may lose writes" in EtcdSystem().similar_bugs(
        with_kills, "lost-write", {"version": "3.5.1"}, Evidence()
    )
    assert EtcdSystem().explain(spec, "stale-read", settings) == ""


def test_lock_is_held_while_its_lease_is_renewed(address):
    async def main():
        first, second = [
            LockSession(connect(address), timeout_s=2, lease_s=2) for _ in range(2)
        ]
        await first.acquire("x")
        deadline = asyncio.get_running_loop().time() + 3.5
        while asyncio.get_running_loop().time() < deadline:
            with pytest.raises(Definite, match="lock-held"):
                await second.acquire("x")
        await first.close()  # abandons the lock, like a crashed client
        for _ in range(20):
            with contextlib.suppress(Definite):
                await second.acquire("x")
                break
        await second.release("x")
        with pytest.raises(Definite, match="not-held"):
            await second.release("x")
        await second.close()

    asyncio.run(main())
