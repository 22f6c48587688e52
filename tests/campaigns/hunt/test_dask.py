"""Hunts on a Dask cluster, with a scheduler and two workers on this machine."""

from __future__ import annotations

import contextlib
import json
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from click.testing import CliRunner
from msgspec.structs import replace

import splitbrain
from splitbrain.campaigns.drill.matrix import Catalogs
from splitbrain.campaigns.hunt.dask import connection as dask_connection
from splitbrain.campaigns.hunt.dask.code_digest import local_code
from splitbrain.campaigns.hunt.dask.connection import check_address
from splitbrain.campaigns.hunt.dask.workers import DaskWorkers
from splitbrain.campaigns.hunt.planning.configurations import ConfigurationChoice, Target
from splitbrain.campaigns.hunt.workers.tasks import LocalWorkers, Reply, Run, Shrink, perform
from splitbrain.cli import main
from splitbrain.contracts.spec import TestSpec
from splitbrain.errors import HostError, RequestError
from splitbrain.results.hunts import Shrunk

pytestmark = [pytest.mark.processes, pytest.mark.timeout(600)]  # starts six processes

FAILING = TestSpec(
    workload="register",
    substrate="sim",
    time_limit_s=5,
    nemesis=("partition",),
    nemesis_interval_s=1,
    bugs=("ack-on-append",),
    seed=2,
)


class Cluster(NamedTuple):
    address: str
    workers: list[subprocess.Popen[bytes]]


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    file = tmp_path / "scheduler.json"

    common_options = (
        "--no-dashboard --host 127.0.0.1 --dashboard-address 127.0.0.1:0 --scheduler-file"
    )

    def start(module: str, *options: str) -> subprocess.Popen[bytes]:
        command = [
            sys.executable,
            "-m",
            f"distributed.cli.{module}",
            *common_options.split(),
            str(file),
        ]
        return subprocess.Popen([*command, *options], cwd=tmp_path, stderr=subprocess.DEVNULL)

    scheduler = start("dask_scheduler", "--port", "0")
    workers = [start("dask_worker", "--nthreads", "1", "--no-nanny") for _ in range(2)]
    try:
        wait_until(
            lambda: file.exists() and file.read_text().endswith("}")
        )  # the file is written in several parts
        yield Cluster(json.loads(file.read_text())["address"], workers)
    finally:
        for process in (*workers, scheduler):
            process.kill()
            process.wait()


def wait_until(condition: Any, seconds: float = 120) -> None:
    end_s = time.monotonic() + seconds
    while not condition():
        assert time.monotonic() < end_s
        time.sleep(0.05)


@pytest.mark.deep
def test_tasks_of_a_lost_worker_are_completed_by_another(
    cluster: Cluster, tmp_path: Path
) -> None:
    replies: dict[int, Reply] = {}
    with (
        LocalWorkers(1) as local_workers,
        connect_when_ready(cluster, local_workers) as workers,
    ):
        wait_until(lambda: workers.free == 2)
        for number in (1, 2):
            workers.start(Run(number, replace(FAILING, seed=number)))
        wait_until(lambda: all(workers._client.processing().values()))
        cluster.workers[0].kill()
        wait_until(lambda: len(workers._client.nthreads()) == 1)
        workers._dask._counted_s = 0
        assert workers.free == 0, "two tasks share one thread"
        workers.start(Shrink(3, FAILING, "lost-write", 5.0))
        workers.start(Run(4, FAILING, str(tmp_path / "store")))
        end_s = time.monotonic() + 250
        while len(replies) < 4 and time.monotonic() < end_s:
            replies |= {reply.number: reply for reply in workers.replies(0.2)}
        assert workers.free == 1
        assert not workers.lost
    for number in (1, 2):
        expected = perform(Run(number, replace(FAILING, seed=number)), Catalogs())
        assert replace(replies[number], processor_s=0) == replace(expected, processor_s=0)
    assert isinstance(replies[3].value, Shrunk)
    report = replies[4].value.report
    assert report.is_relative_to(tmp_path / "store"), "the report is written on this machine"
    assert report.exists()


