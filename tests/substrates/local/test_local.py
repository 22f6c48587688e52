"""Behavior specific to local processes: ports, permissions, sessions, logs and directories."""

from __future__ import annotations

import asyncio
import os
import socket
import stat
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import pytest

from splitbrain.contracts.fault import Shape
from splitbrain.contracts.testbed import Program
from splitbrain.errors import (
    HarnessError,
    HostError,
    NodeFailed,
    RequestError,
    UnknownName,
    Unsupported,
)
from splitbrain.substrates.local.probes import probe_client
from splitbrain.substrates.proxy.client import Proxies
from splitbrain.substrates.real import node as node_module
from splitbrain.substrates.real.testbed import RealClocks
from splitbrain.substrates.tools import procfs
from splitbrain.substrates.tools.keeper import KEEPER_CGROUP
from splitbrain.substrates.tools.private import (
    LABEL_FILE,
    PRIVATE_DIRECTORY,
    private_path,
    remove_private,
)
from splitbrain.substrates.tools.process_tree import ProcessTree

pytestmark = pytest.mark.processes


def labelled(label: str) -> list[int]:
    """Return the PIDs of all processes with a run's label, except keepers."""
    pids = []
    for process in procfs.processes():
        environment = procfs.environment_of(process.pid)
        if environment.get(procfs.LABEL) == label and KEEPER_CGROUP not in environment:
            pids.append(process.pid)
    return pids


@pytest.fixture
def single_case(local_case):
    """One node without proxies, which starts quickly."""
    local_case.nodes = ("n1",)
    local_case.options["proxies"] = False
    return local_case


def test_nothing_is_left_after_a_run(local_case, monkeypatch, tmp_path) -> None:
    monkeypatch.setenv("TMPDIR", "/tmp")
    directories: list[str] = []

    async def body(testbed) -> None:
        socket_dir = Path(testbed.node("n1").control_path).parent
        directories.append(str(socket_dir))
        assert len(os.fsencode(testbed.node("n1").control_path)) < 100
        assert socket_dir.stat().st_mode & 0o777 == 0o700
        assert len(labelled(local_case.label)) == 4
        sessions = {os.getsid(pid) for pid in labelled(local_case.label)}
        assert len(sessions) == 4
        assert os.getsid(0) not in sessions

    local_case.run(body)
    assert labelled(local_case.label) == []
    assert not Path(directories[0]).exists()
    run = local_case.directory
    assert not (run / "data").exists()
    assert "toy started" in (run / "logs" / "n1.log").read_text()
    assert (run / "config" / "n1" / "toy.json").exists()


def test_data_is_outside_the_project(single_case, monkeypatch, tmp_path) -> None:
    subprocess.run(["git", "init", "-q", tmp_path], check=True)
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    monkeypatch.setattr(tempfile, "tempdir", None)
    monkeypatch.setenv("XDG_RUNTIME_DIR", "/dev/shm")

    async def body(testbed) -> None:
        data = Path(testbed.node("n1").data_dir)
        assert not data.is_relative_to("/dev/shm")
        git = await testbed.node("n1").exec(["git", "-C", str(data), "status"], timeout_s=30.0)
        assert git.code == 128
        if os.geteuid() == 0:
            assert all(parent.stat().st_mode & stat.S_IXOTH for parent in data.parents)
        else:
            assert data.parents[1].stat().st_mode & 0o777 == 0o700

    single_case.run(body)


def test_a_variable_chooses_the_parent_of_all_private_directories(single_case, monkeypatch):
    async def body(testbed) -> None:
        node = testbed.node("n1")
        assert (
            Path(node.control_path).parents[1] == Path(node.data_dir).parents[2] == Path(parent)
        )

    with tempfile.TemporaryDirectory(dir="/tmp") as parent:
        monkeypatch.setenv(PRIVATE_DIRECTORY, parent)
        single_case.run(body)
    for unusable in ("relative", "/long" * 20, parent):
        monkeypatch.setenv(PRIVATE_DIRECTORY, unusable)
        with pytest.raises(HostError, match=PRIVATE_DIRECTORY):
            single_case.run(body)


