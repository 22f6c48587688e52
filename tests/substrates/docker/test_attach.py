"""Existing containers can have faults like any node, and are restored to their original state."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import os
import re
import signal
import time
from collections.abc import Awaitable, Callable, Mapping
from email.utils import parsedate_to_datetime
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

import pytest

from splitbrain.contracts.fault import Fault
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.testbed import Program, Testbed
from splitbrain.errors import HostError, RequestError, SplitbrainError, UnknownName, Unsupported
from splitbrain.results.logs import real_lines, started_wall_ns
from splitbrain.substrates.clocks.vdso import find_vdso, mappings, own_vdso
from splitbrain.substrates.docker.borrowed import make_targets
from splitbrain.substrates.docker.node import pid_mismatch
from splitbrain.substrates.docker.substrate import DockerSubstrate, node_names
from tests.commands.conftest import wait_for
from tests.substrates.driven import watcher_report

from .conftest import DockerTool, active_faults, faults_file, nemesis_ops
from .project import KILLED, NODES, OWN_SERVICE, PORT, Project

ANYTHING = Program(name="ignored by existing containers", argv=("false",))
LINKS = tuple(itertools.permutations(NODES, 2))


@pytest.fixture
def case(docker_case: Any, project: Project) -> Any:
    """A Case that attaches to the project's containers."""
    docker_case.options = {"compose": project.name}
    return docker_case


def nothing_was_created(client: Any, label: str) -> bool:
    return not client.containers.list(all=True, filters={"label": f"splitbrain.run={label}"})


def run(case: Any, body: Callable[[Any], Awaitable[None]]) -> None:
    async def main() -> None:
        testbed: Testbed = await case.substrate.open(case.run_info())
        try:
            await asyncio.gather(*(testbed.node(name).start(ANYTHING) for name in case.nodes))
            await body(testbed)
        finally:
            await testbed.close()

    case.substrate.run(main)


async def is_listening(address: str) -> bool:
    """Return whether the server is listening, which it does shortly after the container starts."""
    try:
        _, writer = await asyncio.open_connection(address, PORT)
    except ConnectionRefusedError:
        return False
    writer.close()
    return True


pytestmark = pytest.mark.docker


@pytest.mark.processes
def test_each_fault_takes_effect_and_is_fully_undone(project: Project, case: Any) -> None:
    async def body(testbed: Any) -> None:
        n1, n2, n3 = (testbed.node(name) for name in NODES)
        assert await testbed.net.reach(LINKS, timeout_s=5) == dict.fromkeys(LINKS, True)
        cut = (("n1", "n2"), ("n2", "n1"))
        await testbed.net.cut("p1", cut)
        await n2.pause()
        assert (await n2.observe()).process == "stopped"
        await n2.resume()
        assert "DROP" in project.rules("n2")
        first_start = (await n2.observe()).started
        await n2.kill()
        assert (await n2.observe()).process == "absent"
        await asyncio.sleep(1.5)  # Docker applies a restart policy within 0.1 s
        assert project.state("n2") == "exited"
        await n2.restart()
        assert (await n2.observe()).started not in ("", first_start)
        assert await testbed.net.reach(cut, timeout_s=0.3) == dict.fromkeys(cut, False)
        await testbed.net.heal("p1")
        assert await testbed.net.reach(LINKS, timeout_s=5) == dict.fromkeys(LINKS, True)
        assert (await n1.exec(["cat", "/server.py"])).out == (
            OWN_SERVICE / "server.py"
        ).read_bytes()
        with pytest.raises(Unsupported, match="does not change the resource limits"):
            await n1.host.starve()
        # Leave a cut, a kill and a pause for the testbed to heal.
        await testbed.net.cut("p2", (("n1", "n3"),))
        await n2.kill()
        await n3.pause()

    run(case, body)
    project.assert_as_before("n2")
    assert nothing_was_created(project.client, case.label)


