"""``--on netns`` as an ordinary user, whose test runs in a child process in a user namespace."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
import textwrap
from pathlib import Path

import pytest

from splitbrain.substrates.lossy_disk.client import why_impossible
from tests.commands.conftest import wait_for

pytestmark = pytest.mark.processes

EXAMPLE = Path(__file__).parents[2] / "examples" / "own_service"
PLUGIN = EXAMPLE / "own_service.py"
SERVICE = ("--load", PLUGIN, "--system", "own-service", "--on", "netns", "--nodes", 3)
PARAMETERS = {
    "delay": {"delay_ms": 50},
    "corruption": {"corrupt": 0.2},
    "client-delay": {"delay_ms": 100},
}
PREAMBLE = f"""
import os, socket, sys
import pytest
import splitbrain as sb
sys.path.insert(0, {str(EXAMPLE)!r})
from own_service import Client, OwnService

SETTINGS = dict(on="netns", nodes=3, time_limit=3, seed=1, faults=[(1, 2, "partition", "n3")])
"""


@pytest.fixture
def user(tool, ordinary_user):
    tool.prefix = ordinary_user
    return tool


def run_pytest(user, source, *options):
    (user.directory / "test_it.py").write_text(PREAMBLE + textwrap.dedent(source))
    argv = [*user.prefix, sys.executable, "-m", "pytest", "-q", "-W", "error", "-rs", *options]
    completed = subprocess.run(
        argv, cwd=user.directory, env=user.environment(), capture_output=True, text=True
    )
    assert completed.returncode == 0, completed.stdout + completed.stderr
    assert "skipped" not in completed.stdout, completed.stdout


def start_long_run(user):
    child = user.start("run", "register", *SERVICE, "--nemesis", "none", "--time-limit", 100)
    history = user.run_directory() / "history.jsonl"
    wait_for(lambda: history.exists() and '"ok"' in history.read_text(), "an operation")
    return child


def test_faults_of_the_network_and_the_disk_take_effect(user):
    faults = ["partition", "delay", "corruption", "client-delay", "kill"] + (
        [] if why_impossible() else ["power"]
    )
    rows = [
        (at, at + 0.7, fault, "n1", PARAMETERS.get(fault, {}))
        for at, fault in enumerate(faults, 1)
    ]
    source = f"""
    @pytest.mark.splitbrain(
        "register", load={str(PLUGIN)!r}, system="own-service", on="netns", nodes=3, seed=1,
        faults={rows!r}, time_limit=8,
    )
    def test_valid(): pass
    """
    run_pytest(user, source, "-n", "1")  # a worker of pytest-xdist has another thread
    result = json.loads((user.run_directory() / "result.json").read_text())
    counts = result["checkers"]["earned"]["stats"]["faults"]
    assert [fault for fault in faults if counts[fault]["effective"]] == faults
    assert (user.run_directory() / "report.html").exists()
    assert not user.labelled()


@pytest.mark.deep
def test_python_callers_keep_their_network(user):
    source = """
    def test_objects_run_in_a_fork():
        is_stale = True

        class Stale(OwnService):
            def program(self, spec, node, links):
                program = super().program(spec, node, links)
                argv = (*program.argv, "--stale") if is_stale else program.argv
                return sb.Program(name="kv", argv=argv, files=program.files)

        network, states = os.readlink("/proc/self/ns/net"), []
        with socket.create_server(("127.0.0.1", 0)) as server:
            result = sb.run("register", system=Stale, progress=states.append, **SETTINGS)
            socket.create_connection(server.getsockname()).close()
        assert result.invalid and result.history and result.anomalies[0].kind
        assert any(state.faults == ("partition",) for state in states)
        assert os.readlink("/proc/self/ns/net") == network

    def test_files_that_clients_write_are_flushed(tmp_path):
        class Logging(Client):
            def close(self):
                log.write("closed;")

        with open(tmp_path / "log", "w") as log:
            log.write("header;")
            system = type("S", (OwnService,), dict(client=Logging))
            sb.run("register", system=system, on="netns", nodes=1, nemesis="none", time_limit=0.5)
        assert (tmp_path / "log").read_text().startswith("header;closed;")

    def test_errors_keep_their_class():
        class Broken(OwnService):
            def program(self, spec, node, links):
                return sb.Program(name="kv", argv=("false",))

        with pytest.raises(sb.CannotError, match="n[123]") as raised:
            sb.run("register", system=Broken, **SETTINGS)
        assert "partial history" in raised.value.__notes__[-1]

    def test_a_crash_is_not_a_verdict():
        class Crashing(Client):
            def get(self, key):
                os._exit(0)

        with pytest.raises(sb.HarnessError, match="exited unexpectedly"):
            sb.run("register", system=type("S", (OwnService,), dict(client=Crashing)), **SETTINGS)

    def test_an_error_in_a_callback_aborts_the_run():
        with pytest.raises(ZeroDivisionError):
            sb.run("register", system=OwnService, progress=lambda _: 1 / 0, **SETTINGS)

    def test_a_plugin_sees_the_patches_of_the_test(splitbrain_run, monkeypatch, tmp_path):
        monkeypatch.setattr(Client, "get", lambda self, key: None)
        plugin = tmp_path / "plugin.py"
        plugin.write_text("from own_service import SYSTEMS")
        assert splitbrain_run("register", load=plugin, system="own-service", **SETTINGS).invalid

    def test_an_open_grpc_channel_is_rejected():
        import grpc

        with grpc.insecure_channel("unix:unused.sock"):
            with pytest.raises(sb.Unsupported, match="processes .gRPC"):
                sb.run("register", system=OwnService, **SETTINGS)
    """
    run_pytest(user, source)
    assert not user.labelled()
    assert not user.links()


@pytest.mark.deep
def test_a_program_with_threads_is_rejected_with_a_command_that_runs_it(user):
    source = """
    import _thread, threading, time
    _thread.start_new_thread(time.sleep, (1000,))
    threading.Thread(target=time.sleep, args=(1000,), name="janitor", daemon=True).start()
    try:
        print(sb.run("register", system=OwnService, **SETTINGS).verdict)
    except sb.Unsupported as error:
        print(error)
    """
    (user.directory / "program.py").write_text(PREAMBLE + textwrap.dedent(source))

    def output_of(*argv):
        return subprocess.check_output(
            [*user.prefix, *argv], cwd=user.directory, env=user.environment(), text=True
        )

    message = output_of(sys.executable, "program.py")
    assert "(janitor, native thread python" in message
    assert output_of("sh", "-c", message.rpartition(": ")[2]) == "valid\n"


def test_the_first_signal_ends_the_run_with_a_verdict(user):
    child = start_long_run(user)
    os.killpg(child.pid, signal.SIGINT)  # as the terminal does
    output, errors = child.communicate(timeout=60)
    assert "interrupted" in output, errors
    assert (user.run_directory() / "report.html").exists()
    assert not user.labelled()


@pytest.mark.deep
def test_the_next_run_heals_a_killed_one(user):
    child = start_long_run(user)
    child.kill()
    child.wait()
    assert user.links()
    completed = user.call("run", "register", *SERVICE, "--nemesis", "none", "--time-limit", 1)
    assert completed.returncode == 0, completed.stdout + completed.stderr
    assert not user.links()
    assert not user.labelled()


def test_forbidden_user_namespaces_are_reported_with_the_remedy(user):
    """The limit is set inside a new user namespace, and affects only that."""
    forbid = 'echo 0 > /proc/sys/user/max_user_namespaces && exec "$@"'
    user.prefix = (
        *("unshare", "--user", "--map-user=20160", "--map-group=20160", "--keep-caps"),
        *("sh", "-c", forbid, "sh", "setpriv", "--inh-caps=-all", "--ambient-caps=-all"),
    )
    remedy = "sudo sysctl -w user.max_user_namespaces=10000"
    completed = user.call("run", "register", *SERVICE, "--nemesis", "partition")
    assert completed.returncode == 4
    assert completed.stderr.endswith(f"{remedy}\n")
    assert not user.store.exists()
    assert remedy in user.call("doctor", "--details").stdout


@pytest.mark.deep
def test_the_workloads_of_a_hunt_share_a_cluster(user):
    arguments = ("--nemesis", "none", "--time-limit", 0.5, "--jobs", 1, "--minutes", 0.05)
    completed = user.call(
        "hunt", "register", "set", *SERVICE, *arguments, "--json", timeout_s=200
    )
    tried = json.loads(completed.stdout)["tried"]
    assert tried["workloads"].keys() == {"register", "set"}, completed.stderr
    assert not user.labelled()
