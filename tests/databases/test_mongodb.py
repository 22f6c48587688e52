"""Tests of the MongoDB system: options, error classification, existing servers and faults."""

from __future__ import annotations

import asyncio
import contextlib
import gc
import os
import shutil
import socket
import subprocess
import time

import pytest

from splitbrain.checkers.transactions.evidence import Footprint
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.watch import Compacted, WatchStart
from splitbrain.contracts.workload import TxnOptions
from splitbrain.errors import (
    Definite,
    HostError,
    NotInstalled,
    RequestError,
    Undetermined,
    Unsupported,
)
from splitbrain.results.anomalies import findings
from splitbrain.runner.catalog import builtin
from splitbrain.runner.resolve import resolve
from splitbrain.runner.schedule import find_schedule
from splitbrain.systems.lifecycle import validate_system
from splitbrain.systems.mongodb.settings import PASSWORD, Settings
from splitbrain.systems.mongodb.system import MongoDBSystem
from tests.certificates import certificate
from tests.runs import run_stored

pymongo = pytest.importorskip("pymongo", reason="pip install pymongo")

from splitbrain.systems.mongodb import driver  # noqa: E402
from splitbrain.systems.mongodb.change_streams import WatchSession  # noqa: E402
from splitbrain.systems.mongodb.cluster import drop_collection  # noqa: E402
from splitbrain.systems.mongodb.session import Session  # noqa: E402

SECRET = "p@ss/word-of-the-test"
ELSEWHERE = {"endpoints": "mongodb://127.0.0.1:1"}
needs_server = pytest.mark.skipif(not shutil.which("mongod"), reason="mongod is not installed")
needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="network namespaces require root")


pytestmark = pytest.mark.filterwarnings("ignore:unclosed <socket:ResourceWarning")


@pytest.fixture(autouse=True)
def collect_leaked_sockets():
    """Collect the sockets of failed connections now, so that no later test gets their warning."""
    yield
    gc.collect()


def spec_of(workload, options, **fields):
    defaults = {"nodes": ("n1", "n2", "n3"), "concurrency": 6, "seed": 1}
    return TestSpec(workload=workload, system="mongodb", options=options, **defaults | fields)


# --- options --------------------------------------------------------------------------------------


def resolved(workload, options, **fields):
    try:
        return resolve(spec_of(workload, options, **fields), builtin())
    except NotInstalled as error:
        pytest.skip(str(error))


@pytest.mark.parametrize(
    ("options", "level"),
    [
        ({}, "strong-snapshot-isolation"),
        ({"shards": 2}, "strong-session-snapshot-isolation"),
        (ELSEWHERE, "strong-session-snapshot-isolation"),
        ({"read-concern": "local"}, "snapshot-isolation"),
        ({"read-concern": "majority", "shards": 2}, "read-committed"),
        ({"write-concern": "1"}, "read-uncommitted"),
    ],
)
def test_isolation_level_follows_from_the_options(options, level):
    test = resolved("append", options)
    assert test.spec.level == level
    assert test.workload.durability is not None


@pytest.mark.parametrize(
    ("options", "allows_stale_reads"),
    [
        ({}, False),
        ({"write-concern": "1"}, False),
        ({"read-concern": "majority"}, True),
        ({"read-from": "follower"}, True),
        ({"read-from": "follower", "guarantee": "linearizable", "linearizable": True}, False),
    ],
)
def test_stale_reads_are_allowed_only_with_weak_reads(options, allows_stale_reads):
    register, sets = (resolved(name, options).workload for name in ("register", "set"))
    assert ("linearizable" not in register.checkers) == allows_stale_reads
    assert (sets.durability is not None) == allows_stale_reads  # waits for lagging replicas