@pytest.mark.usefixtures("data_file_system")
def test_data_can_be_kept(single_case) -> None:
    single_case.options["keep-data"] = True

    async def body(testbed) -> None:
        os.mkdir(os.path.join(testbed.node("n1").data_dir, "mark"))

    single_case.run(body)
    assert (single_case.directory / "data" / "n1" / "mark").is_dir()


def test_data_that_cannot_be_removed_causes_only_a_warning(single_case, caplog) -> None:
    private = Path(private_path("data", single_case.label, holds_data=True))

    async def body(testbed) -> None:
        (private / LABEL_FILE).write_text("another run")

    try:
        single_case.run(body)
        assert f"{private} was not removed" in caplog.text
        assert not Path(private_path("sockets", single_case.label)).exists()
    finally:
        remove_private(str(private), "another run")


def test_a_run_without_a_directory_keeps_no_files(single_case) -> None:
    single_case.directory = None
    directories: list[Path] = []

    async def body(testbed) -> None:
        directories.append(Path(testbed.node("n1").data_dir))
        assert directories[0].is_dir()

    single_case.run(body)
    assert not directories[0].parents[1].exists()


def test_killing_a_node_also_kills_its_children(single_case) -> None:
    async def body(testbed) -> None:
        assert len(labelled(single_case.label)) == 2
        await testbed.node("n1").kill()
        assert labelled(single_case.label) == []

    single_case.run(body, grandchild=True)


def test_a_program_that_exits_at_startup_is_reported_with_its_log(single_case) -> None:
    async def body(testbed) -> None:
        node = testbed.node("n1")
        with pytest.raises(NodeFailed) as failed:
            await node.start(single_case.program(testbed, "n1", exit=3))
        assert "exit code 3" in str(failed.value)
        assert failed.value.log_tail == ("the toy is exiting at startup",)
        assert testbed.crashes() == ()
        assert node.state().status == "exited"
        await node.start(single_case.program(testbed, "n1"))
        assert (await node.observe()).process == "running"

    single_case.run(body, start=False)


def test_an_exit_during_a_restart_is_also_a_crash(single_case) -> None:
    async def body(testbed) -> None:
        node = testbed.node("n1")
        await node.kill()
        with pytest.raises(NodeFailed):
            await node.start(single_case.program(testbed, "n1", exit=4))
        (crash,) = testbed.crashes()
        assert (crash.reason, crash.incarnation) == ("exit code 4", 2)
        assert crash.log == ("the toy is exiting at startup",), (
            "only the last incarnation's log"
        )

    single_case.run(body)


def test_an_unresponsive_program_fails_to_start_and_is_killed(single_case, monkeypatch) -> None:
    monkeypatch.setattr(node_module, "READY_S", 0.3)

    async def body(testbed) -> None:
        silent = Program(name="silent", argv=("sleep", "600"), control=True)
        with pytest.raises(NodeFailed, match="did not respond"):
            await testbed.node("n1").start(silent)
        assert labelled(single_case.label) == []

    single_case.run(body, start=False)


@pytest.mark.parametrize(("fault", "status"), [("kill", "killed"), ("pause", "paused")])
def test_a_fault_during_startup_is_not_a_failure(single_case, fault, status) -> None:
    async def body(testbed) -> None:
        node = testbed.node("n1")
        silent = Program(name="silent", argv=("sleep", "600"), control=True)
        starting = asyncio.ensure_future(node.start(silent))
        await asyncio.sleep(0.1)
        await getattr(node, fault)()
        await starting
        assert node.state().status == status
        assert testbed.crashes() == ()

    single_case.run(body, start=False)