@pytest.mark.processes
def test_paused_and_stopped_containers_return_to_that_state(
    project: Project, case: Any
) -> None:
    project.containers["n2"].pause()
    project.containers["n3"].kill()
    assert project.state("n3") == "exited"
    project.inspected_before = project.inspect()

    async def body(testbed: Any) -> None:
        assert await testbed.net.reach(LINKS, timeout_s=5) == dict.fromkeys(LINKS, True)
        for name in NODES:
            assert (await testbed.node(name).observe()).process == "running"
        await testbed.node("n3").exec(["sh", "-c", "echo hello >/proc/1/fd/1"])
        await asyncio.sleep(0.3)

    run(case, body)
    assert [project.state(node) for node in NODES] == ["running", "paused", "exited"]
    project.assert_as_before("n3")
    assert (case.directory / "logs" / "n3.log").read_text() == "hello\n"
    (line,) = real_lines(case.directory / "logs" / "n3.log", started_wall_ns(case.events))
    assert line.time_ns > 0


@pytest.mark.processes
def test_cuts_follow_nodes_that_restart_with_a_new_address(project: Project, case: Any) -> None:
    async def body(testbed: Any) -> None:
        await testbed.net.cut("p1", (("n2", "n1"),))
        old_addresses = [testbed.node(name).address for name in ("n2", "n3")]
        await testbed.node("n2").kill()
        await testbed.node("n3").kill()
        await testbed.node("n3").restart()  # Docker assigns the first free address
        assert await testbed.net.reach((("n3", "n1"),), timeout_s=5) == {("n3", "n1"): True}
        await testbed.node("n2").restart()
        assert {testbed.node(name).address for name in ("n2", "n3")} == set(old_addresses)
        reached = await testbed.net.reach(LINKS, timeout_s=1)
        assert [link for link in LINKS if not reached[link]] == [("n2", "n1")]
        assert testbed.links("n1")["n2"] == testbed.client_address("n2")
        with pytest.raises(ConnectionRefusedError):
            await asyncio.open_connection(testbed.node("n2").host.ip, 1)
        async with asyncio.timeout(30):
            while not await is_listening(testbed.node("n2").host.ip):  # noqa: ASYNC110
                await asyncio.sleep(0.05)

    run(case, body)
    project.assert_as_before("n2", "n3")


@pytest.mark.processes
@pytest.mark.parametrize("packets", ["host", "container"])
@pytest.mark.deep
def test_containers_are_restored_after_splitbrain_is_killed(
    packets: str, project: Project, tool: DockerTool
) -> None:
    path = faults_file(tool.directory / "faults.jsonl", *KILLED)
    arguments = [
        "run",
        "own-kv",
        "--system",
        "own-service",
        "--load",
        OWN_SERVICE / "own_service.py",
    ]
    names = [
        argument for it in project.containers.values() for argument in ("--container", it.name)
    ]
    path.write_text(re.sub('"(n[123])"', rf'"{project.name}_\1_1"', path.read_text()))
    child = tool.start(
        *arguments, "--on", "docker", *names, "--option", f"packets={packets}",
        "--faults", path, "--time-limit", "60",
    )  # fmt: skip
    store = tool.run_directory()

    def all_active() -> bool:
        assert child.poll() is None, child.communicate()
        return set(active_faults(store)) == {"partition", "pause", "kill"}

    wait_for(all_active, "all faults to be active")
    states = [project.state(node) for node in NODES]
    assert states == ["paused", "running", "exited"], nemesis_ops(store)
    child.kill()
    child.wait()
    report = watcher_report(store)
    assert f"restored container {project.name}_n1_1: resumed" in report
    assert f"restored container {project.name}_n3_1: started" in report
    assert tool.links() == []
    project.assert_as_before("n3")
    assert tool.call("heal").stdout == "nothing to heal\n"