@pytest.mark.parametrize(
    ("workload", "options", "message"),
    [
        ("set", {"write-concern": "0"}, "from 1 to 3"),
        ("set", {"write-concern": "4"}, "from 1 to 3"),
        ("set", {"read-concern": "snapshot"}, "a single MongoDB read"),
        (
            "set",
            {"read-concern": "linearizable", "read-from": "closest"},
            "only on the primary",
        ),
        ("append", {"read-concern": "linearizable"}, "a MongoDB transaction"),
        ("append", {"read-from": "follower"}, "only on the primary"),
        ("set", {**ELSEWHERE, "shards": 2}, "mongos routers"),
        (
            "set",
            {"endpoints": "mongodb://127.0.0.1:1,mongodb://127.0.0.1:2/shop"},
            "different databases",
        ),
        ("set", {"endpoints": "mongodb://me:made?hunter2@127.0.0.1:1"}, PASSWORD),
        ("set", {"endpoints": "mongodb://me:hunter2"}, "connection string"),
        ("set", {"endpoints": "127.0.0.1:1"}, "connection string"),
        ("set", {"endpoints": "mongodb://127.0.0.1:1/?w=1"}, "--option write-concern"),
        ("set", {"endpoints": "mongodb://me:hunter2@127.0.0.1:1"}, PASSWORD),
        (
            "set",
            {"endpoints": "mongodb://127.0.0.1:1/?tlsCertificateKeyFilePassword=hunter2"},
            "password",
        ),
    ],
)
def test_unusable_options_are_rejected(workload, options, message):
    with pytest.raises((RequestError, Unsupported), match=message) as error:
        resolve(spec_of(workload, options), builtin())
    assert "hunter2" not in str(error.value)


@pytest.mark.parametrize(
    ("options", "cause"),
    [
        ({"write-concern": "1"}, "write-concern=1"),
        ({"read-concern": "local"}, "read-concern=local"),
        ({"read-from": "follower"}, "read-from=follower"),
        ({"read-from": "closest", "read-concern": "local"}, "later rolled back"),
        ({}, ""),
    ],
)
def test_explanation_names_the_weak_setting(options, cause):
    explanation = MongoDBSystem().explain(
        spec_of("set", options, nemesis=("kill",)), "lost-element"
    )
    assert cause in explanation
    assert bool(explanation) == bool(cause)


# --- an existing server ---------------------------------------------------------------------------


def free_port():
    with socket.socket() as sock:
        sock.bind(("127.0.0.1", 0))
        return sock.getsockname()[1]


class Server:
    """A replica set with one member, which requires TLS and a password, and has fail points."""

    def __init__(self, directory):
        self.address = f"127.0.0.1:{free_port()}"
        authority, key = certificate(directory, "server")
        self.query = f"tls=true&tlsCAFile={authority}"
        self.url = f"mongodb://me@{self.address}/shop?authSource=admin&{self.query}"
        (directory / "server.pem").write_bytes(authority.read_bytes() + key.read_bytes())
        (directory / "key").write_text("sharedByTheMembers")
        (directory / "key").chmod(0o600)
        self.process = subprocess.Popen(
            [
                *("mongod", "--replSet=rs", f"--dbpath={directory}", "--nounixsocket"),
                *("--bind_ip=127.0.0.1", f"--port={self.address.partition(':')[2]}"),
                *(
                    "--wiredTigerCacheSizeGB=0.25",
                    "--oplogSize=64",
                    f"--keyFile={directory}/key",
                ),
                "--wiredTigerEngineConfigString=log=(file_max=10MB,prealloc=false)",
                *("--tlsMode=requireTLS", f"--tlsCertificateKeyFile={directory}/server.pem"),
                *(f"--tlsCAFile={authority}", "--tlsAllowConnectionsWithoutCertificates"),
                *("--setParameter", "enableTestCommands=1", f"--logpath={directory}/log"),
            ]
        )

    def initiate(self):
        url = f"mongodb://{self.address}/?directConnection=true&{self.query}"
        with pymongo.MongoClient(url, serverSelectionTimeoutMS=120_000) as client:
            config = {"_id": "rs", "members": [{"_id": 0, "host": self.address}]}
            client.admin.command("replSetInitiate", config)
            while not client.admin.command("isMaster")["ismaster"]:
                time.sleep(0.05)
            client.admin.command("createUser", "root", pwd=SECRET, roles=["root"])
        self.client = pymongo.MongoClient(url, username="root", password=SECRET)
        roles = [{"role": "readWrite", "db": "shop"}]
        self.client.admin.command("createUser", "me", pwd=SECRET, roles=roles)
        self.client.shop.orders.insert_one({"_id": "kept"})

    @contextlib.contextmanager
    def failing(self, command, times=1, **failure):
        """Make the next executions of a command fail."""
        configure, data = self.client.admin.command, {"failCommands": [command], **failure}
        configure("configureFailPoint", "failCommand", mode={"times": times}, data=data)
        try:
            yield
        finally:
            configure("configureFailPoint", "failCommand", mode="off")

    def run(self, scenario, workload="set", **options):
        """Call ``scenario`` with a session on an empty collection."""
        spec = spec_of(workload, options, vocabulary="txn" if workload == "append" else "kv")

        async def main():
            session = Session(self.url, "data", Settings.of(spec), 30.0)
            try:
                return await scenario(session)
            finally:
                await session.close()

        self.client.shop.create_collection("data")
        try:
            return asyncio.run(main())
        finally:
            self.client.shop.drop_collection("data")


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    if shutil.which("mongod") is None:
        pytest.skip("mongod is not installed")
    server = Server(tmp_path_factory.mktemp("mongodb"))
    try:
        server.initiate()
        with server.client, pytest.MonkeyPatch.context() as patch:
            patch.setenv(PASSWORD, SECRET)
            yield server
    finally:
        server.process.kill()
        server.process.wait()