def test_an_external_kill_is_a_crash(single_case) -> None:
    async def body(testbed) -> None:
        (pid,) = labelled(single_case.label)
        os.kill(pid, 9)
        crashes = []
        while not crashes:
            await asyncio.sleep(0.01)
            crashes = list(testbed.crashes())
        assert crashes[0].reason == "signal SIGKILL"
        assert crashes[0].log
        with pytest.raises(ProcessLookupError):
            os.kill(pid, 0)  # the process was reaped, so there is no zombie

    single_case.run(body)


def test_a_node_that_ignores_sigterm_is_killed(single_case, monkeypatch) -> None:
    monkeypatch.setattr(node_module, "_STOP_S", 0.2)

    async def body(testbed) -> None:
        node = testbed.node("n1")
        script = "import signal,time;signal.signal(15,signal.SIG_IGN);print('ready',flush=True)"
        await node.start(
            Program(
                name="stubborn",
                argv=(sys.executable, "-c", script + ";time.sleep(600)"),
            )
        )
        while not await node.log_tail():  # noqa: ASYNC110 - polls a file
            await asyncio.sleep(0.01)
        await node.stop()
        assert node.state().status == "killed"
        assert testbed.crashes() == ()

    single_case.run(body, start=False)


def test_a_port_in_use_produces_a_one_line_error(single_case) -> None:
    async def body(testbed) -> None:
        node = testbed.node("n1")
        port = int(node.address.rpartition(":")[2])
        with socket.socket() as other_socket:
            other_socket.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            other_socket.bind(("127.0.0.1", port))
            other_socket.listen()
            with pytest.raises(HostError, match=f"port {port} is in use") as taken:
                await node.start(single_case.program(testbed, "n1"))
            assert "\n" not in str(taken.value)
        await node.start(single_case.program(testbed, "n1"))

    single_case.run(body, start=False)


def test_a_reserved_port_cannot_be_bound_by_accident(single_case) -> None:
    async def body(testbed) -> None:
        port = int(testbed.node("n1").address.rpartition(":")[2])
        with pytest.raises(OSError), socket.create_connection(("127.0.0.1", port), 0.2):
            pass
        with socket.socket() as other, pytest.raises(OSError):
            other.bind(("127.0.0.1", port))

    single_case.run(body, start=False)


@pytest.mark.parametrize(
    ("argv", "message"),
    [(("/nowhere/prog",), "No such file"), (("/etc/passwd",), "Permission denied")],
)
def test_a_program_that_cannot_be_run_produces_a_one_line_error(
    single_case, argv, message
) -> None:
    async def body(testbed) -> None:
        with pytest.raises(HostError, match=message) as caught:
            await testbed.node("n1").start(Program(name="x", argv=argv))
        assert "\n" not in str(caught.value)
        assert single_case.journal.acts[-1]["act"] == "start-process"

    single_case.run(body, start=False)


def test_a_run_directory_that_cannot_be_created_is_reported(single_case) -> None:
    single_case.directory = Path("/dev/null/run")

    async def body(testbed) -> None:
        raise AssertionError

    with pytest.raises(HostError, match="Not a directory"):
        single_case.run(body, start=False)
    assert not Path(private_path("sockets", single_case.label)).exists()


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"cut-mode": "melt"}, "mixed, hold or reset"),
        ({"proxies": "perhaps"}, "expected true or false"),
        ({"proxies": False, "clients": "cut"}, "cannot be used together"),
    ],
)
def test_invalid_options_are_rejected_before_anything_is_created(
    single_case, options, message
) -> None:
    single_case.options.update(options)

    async def body(testbed) -> None:
        raise AssertionError

    with pytest.raises(RequestError, match=message):
        single_case.run(body, start=False)
    assert single_case.journal.acts == []


def test_control_without_a_socket_is_unsupported(single_case) -> None:
    single_case.nodes = ("n1", "n2")

    async def body(testbed) -> None:
        node = testbed.node("n1")
        with pytest.raises(ConnectionError, match="is down"):  # such as a spare node
            await node.control("status", {})
        await node.start(Program(name="sleep", argv=("sleep", "600")))
        with pytest.raises(Unsupported, match="no control socket"):
            await node.control("status", {})
        assert (await node.observe()).process == "running"
        with pytest.raises(Unsupported, match="proxies"):
            await testbed.net.cut("a", (("n1", "client"),))
        with pytest.raises(UnknownName):
            await testbed.net.cut("a", (("n1", "n7"),))
        with pytest.raises(HarnessError, match="has never been started"):
            await testbed.node("n2").restart()

    single_case.run(body, start=False)


