"""Every fault that containers support is injected, proven, independently confirmed and healed."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from splitbrain.contracts.fault import Fault, Shape
from splitbrain.substrates.docker.substrate import DockerSubstrate
from tests.nemesis.conftest import ALL_SHAPES, NODES, Stand, effects, on_stand
from tests.substrates.conftest import no_containers

pytestmark = [pytest.mark.processes, pytest.mark.docker]

PROCESS = ("kill", "power", "pause", "oom")
CLOCK = ("clock-jump", "clock-strobe", "clock-drift")
CHANCE = {
    "loss": {"loss": 0.3},
    "duplication": {"duplicate": 0.4},
    "reordering": {"reorder": 0.4},
}
DISKS = ("disk-error", "disk-full", "bit-flip", "truncate", "stale-block")
OTHERS = (
    "partition",
    "one-way",
    "client-links",
    "delay",
    "rate",
    "corruption",
    "disk-slow",
    "cpu",
)
SIZES = {"delta_ms": 60_000.0, "period_ms": 40.0, "rate": 0.1}
BOTH = (("n1", "n2"), ("n2", "n1"))


@pytest.fixture
def docker(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Callable[..., None]:
    """Runs a test body on a three-container cluster, isolated from the user's own state."""
    if reason := no_containers():
        pytest.skip(f"docker: {reason}")
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.delenv("XDG_RUNTIME_DIR", raising=False)

    def run(body: Any, **options: Any) -> None:
        options.setdefault("nodes", NODES[:3])
        on_stand(DockerSubstrate(), body, tmp_path / "run", **options)

    return run


def require(*faults: str) -> None:
    """Skip the test if any of these faults is unavailable."""
    missing = DockerSubstrate().missing
    for fault in faults:
        if Fault(fault) in missing:
            pytest.skip(f"{fault}: {missing[Fault(fault)]}")


async def connects(stand: Stand, i: str, j: str) -> bool:
    """Return whether an independent program can open a TCP connection from i to j."""
    host, _, port = stand.testbed.node(j).address.rpartition(":")
    script = f"import socket; socket.create_connection(({host!r}, {port}), 0.7)"
    return (await stand.testbed.node(i).exec(["python3", "-c", script])).code == 0


async def reaches(stand: Stand, j: str) -> bool:
    """Return whether this machine, where the clients run, can open a TCP connection to j."""
    host, _, port = stand.testbed.node(j).address.rpartition(":")
    try:
        async with asyncio.timeout(0.7):
            _, writer = await asyncio.open_connection(host, int(port))
    except (OSError, TimeoutError):
        return False
    writer.close()
    return True


def test_every_supported_fault_is_covered_by_this_file() -> None:
    if no_containers():
        pytest.skip(f"docker: {no_containers()}")
    tested = {*PROCESS, *CLOCK, *CHANCE, *DISKS, *OTHERS}
    assert {str(fault) for fault in DockerSubstrate().supports} <= tested


async def cut_and_join(stand: Stand, shape: str) -> None:
    value = await stand.start("partition", shape=shape)
    cut = [tuple(pair) for pair in value["parameters"]["cut"]]
    assert effects(value) == [True] * len(cut)
    links = tuple((i, j) for i in stand.testbed.nodes for j in stand.testbed.nodes if i != j)
    reached = await stand.testbed.net.reach(links, timeout_s=0.5)
    assert {link for link in links if not reached[link]} == set(cut)
    open_link = next((i, j) for i, j in links if (i, j) not in cut and (j, i) not in cut)
    assert not await connects(stand, *cut[0])
    assert await connects(stand, *open_link)
    assert effects(await stand.stop("partition")) == [True] * len(cut)
    assert await connects(stand, *cut[0]), "new connections must work immediately after healing"