async def outcome_of(call):
    try:
        await call
    except Definite:
        return "fail"
    except Undetermined:
        return "info"
    return "ok"


def transact(session, body):
    return session.transact(body, TxnOptions(), Footprint())


UNREPLICATED = {
    "writeConcernError": {"code": 64, "errmsg": "waiting for replication timed out"}
}
DISCONNECTED = {"closeConnection": True}


@pytest.mark.processes
@pytest.mark.parametrize(
    ("failure", "retries", "outcome", "value"),
    [
        (UNREPLICATED, False, "info", 1),
        (DISCONNECTED, False, "info", None),
        ({"errorCode": 11602}, False, "info", None),  # InterruptedDueToReplStateChange
        (DISCONNECTED, True, "ok", 1),
    ],
)
def test_write_errors_are_classified(server, failure, retries, outcome, value):
    async def scenario(session):
        with server.failing("update", **failure):
            return await outcome_of(session.put("x", 1)), await session.get("x")

    assert server.run(scenario, **{"driver-retries": retries}) == (outcome, value)


@pytest.mark.processes
@pytest.mark.parametrize(
    ("command", "times", "failure", "retries", "outcome", "value"),
    [
        ("update", 1, {"errorCode": 112}, False, "fail", None),  # WriteConflict
        ("update", 1, DISCONNECTED, False, "fail", None),
        ("update", 1, {"errorCode": 112}, True, "ok", [1]),
        ("commitTransaction", 1, {"errorCode": 251}, False, "fail", None),  # NoSuchTransaction
        ("commitTransaction", 2, UNREPLICATED, False, "info", [1]),
        ("commitTransaction", 2, DISCONNECTED, False, "info", None),
        ("commitTransaction", 2, DISCONNECTED, True, "ok", [1]),
    ],
)
def test_transaction_errors_are_classified(
    server, command, times, failure, retries, outcome, value
):
    async def scenario(session):
        with server.failing(command, times, **failure):
            result = await outcome_of(transact(session, lambda txn: txn.append("x", 1)))
        return result, await transact(session, lambda txn: txn.get("x"))

    assert server.run(scenario, "append", **{"driver-retries": retries}) == (outcome, value)


@pytest.mark.parametrize(("retries", "outcome"), [(False, "fail"), (True, "info")])
def test_unreachable_server_proves_a_failure_only_without_retries(retries, outcome):
    async def write():
        async with driver.client_of(f"127.0.0.1:{free_port()}", 0.05) as client:
            with driver.writing(retries=retries):
                await client.shop.data.insert_one({})

    assert asyncio.run(outcome_of(write())) == outcome


@pytest.mark.processes
def test_compare_and_swap_treats_values_as_plain_json(server):
    async def scenario(session):
        await session.cas("x", None, {"b": 1, "a": "$v"})
        with pytest.raises(Definite, match="cas-mismatch") as mismatch:
            await session.cas("x", None, 2)
        assert mismatch.value.observed == {"a": "$v", "b": 1}
        await session.cas("x", {"a": "$v", "b": 1}, "$n")
        assert await session.get("x") == "$n"
        await session.delete("x")
        assert await session.get("x") is None

    server.run(scenario)


@pytest.mark.processes
def test_transaction_after_a_reconnect_follows_the_previous_one(server):
    async def scenario(session):
        await transact(session, lambda txn: txn.append("x", 1))
        await session.close()
        server.client.shop.command("profile", 2)
        try:
            assert await transact(session, lambda txn: txn.get("x")) == [1]
        finally:
            server.client.shop.command("profile", 0)

    server.run(scenario, "append")
    read = server.client.shop.system.profile.find_one({"command.find": "data"})
    server.client.shop.system.profile.drop()
    assert "afterClusterTime" in read["command"]["readConcern"]


