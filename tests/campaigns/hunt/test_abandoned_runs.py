"""A hunt ends, and keeps its findings, whatever the clients do."""

import json
import signal
import time
from pathlib import Path

import pytest

from splitbrain.campaigns.drill.matrix import Catalogs
from splitbrain.campaigns.hunt import cluster_workers, execution
from splitbrain.campaigns.hunt.configurations import Target
from splitbrain.commands.hunt import Screen

pytestmark = pytest.mark.processes

EXAMPLE = Path(__file__).parents[3] / "examples/own_service"
PLUGIN = """
import asyncio, ctypes, itertools, os, pathlib, sys
sys.path.insert(0, {example!r})
import own_service, splitbrain as sb

reads, addresses = itertools.count(), []

async def ignore_cancellation():
    while True:
        try:
            await asyncio.sleep(1000)
        except asyncio.CancelledError:
            pass

class Client:
    def __init__(self, address, timeout_s):
        self.inner, self.address = own_service.Client(address, timeout_s), address
        addresses.append(address)

    async def put(self, key, value):
        self.admit()
        self.inner.put(key, value)

    async def get(self, key):
        self.admit()
        number = next(reads)
        if number == 20:
            await asyncio.sleep(0.1)
            pathlib.Path(__file__).with_name("blocked").touch()
            {action}
        return -7 if {lies} and number == 2 else self.inner.get(key)

    def admit(self):
        if {one_node} and self.address != addresses[0]:
            raise sb.Definite("not-leader", "try another node")

class Service(own_service.OwnService):
    client = Client

SYSTEMS = {{"own-service": Service}}
"""
HOLD_THE_GIL = "while True: ctypes.PyDLL(None).sleep(1000)"


def plugin(directory, action="pass", *, lies=True, one_node=False):
    path = directory / "blocking.py"
    path.write_text(
        PLUGIN.format(example=str(EXAMPLE), action=action, lies=lies, one_node=one_node)
    )
    return str(path)


def hunt(directory, path, *, until=lambda figures: figures.runs):
    """Hunt with a time limit that is reached as soon as ``until`` returns true."""
    settings = {"system": "own-service", "load": (path,), "on": "local", "nemesis": "none"}
    settings |= {"nodes": 2, "concurrency": 2, "rate": 100.0, "time_limit": 3.0}
    catalogs, clock = Catalogs(), [0.0]

    class Watcher(Screen):
        def progress(self, figures):
            clock[0] += 1000 * bool(until(figures))

    screen = Watcher(as_json=False)
    with cluster_workers.ClusterWorkers(1, complain=screen.complain) as workers:
        return execution.Hunt(
            execution.Request(directory=directory / "hunt", seconds=600, seed=1, shrink=False),
            configuration=Target(["register"], settings, catalogs.of((path,))).configuration,
            workers=workers,
            reporter=screen,
            catalogs=catalogs,
            stopped=lambda: False,
            clock=lambda: clock[0],
        ).run()


def servers_in(directory):
    def command(path):
        try:
            return path.read_bytes()
        except OSError:
            return b""

    commands = map(command, Path("/proc").glob("[0-9]*/cmdline"))
    return [text for text in commands if bytes(directory) in text and b"server.py" in text]


@pytest.fixture(autouse=True)
def impatient(monkeypatch):
    monkeypatch.setattr(cluster_workers, "_ABORT_S", 0.5)
    monkeypatch.setattr(cluster_workers, "_KILL_S", 1.0)


@pytest.mark.parametrize("action", [HOLD_THE_GIL, "await ignore_cancellation()", "os._exit(9)"])
def test_the_anomaly_of_a_run_that_never_returns_is_found(action, tmp_path):
    path = plugin(tmp_path, action)
    result = hunt(tmp_path, path, until=lambda _: (tmp_path / "blocked").exists())
    (finding,) = result.findings
    assert (finding.cause.kind, result.exit_code) == ("garbage-read", 1)
    assert Path(finding.directory, "report.html").exists()
    assert not servers_in(tmp_path)


def test_a_hung_run_is_stopped_before_the_time_limit(tmp_path, monkeypatch, capsys):
    blocked, kill = tmp_path / "blocked", cluster_workers.ClusterWorkers._kill
    monkeypatch.setattr(
        cluster_workers, "silence_limit_s", lambda _: 2 if blocked.exists() else 180
    )
    monkeypatch.setattr(
        cluster_workers.ClusterWorkers, "_kill", lambda *it: blocked.unlink() or kill(*it)
    )
    result = hunt(tmp_path, plugin(tmp_path, "await ignore_cancellation()", lies=False))
    assert (result.findings, result.exit_code) == ((), 3)
    assert "could confirm this failure: the run made no progress" in capsys.readouterr().err


def test_clients_that_never_worked_are_not_a_finding(tmp_path, capsys):
    result = hunt(tmp_path, plugin(tmp_path, lies=False, one_node=True))
    assert (result.findings, list(result.own.undecided)) == ((), ["vacuous"])
    err = capsys.readouterr().err
    assert "the clients of n2 never succeeded" in err
    assert "not-leader: try another node" in err
    (events,) = tmp_path.glob("hunt/runs/register/2*/events.jsonl")
    assert "stopped waiting for the clients" in events.read_text()


@pytest.mark.deep
def test_ctrl_c_ends_a_hunt_whose_client_is_blocked(tool):
    child = tool.start(
        *("hunt", "register", "--load", plugin(tool.directory, HOLD_THE_GIL), "--json"),
        *("--system", "own-service", "--on", "local", "--jobs", 1, "--seed", 1),
    )
    while not (tool.directory / "blocked").exists() and child.poll() is None:
        time.sleep(0.1)
    child.send_signal(signal.SIGINT)
    out, err = child.communicate(timeout=200)
    assert child.returncode == 1, err
    assert "garbage-read" in json.loads(out)["findings"][0]["kinds"]
    assert "not in the fault model of own-service: power" in err