@pytest.mark.deep
def test_a_partition_cuts_exactly_its_links(docker: Callable[..., None]) -> None:
    """``test_contract`` covers some of these shapes on all substrates."""
    require("partition", "one-way")

    async def body(stand: Stand) -> None:
        for shape in ALL_SHAPES:
            await cut_and_join(stand, shape)

    docker(body, nodes=NODES)


async def cut_off_clients(stand: Stand) -> None:
    net = stand.testbed.net
    for link in (("client", "n1"), ("n1", "client")):
        assert await reaches(stand, "n1")
        await net.cut("c", (link,))
        assert (await net.reach((link, ("n2", "n1")))) == {link: False, ("n2", "n1"): True}
        assert not await reaches(stand, "n1")
        assert await reaches(stand, "n2")
        assert await connects(stand, "n2", "n1")
        await net.heal("c")
    assert await reaches(stand, "n1")


async def write_ms(stand: Stand, key: str) -> float:
    """Return the latency of the fastest of three writes."""
    session = await stand.running.kv(await stand.leader())
    latencies_ms = []
    for number in range(3):
        start = time.monotonic()
        await session.put(key, number)
        latencies_ms.append((time.monotonic() - start) * 1000)
    return min(latencies_ms)


@pytest.mark.deep
def test_process_clock_and_disk_faults_take_effect(docker: Callable[..., None]) -> None:
    require(*PROCESS[:3], *CLOCK, "disk-slow", "cpu")

    async def body(stand: Stand) -> None:
        async def off_ms(name: str) -> float:
            observation = await stand.testbed.node(name).observe()
            assert observation.wall_ns is not None
            return (observation.wall_ns - observation.base_wall_ns) / 1e6

        name = await stand.other()
        for fault in PROCESS:
            if Fault(fault) in DockerSubstrate().missing:
                continue
            assert effects(await stand.start(fault, name)) == [True], fault
            expected = "stopped" if fault == "pause" else "absent"
            assert (await stand.testbed.node(name).observe()).process == expected
            assert effects(await stand.stop(fault)) == [True], fault
            assert (await stand.testbed.node(name).observe()).process == "running"

        for fault in CLOCK:
            assert effects(await stand.start(fault, name, **SIZES)) == [True], fault
            if fault == "clock-jump":
                assert await off_ms(name) == pytest.approx(60_000, abs=1000)
            else:
                assert effects(await stand.stop(fault)) == [True], fault
        await stand.heal()
        assert abs(await off_ms(name)) < 500

        quick_ms = await write_ms(stand, "disk")
        await stand.start("disk-slow", "all", extra_ms=quick_ms + 300.0)
        assert await write_ms(stand, "disk") > quick_ms + 250
        await stand.stop("disk-slow")
        assert await write_ms(stand, "disk") < quick_ms + 250

        await stand.load()
        await stand.start("cpu", await stand.leader(), cores=0.02)
        await asyncio.sleep(1.5)
        assert effects(await stand.stop("cpu")) == [True]
        assert stand.testbed.crashes() == ()

    docker(body)


@pytest.mark.deep
@pytest.mark.parametrize("fault", DISKS)
def test_disk_failures_and_data_corruption_take_effect(
    fault: str, docker: Callable[..., None]
) -> None:
    require(fault)

    async def body(stand: Stand) -> None:
        await stand.load()
        name = await stand.other()
        start_value, stop_value = await stand.start(fault, name), await stand.stop(fault)
        assert True in (*effects(start_value), *effects(stop_value)), (
            "a delayed failure must be reported when the fault stops"
        )
        await stand.heal()
        session = await stand.running.kv(name)
        assert (await stand.testbed.node(name).observe()).process == "running"
        await session.put("after", fault)

    docker(body)


SERVE = (
    "import socket, time; s = socket.create_server(('', 7)); c = s.accept()[0]; c.recv(1);"
    "t = time.monotonic(); n = 1;\nwhile d := c.recv(65536): n += len(d)\n"
    "print(n, time.monotonic() - t)"
)


