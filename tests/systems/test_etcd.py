"""Sessions with a real etcd: with what a transaction conflicts, and what errors mean for a write."""

from __future__ import annotations

import asyncio
import contextlib

import msgspec
import pytest

from splitbrain.checkers.transactions.evidence import Footprint
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.workload import TxnOptions
from splitbrain.errors import Definite, HostError, Undetermined
from splitbrain.systems.etcd import Etcd
from splitbrain.systems.etcd import etcd_pb2 as pb
from splitbrain.systems.etcd.cluster import Sessions, status_of
from splitbrain.systems.etcd.member import Access, Member
from splitbrain.systems.etcd.session import KvSession, LockSession, TxnSession
from tests.systems.etcd import ETCD, MISSING, etcd

pytestmark = [pytest.mark.processes, pytest.mark.skipif(ETCD is None, reason=MISSING)]


@pytest.fixture(scope="module")
def address(tmp_path_factory):
    with etcd(tmp_path_factory.mktemp("etcd")) as address:
        yield address


async def connect(address):
    member = Member(address, Access(timeout_s=5))
    for _ in range(200):
        with contextlib.suppress(Definite, Undetermined):
            await KvSession(member, serializable=False).get("ready")
            break
        await asyncio.sleep(0.05)
    return member


CONFLICTS = {
    "a key in the range was set": (("put", "b", 9), 0),
    "a key came into the range": (("put", "bb", 9), 0),
    "a key of the range went": (("delete", "b", None), 0),
    "a key was set anew to what it was": (("put", "b", 2), 0),
    "the last key within the limit was set": (("put", "b", 9), 2),
}
HARMLESS = {
    "nothing happened": (None, 0),
    "a key at the end of the range was set": (("put", "d", 9), 0),
    "a key before the range was set": (("put", "Z", 9), 0),
    "a key beyond the limit was set": (("put", "c", 9), 2),
    "a key came beyond the limit": (("put", "bb", 9), 2),
}


@pytest.mark.parametrize("case", [*CONFLICTS, *HARMLESS])
def test_a_commit_minds_all_that_its_scan_saw_and_no_more(case, address):
    concurrent_write, limit = {**CONFLICTS, **HARMLESS}[case]

    async def main():
        member = await connect(address)
        # Keys of another client, right before and after the session's own.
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


def test_a_transaction_reads_what_it_wrote(address):
    async def main():
        member = await connect(address)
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


@pytest.mark.deep
def test_a_write_for_which_there_is_no_space_may_have_been_done(tmp_path):
    """The reason why that error is not definite, although it sounds so.

    Only writes in flight while the space runs out are both refused and done.  A server that had none in
    flight then shows nothing, so another one is tried.
    """

    async def refused_and_stored(address):
        member = await connect(address)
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


def test_a_member_too_old_to_compare_ranges_is_refused():
    class Old:
        async def ask(self, request, *, leaderless):
            return pb.StatusResponse(version="3.2.32")

    with pytest.raises(HostError, match=r"n1 runs etcd 3\.2\.32; the test needs 3\.3 or newer"):
        asyncio.run(status_of(Old(), "n1"))


def test_a_stale_read_is_explained_by_the_version_that_runs(address):
    class Cluster(Sessions):
        test = TestSpec(workload="register", nodes=("n1", "n2"), nemesis=("pause",))

        def member(self, node):
            return Member(address, Access(timeout_s=5))

    async def main():
        await (await connect(address)).close()
        return await Cluster().settings()

    spec, settings = Cluster.test, asyncio.run(main())
    assert settings["version"].startswith("3.")
    for version, has_bug in (
        ("3.4.41", True),
        ("3.4.42", False),
        ("3.5.1", True),
        ("3.7.0", False),
    ):
        explanation = Etcd().explain(spec, "stale-read", {"version": version})
        assert explanation.startswith(f"etcd {version} may return stale reads") == has_bug
    with_kills = msgspec.structs.replace(spec, nemesis=("kill",))
    assert "may lose writes" in Etcd().explain(with_kills, "lost-write", {"version": "3.5.1"})
    assert Etcd().explain(spec, "stale-read") == ""


def test_a_lock_lasts_as_long_as_somebody_renews_its_lease(address):
    async def main():
        first, second = [
            LockSession(await connect(address), timeout_s=2, lease_s=2) for _ in range(2)
        ]
        await first.acquire("x")
        deadline = asyncio.get_running_loop().time() + 3.5
        while asyncio.get_running_loop().time() < deadline:
            with pytest.raises(Definite, match="lock-held"):
                await second.acquire("x")
        await first.close()  # like a client that crashes, without releasing the lock
        for _ in range(20):
            with contextlib.suppress(Definite):
                await second.acquire("x")
                break
        await second.release("x")
        with pytest.raises(Definite, match="not-held"):
            await second.release("x")
        await second.close()

    asyncio.run(main())
