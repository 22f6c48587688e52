"""Hunts on real nodes on a Dask cluster, whose workers have their own directories."""

import contextlib
import json
import os
import shlex
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import psutil
import pytest
from click.testing import CliRunner
from msgspec.structs import replace

from splitbrain.campaigns.drill.matrix import Catalogs
from splitbrain.campaigns.hunt.dask.clusters import DaskClusters
from splitbrain.campaigns.hunt.outcomes.findings import finding_of
from splitbrain.campaigns.hunt.workers.tasks import Run, ShrinkConfiguration
from splitbrain.cli import main
from splitbrain.runner.specify import make_spec
from tests.campaigns.hunt.test_dask import wait_until

pytestmark = [pytest.mark.processes, pytest.mark.timeout(600)]

EXAMPLE = Path(__file__).parents[3] / "examples/own_service"
PLUGIN = "own_service.py"
LONG = "--time-limit 500 --rate 5 --nemesis none"


class Machines:
    """A scheduler, workers and a caller. Each has a copy of the plugin and its own server program."""

    def __init__(self, root, stack):
        self.root, self._stack = root, stack
        file = root / "scheduler.json"
        self.scheduler = self._dask("scheduler", f"scheduler --port 0 --scheduler-file {file}")
        wait_until(lambda: file.exists() and file.read_text().endswith("}"))
        self.address = json.loads(file.read_text())["address"]

    def home(self, name):
        home = self.root / name
        if not home.exists():
            shutil.copytree(EXAMPLE, home)
            (home / PLUGIN).write_text((home / PLUGIN).read_text().replace("python3", "own-kv"))
            (home / "own-kv").symlink_to(Path(sys.executable).resolve())
        return home

    def start(self, name, command):
        home = self.home(name)
        own = {"PATH": f"{home}:{os.environ['PATH']}", "XDG_STATE_HOME": str(home)}
        with (home / "out").open("w") as out, (home / "err").open("w") as err:
            process = subprocess.Popen(
                [sys.executable, "-m", *shlex.split(command)],
                cwd=home,
                env={**os.environ, **own, "TMPDIR": str(home)},
                stdout=out,
                stderr=err,
            )
        self._stack.callback(process.wait)
        self._stack.callback(process.kill)
        return process

    def _dask(self, name, command):
        options = "--host 127.0.0.1 --no-dashboard --dashboard-address 127.0.0.1:0"
        return self.start(name, f"dask {command} {options}")

    def worker(self, name):
        process = self._dask(name, f"worker {self.address} --nthreads 1 --no-nanny")
        wait_until(lambda: "Registered to" in self.read(f"{name}/err"))
        return process

    def hunt(self, flags):
        system = f"--load {PLUGIN} --system own-service --on local --nodes 2"
        return self.start(
            "caller",
            f"splitbrain hunt register {system} --dask {self.address} --seed 1 --json {flags}",
        )

    def read(self, path):
        return (self.root / path).read_text()

    def processes(self, name, text=""):
        """Return the processes whose command contains ``text`` and a path on a worker."""
        lines = {
            each: " ".join(each.info["cmdline"] or ())
            for each in psutil.process_iter(["cmdline"])
        }
        return [
            each
            for each, line in lines.items()
            if f"{self.root / name}" in line and text in line
        ]

    def servers(self, name):
        return self.processes(name, "server.py")

    def is_clean(self, name):
        return not self.processes(name) and not any(self.home(name).glob("splitbrain-hunt-*"))


@pytest.fixture
def machines(tmp_path):
    with contextlib.ExitStack() as stack:
        yield Machines(tmp_path, stack)


@pytest.mark.deep
def test_failure_comes_back_although_its_first_worker_is_killed(machines):
    first = machines.worker("a")
    hunt = machines.hunt(
        "--option own-service.stale=true --nemesis none --time-limit 2 --rate 100 "
        "--no-shrink --jobs 1"
    )
    wait_until(lambda: machines.servers("a"))
    first.kill()
    machines.worker("b")
    home = machines.home("caller")
    wait_until(lambda: any(home.glob("store/hunt/runs/register/*/report.html")))
    wait_until(lambda: machines.servers("b"))
    hunt.send_signal(signal.SIGINT)
    assert hunt.wait() == 1, machines.read("caller/err")
    assert not machines.servers("b")
    assert "lost Dask worker tcp://127.0.0.1" in machines.read("caller/err")
    finding = json.loads(machines.read("caller/out"))["findings"][0]
    directory = home / finding["directory"]
    assert directory.is_relative_to(home / "store")
    assert (directory / "logs/n1.log").exists()
    assert (
        f"splitbrain shrink {finding['directory']}" in (directory / "report.html").read_text()
    )
    assert machines.start("caller", finding["command"]).wait() == 1
    wait_until(lambda: machines.is_clean("a") and machines.is_clean("b"))