@pytest.mark.deep
def test_a_worker_simulates_a_python_program_as_this_process_does(cluster: Cluster) -> None:
    plugin = Path(__file__).parents[3] / "examples/own_service/own_service.py"
    settings = {"on": "sim", "system": "own-service", "load": (str(plugin),)}
    catalogs = Catalogs()
    target = Target(["register"], settings, catalogs.of(settings["load"]))
    task = Run(1, target.configuration(ConfigurationChoice(1)))
    with (
        LocalWorkers(1) as local_workers,
        connect_when_ready(cluster, local_workers, settings["load"]) as workers,
    ):
        replies = []
        workers.start(task)
        wait_until(lambda: replies.extend(workers.replies(0.1)) or replies)
    remote, local = replies[0], perform(task, catalogs)
    assert remote.value.coverage == local.value.coverage != {}
    assert remote.value.result.summary == local.value.result.summary
    assert remote.value.seconds == local.value.seconds


def connect_when_ready(
    cluster: Cluster, local_workers: LocalWorkers, load: tuple[str, ...] = ()
) -> DaskWorkers:
    """Connect as soon as the workers have registered."""
    end_s = time.monotonic() + 120
    while True:
        try:
            return DaskWorkers(cluster.address, load, local_workers)
        except HostError as error:
            if "no workers" not in str(error) or time.monotonic() > end_s:
                raise
        time.sleep(0.2)


@contextlib.contextmanager
def dask(arguments: list[str], directory: Path) -> Iterator[subprocess.Popen[bytes]]:
    """Run a Dask process that imports modules from ``directory`` first."""
    process = subprocess.Popen(
        [sys.executable, "-m", "dask", *arguments],
        cwd=directory,
        env={**os.environ, "PYTHONPATH": str(directory)},
        stderr=subprocess.DEVNULL,
        start_new_session=True,
    )
    try:
        yield process
    finally:
        os.killpg(process.pid, signal.SIGKILL)
        process.wait()


def worker_arguments(address: str) -> list[str]:
    options = "--host 127.0.0.1 --dashboard-address 127.0.0.1:0 --nthreads 1 --no-nanny"
    return ["worker", address, *options.split()]


@pytest.mark.deep
def test_worker_with_different_code_is_rejected_even_if_it_joins_later(
    cluster: Cluster, tmp_path: Path
) -> None:
    other = tmp_path / "other"
    shutil.copytree(Path(splitbrain.__file__).parent, other / "splitbrain")
    changed = other / "splitbrain" / "cluster" / "raft" / "core.py"
    original = changed.read_text()
    changed.write_text(f"{original}# changed\n")
    differs = r"splitbrain's code differs on worker tcp://127\.0\.0\.1:"
    with LocalWorkers(1) as local_workers, contextlib.ExitStack() as stack:
        workers = stack.enter_context(connect_when_ready(cluster, local_workers))
        wait_until(lambda: workers.free == 2)
        for process in cluster.workers:
            process.kill()
        wait_until(lambda: workers.free == 0)
        stack.enter_context(dask(worker_arguments(cluster.address), other))
        wait_until(lambda: workers.free == 1)
        workers.start(Run(1, FAILING))
        with pytest.raises(HostError, match=differs):
            wait_until(lambda: workers.replies(0.2))
        changed.write_text(original)  # the worker has not been restarted
        result = CliRunner().invoke(
            main, ["hunt", "--dask", cluster.address, "--results-dir", str(other)]
        )
        assert result.exit_code == 4
        assert re.search(differs, result.output)


def test_plugins_and_their_modules_are_compared(tmp_path: Path) -> None:
    plugin, module = tmp_path / "plugin.py", tmp_path / "my_helper.py"
    plugin.write_text(f"import sys; sys.path.append({str(tmp_path)!r}); import my_helper, csv")
    module.write_text("RETRIES = 1")
    load = [str(plugin)]
    code = local_code(load)
    assert list(code.modules) == ["my_helper"]
    assert code.difference(local_code(load), "w") == ""
    module.write_text("RETRIES = 2")
    assert "module my_helper differs on worker w" in code.difference(local_code(load), "w")
    module.unlink()
    assert "module my_helper is missing" in code.difference(local_code(load), "w")
    plugin.write_text("")
    assert "plugin.py differs" in code.difference(local_code(load), "w")