def test_faults_that_proxies_cannot_inject_are_rejected_with_a_remedy(local_case) -> None:
    async def body(testbed) -> None:
        net = testbed.net
        for shape in (Shape(loss=0.1), Shape(duplicate=0.1), Shape(reorder=0.1)):
            with pytest.raises(Unsupported, match="--on sim"):
                await net.shape("s", (("n1", "n2"),), shape)
        with pytest.raises(Unsupported, match="clients=cut"):
            await net.cut("c", (("client", "n1"),))
        assert net.faults == ()

    local_case.run(body, start=False)


def test_probes_detect_that_a_fault_was_not_injected(local_case, monkeypatch) -> None:
    """With the injectors disabled, the recorded state changes, but probes show no effect."""

    async def nothing(*_args, **_kwargs) -> None:
        pass

    async def body(testbed) -> None:
        await testbed.net.reach((("n1", "n2"), ("n2", "n1")), timeout_s=3)
        monkeypatch.setattr(Proxies, "set", nothing)
        monkeypatch.setattr(ProcessTree, "freeze", lambda *_: None)
        monkeypatch.setattr(RealClocks, "_set", nothing)
        links = (("n1", "n2"), ("n2", "n1"))
        await testbed.net.cut("a", links)
        await testbed.node("n1").pause()
        await testbed.clock.jump("n1", 5000)
        assert testbed.node("n1").state().status == "paused"
        assert await testbed.net.reach(links) == dict.fromkeys(links, True)
        observation = await testbed.node("n1").observe()
        assert observation.process == "running"
        assert abs(observation.wall_ns - observation.base_wall_ns) < 1e9
        monkeypatch.undo()
        monkeypatch.setenv("XDG_STATE_HOME", str(local_case.directory))

    local_case.run(body)


def test_probes_detect_a_pause_from_outside_splitbrain(local_case) -> None:
    async def body(testbed) -> None:
        pid = testbed.node("n1")._instance.journal_fields["pid"]
        os.kill(pid, 19)
        await asyncio.sleep(0.02)
        assert testbed.node("n1").state().status == "running"
        assert (await testbed.node("n1").observe()).process == "stopped"
        assert (await testbed.net.reach((("n2", "n1"),)))["n2", "n1"] is None

    local_case.run(body)


def test_latency_between_sites_persists_after_healing(local_case) -> None:
    local_case.nodes, local_case.topology = ("n1", "n2", "n3", "n4"), "3dc"
    local_case.options |= {"site-delay-ms": 100, "clients": "cut"}

    async def body(testbed) -> None:
        net = testbed.net
        # Wait until all are up
        await net.reach((("n1", "n4"), ("n1", "n2"), ("n2", "n1")), timeout_s=3)

        async def echo_ms(source: str, target: str) -> float:
            """Return the fastest of five echoes, because a busy machine slows some of them down."""
            return min([await net.round_trip_ms(source, target) for _ in range(5)])

        async def client_ms(node: str, near: str) -> float:
            port = int(testbed.client_address(node, near=near).rpartition(":")[2])
            trips_ms = []
            for _ in range(5):
                start = time.monotonic()
                assert (await probe_client(testbed.node(node), port, 5, 3.0)).answered
                trips_ms.append((time.monotonic() - start) * 1e3)
            return min(trips_ms)

        distant_ms = await echo_ms("n1", "n2")
        assert distant_ms >= 200
        assert await echo_ms("n1", "n4") < distant_ms / 2  # both in dc1
        await net.shape("slow", (("n1", "n2"), ("n2", "n1")), Shape(delay_ms=100))
        slow_ms = await echo_ms("n1", "n2")
        assert slow_ms >= 400
        await net.heal()
        assert 200 <= await echo_ms("n1", "n2") < (distant_ms + slow_ms) / 2
        assert await client_ms("n2", "n2") < distant_ms / 2
        assert await client_ms("n2", "n1") >= 200
        await net.cut("to", (("client", "n2"),), mode="hold")
        port = int(testbed.client_address("n2", near="n1").rpartition(":")[2])
        assert not (await probe_client(testbed.node("n2"), port, 6, 0.5)).arrived

    local_case.run(body)