@pytest.mark.processes
@pytest.mark.parametrize(
    ("packets", "ending"), [("container", "run"), ("host", "splitbrain"), ("host", "agent")]
)
def test_skewed_clocks_are_restored_however_the_run_ends(
    packets: str, ending: str, project: Project, tool: DockerTool, host: Any
) -> None:
    def hours_ahead(node: str) -> int:
        ip = project.inspect()[node]["NetworkSettings"]["Networks"][project.network.name]
        with contextlib.closing(HTTPConnection(ip["IPAddress"], PORT)) as connection:
            connection.request("GET", "/x", "null")
            date = parsedate_to_datetime(connection.getresponse().headers["Date"])
        return round((date.timestamp() - time.clock_gettime(time.CLOCK_REALTIME)) / 3600)

    def tracer_and_vdso() -> tuple[int, bytes]:
        pid = project.inspect()["n1"]["State"]["Pid"]
        status = Path(f"/proc/{pid}/status").read_text()
        start, end, _, _ = find_vdso(mappings(pid))
        with open(f"/proc/{pid}/mem", "rb") as memory:
            image = os.pread(memory.fileno(), end - start, start)
        return int(re.search(r"TracerPid:\t(\d+)", status)[1]), image

    path = faults_file(
        tool.directory / "faults.jsonl",
        (0.1, "clock-jump", ("n1",), {"delta_ms": 3_600_000}),
        (0.2, "clock-drift", ("n1",), {"rate": 0.3}),
    )
    child = tool.start(
        *("run", "own-kv", "--system", "own-service", "--load", OWN_SERVICE / "own_service.py"),
        *("--on", "docker", "--compose", project.name, "--option", f"packets={packets}"),
        *("--faults", path, "--time-limit", "6" if ending == "run" else "60"),
        # While its clocks are skewed, the primary stops at every system call. On a busy machine,
        # more clients would fill its queue with requests that have already timed out.
        *("--concurrency", "3", "--rate", "10", "--option", "op-timeout=10"),
    )
    store = tool.run_directory()
    wait_for(lambda: "clock-drift" in active_faults(store), "the faults to be active")
    assert [hours_ahead(node) for node in NODES] == [1, 0, 0]
    if ending == "run":
        assert child.wait() == 0, child.communicate()
    elif ending == "splitbrain":
        child.kill()
        wait_for(lambda: not tracer_and_vdso()[0], "the agent to release the container")
        watcher_report(store)  # it may have stopped the agent, and then finishes its work
    else:
        child.send_signal(signal.SIGSTOP)
        os.kill(tracer_and_vdso()[0], signal.SIGKILL)
        child.kill()
        child.wait()
        assert "_n1_1: clocks corrected" in watcher_report(store)
    child.communicate()
    assert hours_ahead("n1") == 0
    assert tracer_and_vdso() == (0, own_vdso().image)
    assert tool.call("heal").returncode == 0
    project.assert_as_before()


@pytest.mark.processes
def test_heal_does_not_touch_containers_that_the_user_has_since_stopped(
    project: Project, tool: DockerTool
) -> None:
    child = tool.start(
        *("run", "own-kv", "--system", "own-service", "--load", OWN_SERVICE / "own_service.py"),
        *("--on", "docker", "--compose", project.name, "--time-limit", "60"),
    )
    store = tool.run_directory()
    wait_for(lambda: (store / "history.jsonl").exists(), "the run to begin")
    child.send_signal(signal.SIGSTOP)
    project.containers["n1"].stop(timeout=1)
    project.containers["n2"].pause()
    child.kill()
    child.wait()
    assert tool.call("heal").returncode == 0
    assert [project.state(node) for node in NODES] == ["exited", "paused", "running"]


@pytest.mark.processes
def test_an_external_restart_of_a_killed_container_is_reported(
    project: Project, case: Any
) -> None:
    async def body(testbed: Any) -> None:
        await testbed.node("n2").kill()
        project.containers["n2"].start()
        with pytest.raises(
            HostError, match=r"other than splitbrain restarted it.* policy is always"
        ):
            await testbed.node("n2").restart()

    run(case, body)
    project.assert_as_before("n2")


def test_a_pid_outside_the_container_is_detected(project: Project) -> None:
    first, second = (project.inspect()[node] for node in ("n1", "n2"))
    assert pid_mismatch(first["Id"], first["State"]["Pid"]) == ""
    assert "does not belong to container" in pid_mismatch(first["Id"], second["State"]["Pid"])
    assert "does not belong to container" in pid_mismatch(first["Id"], os.getpid())


