"""Clock faults on nodes whose programs know nothing about splitbrain."""

from __future__ import annotations

import asyncio
import json
import shutil
import sys
import time
from pathlib import Path

import pytest

import splitbrain as sb
from splitbrain.contracts.fault import Fault
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.testbed import Program
from splitbrain.substrates.clocks.client import ProgramClocks, impossible_faults, problems_here
from splitbrain.substrates.tools.procfs import LAUNCHER

pytestmark = pytest.mark.processes

SERVER = Path(__file__).with_name("clock_server.py").read_bytes()
HOUR_MS = 3_600_000


@pytest.fixture(autouse=True)
def can_patch() -> None:
    if problem := problems_here()["vdso"]:
        pytest.skip(problem)


def server(node) -> Program:
    argv = ("python3", f"{node.config_dir}/server.py", node.address)
    return Program(name="clock-server", argv=argv, files={"server.py": SERVER})


async def ask(address: str, way: str) -> float:
    while True:
        try:
            reader, writer = await asyncio.open_connection(*address.split(":"))
        except ConnectionRefusedError:
            await asyncio.sleep(0.02)
            continue
        writer.write(f"{way}\n".encode())
        try:
            return float(await reader.read())
        finally:
            writer.close()


def hours_ahead(seconds: float) -> int:
    return round((seconds - time.clock_gettime(time.CLOCK_REALTIME)) / 3600)


def on_two_nodes(case, body) -> None:
    async def main(testbed) -> None:
        await asyncio.gather(*(node.start(server(node)) for node in testbed.nodes.values()))
        await body(testbed, testbed.client_address("n1"), testbed.client_address("n2"))

    case.nodes, case.clock_faults = ("n1", "n2"), True
    case.run(main, start=False)


@pytest.mark.parametrize(
    "case",
    [
        "local",
        "netns",
        pytest.param("docker", marks=pytest.mark.docker),
        pytest.param("ssh", marks=pytest.mark.ssh),
    ],
    indirect=True,
)
def test_skew_covers_all_processes_of_one_node_and_survives_a_restart(case) -> None:
    async def body(testbed, skewed: str, other: str) -> None:
        node = testbed.node("n1")
        await ask(skewed, "wall")
        await testbed.clock.jump("n1", 2 * HOUR_MS)
        for way in ("wall", "gettimeofday", "time", "fork", "exec"):
            assert hours_ahead(await ask(skewed, way)) == 2, way
            assert hours_ahead(await ask(other, way)) == 0, way
        await node.pause()
        assert (await node.observe()).process == "stopped"
        await testbed.clock.jump("n1", HOUR_MS)
        await node.resume()
        assert hours_ahead(await ask(skewed, "wall")) == 3
        await node.kill()
        await testbed.clock.jump("n1", -5 * HOUR_MS)
        await node.restart()
        assert hours_ahead(await ask(skewed, "at-start")) == -2

        await testbed.clock.drift("n1", 20)
        while await ask(skewed, "monotonic") < await ask(other, "monotonic") + 5:
            pass
        before_s = await ask(skewed, "monotonic")
        await testbed.clock.reset("n1")
        assert await ask(skewed, "monotonic") >= before_s
        assert hours_ahead(await ask(skewed, "wall")) == 0
        assert not testbed.crashes()

    on_two_nodes(case, body)


def test_a_sleep_on_a_clock_that_is_behind_is_not_cut_short(local_case, monkeypatch) -> None:
    """This also covers pauses without cgroups, whose signals pass through the tracer."""
    monkeypatch.setattr("splitbrain.substrates.real.process.writable_cgroups", list)

    async def body(testbed, skewed: str, other: str) -> None:
        await testbed.clock.drift("n1", -0.99)
        while await ask(skewed, "monotonic") > await ask(other, "monotonic") - 0.2:
            pass
        await testbed.clock.reset("n1")
        assert await ask(skewed, "slept") >= 0.049
        await testbed.node("n1").pause()
        response = asyncio.create_task(ask(skewed, "wall"))
        await ask(other, "slept")
        assert not response.done()
        await testbed.node("n1").resume()
        await response

    on_two_nodes(local_case, body)