@pytest.mark.processes
def test_cleanup_aborts_only_the_transactions_of_the_test(server):
    async def main():
        settings = Settings.of(spec_of("append", {}, vocabulary="txn"))
        names = ("data", "orders")
        ours, theirs = (Session(server.url, name, settings, 30.0) for name in names)
        admin = driver.Admin(timeout_s=20)

        async def drop_during_ours(txn):
            await txn.append("x", 1)
            await drop_collection(admin, server.url, "data")

        async def their_transaction(txn):
            await txn.get("kept")
            assert await outcome_of(transact(ours, drop_during_ours)) == "fail"
            await txn.get("kept")

        try:
            await transact(theirs, their_transaction)
        finally:
            await asyncio.gather(ours.close(), theirs.close(), admin.close())

    server.client.shop.create_collection("data")
    asyncio.run(main())
    assert server.client.shop.list_collection_names() == ["orders"]


def run_on(server, workload, store, **fields):
    options = {"endpoints": server.url, "op-timeout": 4 if "nemesis" in fields else 30}
    spec = spec_of(workload, options, **{"time_limit_s": 3.0, "concurrency": 3} | fields)
    return run_stored(spec, builtin(), store)


@pytest.mark.processes
def test_run_on_existing_server_leaves_no_data_and_stores_no_password(server, tmp_path):
    run = run_on(server, "append", tmp_path)
    assert run.result.verdict == "valid", run.sentence
    assert run.server.startswith("MongoDB ")
    assert server.client.shop.list_collection_names() == ["orders"]
    files = [path for path in run.directory.rglob("*") if path.is_file()]
    assert files
    assert not [path for path in files if b"word-of-the-test" in path.read_bytes()]


@pytest.mark.processes
def test_change_streams_deliver_transactions_and_resume_by_token(server, tmp_path):
    run = run_on(server, "watch", tmp_path, time_limit_s=6.0, concurrency=6)
    assert run.result.verdict == "valid", run.sentence
    history = (run.directory / "history.jsonl").read_text()
    assert '"start":{"token":' in history
    assert '"progress":' in history
    assert '"type":"ok","f":"write-many"' in history


@pytest.mark.processes
def test_lost_oplog_history_is_reported_as_a_compaction(server):
    async def main():
        session = WatchSession(
            server.url, "data", Settings.of(spec_of("watch", {}, vocabulary="watch")), 30.0
        )
        try:
            with server.failing("aggregate", errorCode=286), pytest.raises(Compacted):
                await anext(session.watch("", WatchStart(revision=1 << 32)))
        finally:
            await session.close()

    asyncio.run(main())


@pytest.mark.processes
def test_wrong_password_is_reported(server, tmp_path, monkeypatch):
    monkeypatch.setenv(PASSWORD, "hunter2")
    with pytest.raises(HostError, match="Authentication failed") as error:
        run_on(server, "set", tmp_path)
    assert "hunter2" not in str(error.value)


@pytest.mark.deep
@pytest.mark.processes
@pytest.mark.parametrize(
    "workload",
    [
        "bank",
        "cas-register",
        "kv",
        "lock",
        "long-fork",
        "mini",
        "monotonic",
        "queue",
        "register",
        "set",
        "snapshot-reads",
        "txn-set",
        "wr",
    ],
)
def test_workload_is_valid(server, tmp_path, workload):
    run = run_on(server, workload, tmp_path, time_limit_s=6.0)
    assert run.result.verdict == "valid", run.sentence


@pytest.mark.deep
@pytest.mark.processes
@pytest.mark.parametrize("workload", ["set", "append"])
def test_client_faults_are_tolerated(server, tmp_path, workload):
    faults = {"nemesis": ("lost-reply", "late-request"), "nemesis_interval_s": 2.0}
    run = run_on(server, workload, tmp_path, time_limit_s=15.0, **faults)
    assert run.result.verdict == "valid", run.sentence
    assert server.client.shop.list_collection_names() == ["orders"]


# --- clusters that the test starts ----------------------------------------------------------------


@needs_server
@pytest.mark.processes
def test_replica_set_survives_a_step_down(tmp_path):
    faults = {"nemesis": ("transfer",), "nemesis_interval_s": 1.0}
    run = run_stored(spec_of("set", {}, time_limit_s=4.0, **faults), builtin(), tmp_path)
    assert run.result.verdict == "valid", run.sentence