def test_container_names_are_resolved_and_invalid_ones_rejected(project: Project) -> None:
    def names_of(**options: Any) -> tuple[str, ...]:
        return node_names(TestSpec(workload="", options=options))

    names = [it.name for it in project.containers.values()]
    assert names_of(compose=project.name) == NODES
    assert names_of(containers=",".join(reversed(names))) == tuple(reversed(names))
    assert names_of(containers=project.containers["n1"].id[:12]) == (names[0],)
    with pytest.raises(UnknownName, match=f"did you mean {project.name}"):
        names_of(compose=project.name[:-1])
    with pytest.raises(UnknownName, match=names[0]):
        names_of(containers=names[0].removesuffix("_1"))
    with pytest.raises(RequestError, match="listed twice"):
        names_of(containers=f"{names[0]},{project.containers['n1'].id[:12]}")
    with pytest.raises(HostError, match="docker compose -p no-such-project-0 up -d"):
        names_of(compose="no-such-project-0")
    with pytest.raises(RequestError, match="cannot be used together"):
        names_of(compose="a", containers="b")
    with pytest.raises(RequestError, match="Remove the option"):
        names_of(compose=project.name, memory="256m")


def test_faults_that_would_modify_existing_containers_are_rejected() -> None:
    spec = TestSpec(workload="", substrate="docker", options={"compose": "x"})
    impossible = DockerSubstrate().impossible(spec)
    assert {Fault.DISK_SLOW, Fault.POWER} <= impossible.keys()
    assert not impossible.keys() & {Fault.KILL, Fault.PAUSE, Fault.PARTITION, Fault.DELAY}
    assert DockerSubstrate().impossible(TestSpec(workload="", substrate="docker")) == {}


def container(
    networks: Mapping[str, str] | None = None,
    ports: tuple[str, ...] = ("80/tcp",),
    status: str = "running",
    labels: tuple[str, ...] = (),
    **host: Any,
) -> dict[str, Any]:
    """Return fake ``docker inspect`` output for a container."""
    ips = {"one": "10.0.0.2"} if networks is None else networks
    return {
        "Id": "f00",
        "Name": "/c",
        "State": {"Status": status},
        "Config": {
            "ExposedPorts": {port: {} for port in ports},
            "Labels": dict.fromkeys(labels, "x"),
        },
        "HostConfig": {"NetworkMode": "one", **host},
        "NetworkSettings": {"Networks": {name: {"IPAddress": ip} for name, ip in ips.items()}},
    }


NETWORKS = {
    "one": {"Driver": "bridge"},
    "two": {"Driver": "bridge"},
    "six": {"Driver": "bridge", "EnableIPv6": True},
    "far": {"Driver": "overlay"},
}
BOTH = {"one": "10.0.0.2", "two": "10.1.0.2"}


@pytest.mark.parametrize(
    ("first", "second", "message"),
    [
        (container(NetworkMode="host"), container(), "no network of its own"),
        (container(NetworkMode="container:f00"), container(), "no network of its own"),
        (container(AutoRemove=True), container(), "started with --rm"),
        (
            container(labels=("io.kubernetes.pod.uid",)),
            container(),
            "managed by Swarm or Kubernetes",
        ),
        (container(status="restarting"), container(), "in the state 'restarting'"),
        (container({"two": "10.1.0.2"}), container(), "no network in common .a: two; b: one"),
        (container({"six": "10.2.0.2"}), container({"six": "10.2.0.3"}), "has IPv6"),
        (container({"far": "10.3.0.2"}), container({"far": "10.3.0.3"}), "the overlay driver"),
    ],
)
def test_unsuitable_containers_are_rejected_with_a_reason(
    first: dict[str, Any], second: dict[str, Any], message: str
) -> None:
    with pytest.raises(SplitbrainError, match=message):
        make_targets({"a": first, "b": second}, NETWORKS, 0)


def test_ports_networks_and_restart_policies_are_read_from_the_container() -> None:
    published = {"PortBindings": {"81/tcp": None}, "RestartPolicy": {"Name": "always"}}
    first, second = make_targets(
        {"a": container(BOTH, ("80/tcp", "81/tcp"), **published), "b": container()}, NETWORKS, 0
    )
    assert (first.network, first.ip, first.port, first.restart_policy) == (
        "one",
        "10.0.0.2",
        81,
        "always",
    )
    assert (second.port, second.restart_policy, second.state) == (80, "", "running")
    (single,) = make_targets({"a": container(ports=())}, NETWORKS, 7)
    assert single.port == 7