def test_the_documented_commands_listen_only_on_loopback(tmp_path: Path) -> None:
    import psutil

    page = (Path(__file__).parents[3] / "docs" / "reference" / "hunts.md").read_text()
    commands = [shlex.split(line)[1:] for line in page.splitlines() if line.startswith("dask ")]
    assert len(commands) == 4
    for command in commands:
        assert command[command.index("--dashboard-address") + 1].startswith("127.0.0.1:")
    file = tmp_path / "scheduler.json"
    scheduler = [word.replace(":8787", ":0") for word in commands[0]]
    with dask([*scheduler, "--port", "0", "--scheduler-file", str(file)], tmp_path) as first:
        wait_until(lambda: file.exists() and file.read_text().endswith("}"))
        address = json.loads(file.read_text())["address"]
        worker = ["worker", address, *commands[1][2:], "--nworkers", "1"]
        with dask(worker, tmp_path) as second, LocalWorkers(1) as local_workers:
            with connect_when_ready(Cluster(address, []), local_workers):
                parents = [psutil.Process(process.pid) for process in (first, second)]
            hosts = [
                connection.laddr.ip
                for process in (*parents, *parents[1].children(recursive=True))
                for connection in process.net_connections()
                if connection.status == psutil.CONN_LISTEN
            ]
    assert len(hosts) >= 4
    assert set(hosts) == {"127.0.0.1"}


def test_plugin_missing_on_a_worker_is_reported(
    cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "beside").mkdir()
    (tmp_path / "beside" / "plugin.py").touch()
    monkeypatch.chdir(tmp_path / "beside")
    missing = r"the plugin file plugin\.py is missing on worker tcp:"
    with LocalWorkers(1) as local_workers, pytest.raises(HostError, match=missing):
        connect_when_ready(cluster, local_workers, ("plugin.py",))


@pytest.mark.parametrize(
    ("location", "version", "python", "message"),
    [
        (
            "scheduler",
            "0.0.9",
            "3.11.2.final.0",
            "the scheduler tls://a:1 has splitbrain 0.0.9 on",
        ),
        (
            "workers",
            "0.1.0",
            "3.12.1.final.0",
            "tls://b:2 has splitbrain 0.1.0 on Python 3.12, but this",
        ),
        (
            "workers",
            None,
            "3.11.2.final.0",
            "tls://b:2 has no splitbrain on Python 3.11, but this",
        ),
    ],
)
def test_cluster_with_different_versions_is_rejected(
    location: str, version: str | None, python: str, message: str
) -> None:
    own_host = {"host": {"python": "3.11.7.final.0"}, "packages": {"splitbrain": "0.1.0"}}
    other_host = {"host": {"python": python}, "packages": {"splitbrain": version}}
    versions: dict[str, Any] = {
        "client": own_host,
        "scheduler": own_host,
        "workers": {"tls://b:2": own_host},
    }
    versions[location] = other_host if location == "scheduler" else {"tls://b:2": other_host}

    class Client:
        def get_versions(self, packages: list[str]) -> dict[str, Any]:
            return versions

    with pytest.raises(HostError, match=re.escape(message)):
        dask_connection._check_versions(Client(), "tls://a:1")


def test_unreachable_scheduler_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dask_connection, "_CONNECT_S", 0.5)
    with (
        LocalWorkers(1) as local_workers,
        pytest.raises(HostError, match="cannot connect to a Dask scheduler at tcp"),
    ):
        DaskWorkers("tcp://127.0.0.1:1", (), local_workers)


@pytest.mark.parametrize(
    ("address", "message"),
    [
        ("tcp://build.example:8786", "requires TLS.* Use tls://build.example:8786"),
        ("tcp://0.0.0.0:8786", "requires TLS"),
        ("tcp://localhost.example:8786", "requires TLS"),
        ("localhost:8786", "expected tls://HOST:PORT"),
        ("tls://build.example", "expected tls://"),
        ("tcp://127.0.0.1:port", "expected tls://"),
        ("tcp://[::1", "expected tls://"),
        ("inproc://127.0.0.1:1", "expected tls://"),
    ],
)
def test_remote_address_must_be_well_formed_and_use_tls(address: str, message: str) -> None:
    with pytest.raises(RequestError, match=message):
        check_address(address)
    check_address("tcp://[::1]:8786")