@pytest.mark.deep
@pytest.mark.parametrize("end", ["time limit", "caller", "scheduler", "supervisor"])
def test_no_server_is_left_behind(machines, end):
    worker = machines.worker("a")
    hunt = machines.hunt(f"{LONG} --minutes {0.4 if end == 'time limit' else 30}")
    wait_until(lambda: machines.servers("a"))
    if end == "time limit":
        assert hunt.wait() in (0, 3)
        assert not machines.servers("a")
    elif end == "scheduler":
        machines.scheduler.kill()
        assert hunt.wait() == 4
    elif end == "supervisor":
        machines.processes("a", "dask.supervisor")[0].kill()
    else:
        hunt.kill()
    wait_until(lambda: machines.is_clean("a"), 200)
    assert end == "scheduler" or worker.poll() is None


@pytest.mark.deep
@pytest.mark.parametrize("problem", ["missing", "broken"])
def test_worker_without_a_working_server_is_an_error_and_not_a_finding(machines, problem):
    server = machines.home("a") / "own-kv"
    server.unlink()
    if problem == "broken":
        server.symlink_to(shutil.which("false"))
    machines.worker("a")
    assert machines.hunt(LONG).wait() == 4
    assert "cannot run this hunt: " in machines.read("caller/err")
    assert not json.loads(machines.read("caller/store/hunt/hunt.json")).get("findings")
    wait_until(lambda: machines.is_clean("a"))


@pytest.mark.deep
def test_lone_run_gets_the_whole_machine_and_is_shrunk_on_a_worker(machines, monkeypatch):
    machines.worker("a")
    machines.worker("b")
    home = machines.home("caller")
    monkeypatch.chdir(home)
    catalogs, replies = Catalogs(), {}
    settings = {"workload": "register", "system": "own-service", "on": "local", "nodes": 2}
    settings |= {"load": (PLUGIN,), "nemesis": "none", "time_limit": 2.0}
    correct = make_spec(settings, catalogs.of((PLUGIN,)))
    stale = replace(correct, options={"own-service.stale": True})
    with DaskClusters(
        machines.address, (PLUGIN,), catalogs, jobs=2, complain=pytest.fail
    ) as workers:

        def poll():
            replies.update({reply.number: reply.value for reply in workers.replies(0.1)})
            assert not (machines.servers("a") and machines.servers("b"))
            return replies

        for task in (
            Run(1, correct, "runs"),
            Run(2, stale, "runs", alone=True),
            Run(3, correct, "runs"),
        ):
            wait_until(lambda: (poll(), workers.free)[1])
            workers.start(task)
        wait_until(lambda: len(poll()) == 3)
        assert (replies[1].valid, replies[1].directory) == (True, None)
        finding = finding_of(replies[2], stale)
        for number, seconds in ((4, 0.0), (5, 25.0)):
            workers.start(
                ShrinkConfiguration(
                    number,
                    replies[2],
                    finding,
                    seconds,
                    "runs",
                    frozenset({"own-service.stale"}),
                )
            )
            wait_until(lambda number=number: number in poll())
    assert (
        replies[4].finished.directory == replies[2].directory != replies[5].finished.directory
    )
    for small in (replies[4], replies[5]):
        assert f'load="{PLUGIN}"' in small.test.read_text()
        assert small.finished.report.exists()


def test_existing_nodes_are_rejected(tmp_path):
    pytest.importorskip("redis", reason="pip install redis")
    flags = "--system redis --endpoints redis://127.0.0.1:1 --dask tcp://127.0.0.1:1"
    result = CliRunner().invoke(main, ["hunt", *flags.split(), "--results-dir", str(tmp_path)])
    assert result.exit_code == 2
    assert "--dask cannot be used with existing" in result.output