def test_libfaketime_skews_a_dynamically_linked_program(local_case) -> None:
    if problem := problems_here()["libfaketime"]:
        pytest.skip(f"libfaketime: {problem}")
    local_case.options["clock-method"] = "libfaketime"

    async def body(testbed, skewed: str, other: str) -> None:
        await testbed.clock.jump("n1", -HOUR_MS)
        assert [hours_ahead(await ask(each, "exec")) for each in (skewed, other)] == [-1, 0]
        await testbed.clock.strobe("n1", 3 * HOUR_MS, 20)
        seen = set()
        while len(seen) < 2:
            seen.add(hours_ahead(await ask(skewed, "wall")))
        assert seen == {-1, 2}
        await testbed.clock.reset("n1")
        assert hours_ahead(await ask(skewed, "wall")) == 0

    on_two_nodes(local_case, body)


def test_impossible_clock_faults_name_the_remedy() -> None:
    spec = TestSpec(workload="register")
    only_library = {"vdso": "ptrace is forbidden", "libfaketime": ""}
    assert impossible_faults(spec, {"vdso": "", "libfaketime": "it is missing"}) == {}
    assert list(impossible_faults(spec, only_library)) == [Fault.CLOCK_DRIFT]
    neither = impossible_faults(spec, {**only_library, "libfaketime": "it is missing"})
    assert len(neither) == 3
    assert "ptrace is forbidden; the libfaketime method" in neither[Fault.CLOCK_JUMP]


PLUGIN = """
import pathlib, socket, threading
import splitbrain as sb

SERVER = pathlib.Path({server!r}).read_bytes()
values, lock = {{}}, threading.Lock()

def ask(address):
    host, port = address.split(":")
    with socket.create_connection((host, int(port))) as connection:
        connection.sendall(b"{way}\\n")
        return float(connection.recv(100))

class Client:
    def __init__(self, address, timeout_s):
        self.address = address
    def get(self, key):
        ask(self.address)
        return values.get(key)
    def put(self, key, value):
        with lock:
            values[key] = value
    def cas(self, key, old, new):
        with lock:
            if values.get(key) != old:
                raise sb.Definite("cas-mismatch")
            values[key] = new

class Clock(sb.SystemUnderTest):
    name, client = "clock-server", Client
    def program(self, spec, node, links):
        argv = ("python3", node.config_dir + "/server.py", node.address)
        return sb.Program(name="clock", argv=argv, files={{"server.py": SERVER}})
    class Deployment(sb.Deployment):
        async def server_time(self, node):
            return ask(self.address(node)) if {reports_time} else None

SYSTEMS = {{"clock-server": Clock}}
"""
FAULTS = (
    (0.1, "start-clock-strobe", {"delta_ms": 60_000, "period_ms": 50}),
    (0.2, "stop-clock-strobe", {}),
    (0.3, "start-clock-jump", {"delta_ms": -60_000}),
    (0.4, "start-clock-drift", {"rate": 0.5}),
)


def run_faults(directory: Path, way: str, reports_time: bool):
    """Return the result of a run with all three faults, and the proofs of their starts."""
    server_path = str(Path(__file__).with_name("clock_server.py"))
    plugin, faults = directory / "plugin.py", directory / "faults.jsonl"
    plugin.write_text(PLUGIN.format(server=server_path, way=way, reports_time=reports_time))
    lines = (
        {"time_ns": int(at * 1e9), "f": f, "targets": ["n1"], "parameters": sizes, "id": f[-5:]}
        for at, f, sizes in FAULTS
    )
    faults.write_text("\n".join(map(json.dumps, lines)))
    result = sb.run(
        "register", system="clock-server", load=[str(plugin)], on="local", nodes=1,
        faults=str(faults), time_limit=2, results_dir=str(directory / "results"),
        options={"verify-clients": False},  # the clients keep the data themselves
    )  # fmt: skip
    starts = (op for op in result.history if op.f.startswith("start-") and "proof" in op.value)
    return result, [proof for op in starts for proof in op.value["proof"]]


@pytest.mark.parametrize(("reports_time", "source"), [(True, "server"), (False, "program")])
def test_each_fault_is_proven_by_the_best_source(reports_time, source, tmp_path) -> None:
    result, proofs = run_faults(tmp_path, "wall", reports_time)
    assert [proof.get("effective") for proof in proofs] == [True] * 3, proofs
    assert source in proofs[1]["observed"]
    assert result.verdict == "valid"