@needs_server
@pytest.mark.deep
@pytest.mark.processes
@pytest.mark.parametrize("fault", ["kill", "move-chunk"])  # a migration can fill a whole run
def test_sharded_cluster_survives_a_fault(tmp_path, fault):
    faults = {"nemesis": (fault,), "nemesis_interval_s": 4.0}
    spec = spec_of("append", {"shards": 2, "recovery-seconds": 60}, time_limit_s=10.0, **faults)
    run = run_stored(spec, builtin(), tmp_path)
    assert run.result.verdict == "valid", run.sentence


@needs_server
@needs_root
@pytest.mark.deep
@pytest.mark.processes
@pytest.mark.parametrize("write_concern", ["1", "majority"])
def test_failover_loses_writes_only_without_a_majority(tmp_path, write_concern):
    entries = find_schedule("primary-cut-off.jsonl", MongoDBSystem()).entries
    schedule = tuple(entry.fault for entry in entries)
    options = {"write-concern": write_concern, "read-concern": "local", "keys": 12}
    spec = spec_of("set", options, substrate="netns", schedule=schedule, time_limit_s=6.0)
    run = run_stored(spec, builtin(), tmp_path)
    kinds = {finding.anomaly.kind for finding in findings(run.result)}
    if write_concern == "1":
        assert "lost-element" in kinds
        assert "write-concern=1" in run.cause
    else:
        # A local read may return an unacknowledged write, which the failover then rolls back.
        assert not run.unknown, run.sentence
        assert {anomaly.write_outcome for anomaly in run.anomalies} <= {"unknown"}, str(run)


@pytest.mark.parametrize("steps", range(1, 5))
def test_admin_commands_still_end_after_others_were_canceled(steps):
    """pymongo loses a lock if concurrent waits for a server are canceled just as they expire."""

    async def main(address):
        admin = driver.Admin(timeout_s=0.8)
        commands = [asyncio.create_task(admin.run(address, "isMaster")) for _ in range(3)]
        await asyncio.sleep(0.1)
        time.sleep(0.5)  # noqa: ASYNC251 - the driver's wait expires while the loop is stalled
        for _ in range(steps + 1):
            await asyncio.sleep(0)
        for command in commands:
            command.cancel()
        await asyncio.gather(*commands, return_exceptions=True)
        try:
            with pytest.raises(Definite, match="no-server"):
                await asyncio.wait_for(admin.run(address, "isMaster"), 20)
        finally:
            await admin.close()

    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        asyncio.run(main(f"127.0.0.1:{unused.getsockname()[1]}"))


def test_client_faults_are_rejected_if_an_option_implies_tls():
    def validate(query):
        options = {"endpoints": f"mongodb://127.0.0.2:1/?{query}"}
        validate_system(MongoDBSystem(), spec_of("set", options, nemesis=("lost-reply",)))

    validate("tls=false")
    validate("tlsCAFile=ca.pem&tlsInsecure=true")
    with pytest.raises(Unsupported, match="tlsAllowInvalidHostnames"):
        validate("tlsCAFile=ca.pem")


@pytest.mark.processes
def test_search_for_the_primary_reports_a_tls_error(server):
    settings = Settings.of(spec_of("set", {}))
    session = Session(f"mongodb://{server.address}/?tls=true", "data", settings, 2.0, routes={})
    with pytest.raises(Definite, match="CERTIFICATE_VERIFY_FAILED"):
        asyncio.run(session.get("key"))


@pytest.mark.processes
@pytest.mark.deep
def test_urls_of_different_clusters_are_rejected(server, tmp_path, tool):
    other = Server(tmp_path)
    try:
        other.initiate()
        result = tool.call(
            "run",
            "set",
            "--system",
            "mongodb",
            "--time-limit",
            1,
            "--endpoints",
            f"{server.url},{other.url}",
        )
        with other.client:
            for each in (server, other):
                assert "splitbrain" not in str(each.client.shop.list_collection_names())
    finally:
        other.process.kill()
        other.process.wait()
    assert result.returncode == 4
    assert "is not visible" in result.stderr


@needs_server
@pytest.mark.processes
@pytest.mark.deep
def test_sharded_change_stream_catches_up_although_shards_are_idle(tool):
    result = tool.call(
        "run", "watch", "--system", "mongodb", "--nodes", 1, "--time-limit", 6, "--seed", 2,
        "-o", "shards=2", "-o", "catch-up-seconds=5", "-o", "ready-seconds=100",
    )  # fmt: skip
    assert result.returncode == 0, result.stdout + result.stderr
    assert "warning" not in result.stderr
