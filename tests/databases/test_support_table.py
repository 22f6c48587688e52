"""One short run for each "Yes" in the documented table of databases and faults."""

import asyncio
import os
import re
import secrets
import subprocess
import sys

import pytest

import splitbrain as sb
from scripts.reference.support import COLUMNS, ROWS
from splitbrain.contracts.fault import Fault
from splitbrain.errors import NotInstalled
from splitbrain.harness.memory_recorder import InMemoryRecorder
from splitbrain.harness.setup import Setup
from splitbrain.runner.catalog import builtin
from splitbrain.runner.resolve import resolve
from splitbrain.runner.specify import make_spec
from splitbrain.substrates.clocks.client import problems_here
from splitbrain.substrates.lossy_disk.client import why_impossible
from tests.databases.s3.test_servers import PLAIN_WRITES
from tests.runs import run_info

pytestmark = [pytest.mark.deep, pytest.mark.processes]

PARAMETERS = {
    Fault.DELAY: {"delay_ms": 100},
    Fault.CLOCK_JUMP: {"delta_ms": 5000},
}
PASSWORD = "0123456789abcdef"
OBJECT_STORES = ("minio", "seaweedfs", "garage")
URLS = {
    **dict.fromkeys(OBJECT_STORES, "http://{}/splitbrain?region=us-east-1"),
    "postgres": "postgresql://splitbrain@{}/postgres",
    "patroni": "postgresql://splitbrain@{}/postgres",
    "mariadb": "mysql://splitbrain@{}",
    "oracle-mysql": "mysql://splitbrain@{}",
    "mongodb": "mongodb://{}/test",
    "etcd": "http://{}",
    "rabbitmq": "amqp://splitbrain@{}",
    **dict.fromkeys(("redis", "redis-cluster", "valkey", "valkey-cluster"), "redis://{}"),
}


def settings_of(row):
    """Return the smallest cluster, configured to keep its writes."""
    options = {"op-timeout": 5}
    if row.system.startswith(("redis", "valkey")):
        options["appendfsync"] = "always"
    workload = "queue" if row.system in ("rabbitmq", "nats") else "register"
    if row.system in OBJECT_STORES:
        workload = "objects"
        options |= PLAIN_WRITES
    return {
        "workload": workload,
        "system": row.system,
        "load": row.load,
        "nodes": 3 if row.system.endswith("cluster") or row.system == "patroni" else 1,
        "concurrency": 3,
        "rate": 40,
        "seed": 1,
        "options": options,
    }


@pytest.mark.parametrize(
    ("row", "faults"),
    [
        pytest.param(row, faults, id=f"{row.system}-{faults[0]}")
        for row in ROWS
        for faults in COLUMNS.values()
        if row.substrate_for(faults)
    ],
)
def test_faults_take_effect(row, faults, tmp_path, request):
    settings = settings_of(row) | {"on": row.substrate_for(faults)}
    if settings["on"] == "netns":
        request.getfixturevalue("network_namespaces")
    if Fault.POWER in faults and (reason := why_impossible()):
        pytest.skip(reason)
    if Fault.CLOCK_JUMP in faults and (reason := problems_here()["vdso"]):
        pytest.skip(reason)
    if row.system == "nats":
        settings["rate"] = 200  # so that the queues are not empty when the power fails
    target = "all"
    if Fault.PARTITION in faults:
        settings["nodes"], target = 3, "n3"
    # The harsher fault comes last, so that the other one finds a running server.
    schedule = [
        (
            at,
            None if fault is Fault.CLOCK_JUMP else at + 1,
            fault,
            target,
            PARAMETERS.get(fault, {}),
        )
        for at, fault in zip((1, 3), reversed(faults), strict=False)
    ]
    try:
        run = sb.run(
            **settings, faults=schedule, time_limit=2.5 * len(faults), results_dir=tmp_path
        )
    except NotInstalled as error:
        pytest.skip(str(error))
    counts = run.result.checkers["earned"].stats["faults"]
    assert {name for name in counts if counts[name]["effective"]} == set(faults), str(run)
    if row.system == "nats" and Fault.POWER in faults:  # it acknowledges before it syncs
        assert run.invalid, str(run)
    elif row.system not in OBJECT_STORES or Fault.POWER not in faults:  # these may lose writes
        assert run.valid, str(run)


@pytest.mark.parametrize("row", ROWS, ids=lambda row: row.system)
def test_network_faults_need_no_root(row, ordinary_user, tmp_path):
    test = f"{__file__}::test_faults_take_effect[{row.system}-{Fault.PARTITION}]"
    argv = [*ordinary_user, sys.executable, "-m", "pytest", f"--basetemp={tmp_path}/0", test]
    environment = {**os.environ, "XDG_CACHE_HOME": str(tmp_path / "cache")}  # not root's
    completed = subprocess.run(argv, env=environment, capture_output=True, text=True)
    assert completed.returncode == 0, completed.stdout
    if skip := re.search(r"^SKIPPED .*", completed.stdout, flags=re.MULTILINE):
        pytest.skip(skip[0])


@pytest.mark.parametrize(
    "row", [row for row in ROWS if row.takes_endpoints], ids=lambda row: row.system
)
def test_existing_server_is_tested(row, tool, tmp_path, monkeypatch):
    """This process starts the server, and another one gets only its address and password."""
    monkeypatch.setattr(secrets, "token_urlsafe", lambda *_: PASSWORD)
    for name in ("PGPASSWORD", "MYSQL_PWD", "RABBITMQ_DEFAULT_PASS", "REDISCLI_AUTH"):
        monkeypatch.setenv(name, PASSWORD)
    try:
        test = resolve(make_spec(settings_of(row), builtin()), builtin())
    except NotInstalled as error:
        pytest.skip(str(error))
    info = run_info(test.spec, tmp_path / "server", ports=tuple(test.system.server.ports))

    async def main():
        setup = Setup(test, info, InMemoryRecorder())
        try:
            await setup.open(None)
            url = URLS[row.system].format(setup.testbed.client_address("n1"))
            arguments = ("--system", row.system, "--endpoints", url, "--time-limit", 2)
            if row.system in OBJECT_STORES:
                monkeypatch.setenv("AWS_ACCESS_KEY_ID", test.system.access_key)
                monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", test.system.secret_key)
                for name, value in PLAIN_WRITES.items():
                    arguments += ("--option", f"{name}={value}")
            return await asyncio.to_thread(tool.call, "run", test.spec.workload, *arguments)
        finally:
            await setup.close_clients()
            await setup.close(failed=False)

    completed = test.substrate.run(main)
    assert completed.returncode == 0, completed.stdout + completed.stderr