@pytest.mark.deep_except("system-call-False", "no-op-True")
@pytest.mark.parametrize("reports_time", [True, False])
@pytest.mark.parametrize("cause", ["system-call", "no-op"])
def test_a_clock_that_does_not_change_is_never_valid(
    cause, reports_time, tmp_path, monkeypatch
):
    if cause == "no-op":
        monkeypatch.setattr(ProgramClocks, "set", lambda *_: asyncio.sleep(0))
    result, proofs = run_faults(tmp_path, "wall" if cause == "no-op" else cause, reports_time)
    assert (result.verdict, result.result.reason) == ("unknown", "no-effect")
    assert proofs[1]["effective"] is False
    if cause == "system-call" and not reports_time:
        assert "reads the clock with a system call" in proofs[1]["observed"]


def test_the_clock_calls_of_a_launcher_are_no_evidence(local_case) -> None:
    async def body(testbed) -> None:
        script = "import time\nwhile True: time.clock_gettime(0); time.sleep(0.001)"
        for name, environment in (("n1", {}), ("n2", {LAUNCHER: "1"})):
            argv = (sys.executable, "-c", script)
            await testbed.node(name).start(
                Program(name="p", argv=argv, environment=environment)
            )
        assert (await testbed.clock.of_program("n1").read(wall=True, wait_s=60)).offset_ns == 0
        assert "did not read" in await testbed.clock.of_program("n2").read(
            wall=True, wait_s=0.3
        )

    local_case.nodes, local_case.clock_faults = ("n1", "n2"), True
    local_case.run(body, start=False)


def test_impossible_sizes_are_rejected_before_the_run(tmp_path) -> None:
    faults = tmp_path / "faults.jsonl"
    sizes = {"delta_ms": 1, "period_ms": 0}
    faults.write_text(
        json.dumps({"time_ns": 1, "f": "start-clock-strobe", "parameters": sizes})
    )
    with pytest.raises(sb.RequestError, match="period_ms is 0; expected a number from"):
        sb.run("register", on="sim", faults=str(faults), results_dir=None)
    with pytest.raises(sb.RequestError, match="clock-method does not apply"):
        sb.run("register", on="sim", options={"clock-method": "vdso"}, results_dir=None)


LANGUAGES = {
    "go": (
        "main.go",
        (
            'package main\nimport ("fmt"; "time")\nfunc main() { for { '
            "fmt.Println(time.Now().Unix()); time.Sleep(time.Millisecond) } }"
        ),
        "CGO_ENABLED=0 go run main.go",
    ),
    "java": (
        "Main.java",
        (
            "class Main { public static void main(String[] a) throws Exception { for (;;) { "
            "System.out.println(System.currentTimeMillis() / 1000); Thread.sleep(1); } } }"
        ),
        "java Main.java",
    ),
    "rustc": (
        "main.rs",
        (
            "use std::{thread, time::*}; fn main() { loop { "
            'println!("{}", UNIX_EPOCH.elapsed().unwrap().as_secs()); '
            "thread::park_timeout(Duration::from_millis(1)); } }"
        ),
        "rustc main.rs && ./main",
    ),
    "escript": (
        "main.erl",
        '\nmain(_) -> io:format("~p~n", [os:system_time(second)]), timer:sleep(1), main([]).',
        "escript main.erl",
    ),
}


@pytest.mark.deep
@pytest.mark.parametrize("language", LANGUAGES)
def test_other_runtimes_and_their_compilers_run_with_skewed_clocks(
    language, local_case
) -> None:
    if not shutil.which(language):
        pytest.skip(f"{language} is not on the PATH")
    name, source, command = LANGUAGES[language]

    async def body(testbed) -> None:
        node = testbed.node("n1")
        argv = ("sh", "-c", f"cd {node.config_dir} && {command}")
        await node.start(Program(name=language, argv=argv, files={name: source.encode()}))
        for delta_h, total_h in ((0, 0), (2, 2), (-5, -3)):
            await testbed.clock.jump("n1", delta_h * HOUR_MS)
            await testbed.clock.drift("n1", delta_h / 10)
            hours = []
            while hours != [total_h] * 19:
                assert not testbed.crashes(), await node.log_tail()
                await asyncio.sleep(0.05)
                hours = [hours_ahead(int(line)) for line in (await node.log_tail(20))[:-1]]

    local_case.nodes, local_case.clock_faults = ("n1",), True
    local_case.run(body, start=False)