async def transfer_s(stand: Stand, size: int) -> float:
    """Return the seconds that it takes to send ``size`` bytes from n1 to n2."""
    n1, n2 = stand.testbed.node("n1"), stand.testbed.node("n2")
    script = SERVE.replace("7", "20999", 1)
    serving = asyncio.create_task(n2.exec(["python3", "-c", script], timeout_s=30))
    host = n2.address.rpartition(":")[0]
    send = (
        "import socket, time\nfor _ in range(100):\n  try: s = socket.create_connection("
        f"({host!r}, 20999), 3); break\n  except OSError: time.sleep(0.1)\n"
        f"s.sendall(bytes({size})); s.close()"
    )
    assert (await n1.exec(["python3", "-c", send], timeout_s=30)).code == 0
    count, seconds = (await serving).out.split()
    assert int(count) == size
    return float(seconds)


@pytest.mark.deep
def test_link_faults_take_effect(docker: Callable[..., None]) -> None:
    """Cut, delay and degrade the links in turn, on the same containers."""
    require("partition", "one-way", "client-links", "delay", "rate", "corruption", *CHANCE)

    async def body(stand: Stand) -> None:
        await cut_and_join(stand, "one-way-in")
        await cut_off_clients(stand)
        net = stand.testbed.net
        assert effects(await stand.start("delay", "n1", delay_ms=80, jitter_ms=10)) == [True]
        assert (await net.round_trip_ms("n1", "n2") or 0) >= 160
        await stand.stop("delay")
        trips = [await net.round_trip_ms("n1", "n2") or 1e9 for _ in range(5)]
        assert min(trips) < 160

        for fault, sizes in CHANCE.items():
            await stand.start(fault, "all", **sizes)
            await asyncio.sleep(2.5)
            assert effects(await stand.stop(fault)) == [True], fault

        before = await net.counts()
        await net.shape("c", BOTH, Shape(corrupt=0.5))
        await asyncio.sleep(2)
        after = await net.counts()
        await net.heal("c")
        for link in BOTH:
            sent = after[link].sent - before[link].sent
            assert sent > 20
            arrived = after[link].received - before[link].received
            assert 0.2 * sent < arrived < 0.8 * sent, (
                "corrupted packets must fail their checksum"
            )

        unlimited_s = await transfer_s(stand, 60_000)
        await net.shape("r", BOTH, Shape(rate_kbps=200))
        limited_s = await transfer_s(stand, 60_000)
        assert limited_s > max(1.2, unlimited_s)
        await net.heal("r")
        assert await transfer_s(stand, 60_000) < limited_s / 2

    docker(body)


@pytest.mark.deep
def test_faults_that_are_not_injected_are_reported_as_ineffective(
    docker: Callable[..., None],
) -> None:
    require(*PROCESS[:3], *CLOCK, "partition", "delay", *CHANCE)

    async def body(stand: Stand) -> None:
        await stand.load()
        for fault in PROCESS:
            if Fault(fault) not in DockerSubstrate().missing:
                assert effects(await stand.start(fault, "n1")) == [False], fault
                await stand.stop(fault)
        for shape in ("isolate-leader", "one-way-out"):
            value = await stand.start("partition", shape=shape)
            assert set(effects(value)) == {False}, shape
            await stand.stop("partition")
        for fault in CLOCK:
            assert effects(await stand.start(fault, "n1", **SIZES)) == [False], fault
            if fault != "clock-jump":
                await stand.stop(fault)
        assert effects(await stand.start("delay", "n1", delay_ms=400)) == [False]
        await stand.stop("delay")
        for fault, sizes in CHANCE.items():
            await stand.start(fault, "all", **sizes)
            await asyncio.sleep(2)
            assert effects(await stand.stop(fault)) == [False], fault
        await stand.start("cpu", "all", cores=0.01)
        await asyncio.sleep(2)
        assert set(effects(await stand.stop("cpu"))) == {False}

    docker(body, inert=True)
