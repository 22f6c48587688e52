"""A hunt ends, and keeps its findings, whatever the clients do."""

import json
import signal
import time
from pathlib import Path

import pytest
from msgspec.structs import replace

from splitbrain.campaigns.drill.matrix import Catalogs
from splitbrain.campaigns.hunt import execution
from splitbrain.campaigns.hunt.drawing.goals import Smoke
from splitbrain.campaigns.hunt.planning.chooser import ConfigurationChoice
from splitbrain.campaigns.hunt.planning.configurations import Target
from splitbrain.campaigns.hunt.workers import cluster_workers
from splitbrain.campaigns.hunt.workers.tasks import Run
from splitbrain.commands.hunt import Screen
from splitbrain.results.hunt_text import CLIENT_CRASHED
from splitbrain.results.runs import read_run

pytestmark = pytest.mark.processes

EXAMPLE = Path(__file__).parents[3] / "examples/own_service"
PLUGIN = """
import asyncio, ctypes, itertools, os, pathlib, sys, threading
sys.path.insert(0, {example!r})
import own_service, splitbrain as sb

reads, addresses, written = itertools.count(), [], set()

async def ignore_cancellation():
    while True:
        try:
            await asyncio.sleep(1000)
        except asyncio.CancelledError:
            pass

def reject(self):
    raise sb.Definite("unavailable", "try again")

class Client:
    def __init__(self, address, timeout_s):
        self.inner, self.address = own_service.Client(address, timeout_s), address
        addresses.append(address)

    async def put(self, key, value):
        self.admit()
        self.inner.put(key, value)
        written.add(value)

    async def get(self, key):
        self.admit()
        # All witness keys have one value, so a second value is from the main phase.
        number = next(reads) if len(written) > 1 else None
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
STOP_SERVING = "Client.admit = reject"
HOLD_THE_GIL = "while True: ctypes.PyDLL(None).sleep(1000)"


def plugin(directory, action="pass", *, lies=True, one_node=False):
    path = directory / "blocking.py"
    path.write_text(
        PLUGIN.format(example=str(EXAMPLE), action=action, lies=lies, one_node=one_node)
    )
    return str(path)


def hunt(directory, path, *, until=lambda figures: figures.runs, time_limit=3.0):
    """Hunt with a time limit that is reached as soon as ``until`` returns true."""
    settings = {"system": "own-service", "load": (path,), "on": "local", "nemesis": "none"}
    settings |= {"nodes": 2, "concurrency": 2, "rate": 100.0, "time_limit": time_limit}
    catalogs, clock = Catalogs(), [0.0]

    class Watcher(Screen):
        def progress(self, figures):
            clock[0] += 1000 * bool(until(figures))

    screen = Watcher(as_json=False)
    with cluster_workers.ClusterWorkers(1, complain=screen.complain) as workers:
        return execution.Hunt(
            execution.HuntRequest(
                directory=directory / "hunt", seconds=600, seed=1, shrink=False
            ),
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
    monkeypatch.setattr(cluster_workers, "_LAST_RECOVERY_S", 0.0)


@pytest.mark.deep_except("*ctypes*")
@pytest.mark.parametrize("action", [HOLD_THE_GIL, "await ignore_cancellation()", "os._exit(9)"])
def test_the_anomaly_of_a_run_that_never_returns_is_found(action, tmp_path):
    path = plugin(tmp_path, action)
    result = hunt(tmp_path, path, until=lambda _: (tmp_path / "blocked").exists())
    (finding,) = result.findings
    assert (finding.cause.kind, result.exit_code) == ("garbage-read", 1)
    assert Path(finding.directory, "report.html").exists()
    assert not servers_in(tmp_path)


@pytest.mark.deep_except("*False*")
@pytest.mark.parametrize("lies", [False, True])
def test_a_crash_in_a_native_driver_is_explained_and_is_not_a_finding(lies, tmp_path, capsys):
    path = plugin(tmp_path, "ctypes.string_at(0)", lies=lies)
    result = hunt(tmp_path, path)
    (crash,) = result.client_crashes
    assert f"client crashed with SIGSEGV, in get ({path}:" in crash
    assert [finding.cause.kind for finding in result.findings] == ["garbage-read"] * lies
    assert list(result.own.undecided) == [CLIENT_CRASHED] * (not lies)
    with_valid_runs = replace(result, own=replace(result.own, runs=10))
    assert with_valid_runs.exit_code == (1 if lies else 3)
    err = capsys.readouterr().err
    assert "--client-program" in err
    assert "repeating a run alone" not in err
    assert not servers_in(tmp_path)


@pytest.mark.deep
def test_a_single_run_explains_a_crash_in_a_native_driver(tool):
    completed = tool.call(
        *("run", "register", "--load", plugin(tool.directory, "os.abort()", lies=False)),
        *("--system", "own-service", "--on", "local", "--nodes", 1, "--time-limit", 60),
    )
    assert completed.returncode == -signal.SIGABRT
    assert "client crashed with SIGABRT, in get (" in completed.stderr
    assert "--client-program" in completed.stderr
    assert not servers_in(tool.directory)


@pytest.mark.deep
def test_a_run_ends_after_its_anomaly_but_keeps_its_final_reads(tmp_path):
    (finding,) = hunt(tmp_path, plugin(tmp_path), time_limit=600.0).findings
    end = read_run(Path(finding.directory)).history[-1].value
    assert end.get("cut_short")
    assert not end.get("interrupted")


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
    Screen(as_json=False).end(execution.HuntRequest(directory=tmp_path), result, ())
    assert "no time to confirm: the run made no progress" in capsys.readouterr().out


@pytest.mark.deep
@pytest.mark.parametrize("recovery_s", [20, 70])
def test_a_recovery_that_the_hunt_cuts_short_is_reported(recovery_s, tmp_path):
    path = plugin(tmp_path, "addresses[0] = None", lies=False, one_node=True)
    settings = {"system": "own-service", "load": (path,), "on": "local", "nodes": 1}
    settings |= {"nemesis": "none", "rate": 100.0, "time_limit": 3.0}
    target = Target(["register"], settings, Catalogs().of((path,)))
    spec = target.configuration(ConfigurationChoice(1, goal=Smoke("register")))
    warnings, skipped_s = [], 0.0
    with cluster_workers.ClusterWorkers(
        1, complain=warnings.append, clock=lambda: time.monotonic() + skipped_s
    ) as workers:
        workers.start(Run(1, spec, str(tmp_path / "runs")))
        while workers._jobs[1].heartbeat.phase != "final":
            assert workers.replies(0.1) == []
        skipped_s += recovery_s
        replies = workers.give_up()
    if recovery_s < 60:
        assert replies == []
        assert "s into the recovery of the run in" in warnings[0]
    else:
        assert "had not recovered" in replies[0].value.sentence


@pytest.mark.deep
def test_a_hunt_that_ends_while_its_server_does_not_serve_is_unknown(tmp_path, monkeypatch):
    monkeypatch.undo()

    def hunt_until_action(name, action):
        directory = tmp_path / name
        directory.mkdir()
        path = plugin(directory, action, lies=False)
        return hunt(
            directory, path, until=lambda _: (directory / "blocked").exists(), time_limit=60.0
        )

    assert not hunt_until_action("healthy", "pass").unconfirmed
    (failure,) = hunt_until_action("stuck", STOP_SERVING).unconfirmed
    assert "had not recovered" in failure.sentence


@pytest.mark.deep
def test_an_anomaly_ends_the_wait_for_a_stuck_cluster(tmp_path):
    (finding,) = hunt(tmp_path, plugin(tmp_path, STOP_SERVING)).findings
    assert finding.cause.kind == "garbage-read"
    end = read_run(Path(finding.directory)).history[-1].value
    assert end.get("cut_short")
    assert not end.get("interrupted"), "the final reads must still take place"


@pytest.mark.deep
def test_a_slow_recovery_is_announced_but_is_not_a_finding(tmp_path, capsys):
    resume = "threading.Timer(25, setattr, (Client, 'admit', Client.admit)).start()"
    result = hunt(tmp_path, plugin(tmp_path, f"{resume}; {STOP_SERVING}", lies=False))
    assert (result.findings, result.unconfirmed) == ((), ())
    err = capsys.readouterr().err
    assert err.index("may be stuck") < err.index("has recovered")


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


@pytest.mark.deep
@pytest.mark.parametrize("lies", [False, True])
def test_a_crash_on_a_shared_cluster_keeps_the_verdict_of_the_first_run(lies, tmp_path):
    path = plugin(tmp_path, lies=lies)
    with Path(path).open("a") as file:
        file.write("Client.cas = lambda *_: ctypes.string_at(0)\n")
    settings = {"system": "own-service", "load": (path,), "on": "local", "nodes": 1}
    catalogs = Catalogs()
    first, later = (
        Target(
            [name], {**settings, "nemesis": "none", "rate": 100.0}, catalogs.of((path,))
        ).configuration(ConfigurationChoice(seed, goal=Smoke(name)))
        for seed, name in enumerate(["register", "cas-register"])
    )
    with cluster_workers.ClusterWorkers(1) as workers:
        workers.start(Run(1, first, str(tmp_path / "runs"), later=(later,)))
        while not (replies := workers.replies(0.2)):
            pass
    (reply,) = replies
    assert reply.value.invalid if lies else reply.value.valid
    assert bool(reply.client_crash) != lies  # nothing runs after a failure
    checked = [each.value.spec.workload for each in reply.later]
    assert checked == ([] if lies else ["cas-register"])