TO, BACK = ("client", "n1"), ("n1", "client")


@pytest.mark.parametrize("mode", ["hold", "reset"])
def test_client_links_can_be_cut_and_probed(local_case, mode) -> None:
    local_case.nodes = ("n1", "n2")
    local_case.options |= {"clients": "cut", "cut-mode": mode}

    async def body(testbed) -> None:
        net = testbed.net
        assert testbed.client_address("n1") != testbed.node("n1").address
        links = (TO, BACK, ("client", "n2"), ("n1", "n2"))
        assert await net.reach(links, timeout_s=2) == dict.fromkeys(links, True)
        await net.cut("both", (TO, BACK))
        reached = await net.reach(links)
        assert reached == {TO: False, BACK: None, ("client", "n2"): True, ("n1", "n2"): True}
        await net.heal()
        assert all((await net.reach(links, timeout_s=2)).values())
        if mode == "hold":
            await net.cut("back", (BACK,))
            assert await net.reach((TO, BACK)) == {TO: True, BACK: False}
            await net.heal()
            await net.cut("to", (TO,))
            assert await net.reach((TO, BACK)) == {TO: False, BACK: None}
            await net.heal()
        await testbed.node("n1").pause()
        assert await net.reach((TO, BACK)) == {TO: None, BACK: None}

    local_case.run(body)


def test_a_dead_proxy_process_is_reported(local_case) -> None:
    async def body(testbed) -> None:
        (pid,) = labelled(local_case.label)
        os.kill(pid, 9)
        with pytest.raises(HarnessError, match="proxy process exited with signal SIGKILL"):
            await testbed.net.cut("a", (("n1", "n2"),))

    local_case.run(body, start=False)


def test_the_proxy_process_exits_when_its_input_closes() -> None:
    proxy = subprocess.Popen(
        [sys.executable, "-m", "splitbrain.substrates.proxy"],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
    )
    with proxy:
        proxy.stdin.write(b'{"id":1,"op":"ping"}\n{"id":2,"op":"dance"}\n')
        proxy.stdin.flush()
        assert proxy.stdout.readline() == b'{"id":1}\n'
        assert b"unknown operation" in proxy.stdout.readline()
        proxy.stdin.close()
        assert proxy.wait(5) == 0


def test_the_cut_mode_is_derived_from_the_seed(local_case) -> None:
    modes: list[dict[str, bool]] = []

    async def body(testbed) -> None:
        resets = {}
        for number in range(12):
            await testbed.net.cut(f"c{number}", (("n1", "n2"),))
            resets[f"c{number}"] = testbed.net._faults[f"c{number}"].reset
        modes.append(resets)

    local_case.run(body, start=False)
    local_case.run(body, start=False)
    assert modes[0] == modes[1]
    assert set(modes[0].values()) == {True, False}


def test_concurrent_runs_do_not_interfere(single_case, tmp_path) -> None:
    other_case = type(single_case)(single_case.substrate, tmp_path / "other")
    other_case.nodes, other_case.options = single_case.nodes, single_case.options

    async def body(testbed) -> None:
        other_testbed = await other_case.substrate.open(other_case.run_info())
        await other_testbed.node("n1").start(other_case.program(other_testbed, "n1"))
        assert other_testbed.node("n1").address != testbed.node("n1").address
        await other_testbed.close()
        assert labelled(other_case.label) == []
        assert (await testbed.node("n1").observe()).monotonic_ns is not None

    single_case.run(body)
