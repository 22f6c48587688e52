"""If Docker rejects a request or fails, the run prints one line, exits with 4, and leaves nothing."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

import splitbrain
from splitbrain.contracts.testbed import Testbed
from splitbrain.errors import HostError
from splitbrain.substrates.docker import engine as engines
from splitbrain.substrates.docker.engine import RUN, object_name
from tests.substrates.conftest import Case

from .conftest import DockerTool
from .fake_engine import FakeEngine

pytestmark = [pytest.mark.processes, pytest.mark.docker]
ARGUMENTS = "run register --on docker --nodes 2 --seed 1 --time-limit 60".split()  # noqa: SIM905


@pytest.fixture
def fake(tmp_path: Path, client: Any) -> Iterator[Callable[..., FakeEngine]]:
    """A factory for proxies in front of the real engine."""
    engines: list[FakeEngine] = []

    def make(*rules: tuple[str, Any]) -> FakeEngine:
        engines.append(FakeEngine(tmp_path / f"engine-{len(engines)}", *rules))
        return engines[-1]

    yield make
    for engine in engines:
        engine.close()


def failure_line(tool: DockerTool, *arguments: str, **environment: str) -> str:
    """Run a test that must fail with exit code 4, and return its error line."""
    result = tool.call(*ARGUMENTS, *arguments, timeout_s=120, **environment)
    assert result.returncode == 4, result.stdout + result.stderr
    assert "Traceback" not in result.stderr
    lines = [it for it in result.stderr.splitlines() if " op/s " not in it]
    assert lines[0].startswith("splitbrain: "), result.stderr
    assert "the partial history was saved in" in lines[1]
    assert len(lines) == 2, result.stderr
    return lines[0]


def assert_nothing_left(tool: DockerTool) -> None:
    """Assert that nothing from this test's runs is left. Objects from other runs are ignored."""
    runs = {f"splitbrain-{path.parent.name}-{path.name}" for path in tool.store.glob("*/*")}
    for kind in ("containers", "networks"):
        objects = getattr(tool.client, kind).list(
            **({"all": True, "ignore_removed": True} if kind == "containers" else {}),
            filters={"label": RUN},
        )
        remaining = [it for it in objects if _label(it).rpartition("-")[0] in runs]
        assert not remaining, remaining
    volumes = tool.client.volumes.list(filters={"label": RUN})
    assert not [it for it in volumes if _label(it).rpartition("-")[0] in runs]
    assert tool.labelled() == []
    assert tool.links() == []


def _label(item: Any) -> str:
    labels = item.attrs.get("Labels") or item.attrs.get("Config", {}).get("Labels") or {}
    return str(labels.get(RUN, ""))


def test_a_missing_image_is_reported(tool: DockerTool) -> None:
    line = failure_line(tool, "-o", "image=splitbrain-nothing:1")
    assert "no image 'splitbrain-nothing:1'" in line
    assert_nothing_left(tool)


OVERLAP = "Pool overlaps with other one on this address space"
HALF_WAY = [
    ("POST /v[^/]*/networks/create", (403, OVERLAP), OVERLAP),
    ("POST /v[^/]*/networks/create", (500, "no space left on device"), "no space left"),
    ("POST /v[^/]*/volumes/create", (500, "volume store is read-only"), "is read-only"),
    (r"POST /v[^/]*/containers/create.*-n2", (409, "name is already in use"), "in use"),
    ("POST /v[^/]*/containers/[0-9a-f]+/start", (500, "OCI runtime create failed"), "OCI"),
]


@pytest.mark.deep_except("*already in u*", "*OCI")
@pytest.mark.parametrize(("pattern", "act", "message"), HALF_WAY, ids=lambda it: str(it)[-24:])
def test_a_request_rejected_during_setup_is_reported_and_cleaned_up(
    pattern: str, act: Any, message: str, tool: DockerTool, fake: Callable[..., FakeEngine]
) -> None:
    engine = fake((pattern, act))
    line = failure_line(tool, DOCKER_HOST=engine.url)
    assert message in line
    assert_nothing_left(tool)


def test_heal_cleans_up_once_a_crashed_engine_is_back(
    tool: DockerTool, fake: Callable[..., FakeEngine]
) -> None:
    engine = fake(("POST /v[^/]*/containers/[0-9a-f]+/start", "die"))
    line = failure_line(tool, DOCKER_HOST=engine.url)
    assert "Docker" in line
    assert len(tool.links()) == 1, "the link file must remain for heal"
    result = tool.call("heal")
    assert result.returncode == 4
    assert "Docker is unreachable" in result.stdout
    engine.rules.clear()
    engine.dead = False
    result = tool.call("heal")
    assert result.returncode == 0, result.stdout
    assert "removed network" in result.stdout
    assert_nothing_left(tool)


def test_an_engine_that_also_hangs_during_cleanup_is_reported(
    docker_case: Case, fake: Callable[..., FakeEngine], monkeypatch: pytest.MonkeyPatch
) -> None:
    engine = fake(("POST /v[^/]*/networks/create", "hang"), ("(DELETE|kill)", "hang"))
    monkeypatch.setenv("DOCKER_HOST", engine.url)
    monkeypatch.setattr(engines, "TIMEOUT_S", 2.0)
    monkeypatch.setattr(engines, "SHORT_TIMEOUT_S", 0.2)

    async def never(_: Testbed) -> None:
        raise AssertionError("the testbed opened without a network")

    with pytest.raises(HostError, match="did not respond"):
        docker_case.run(never)


def test_an_engine_that_hangs_on_connect_is_reported_as_unreachable(
    fake: Callable[..., FakeEngine], monkeypatch: pytest.MonkeyPatch
) -> None:
    from splitbrain.substrates.docker.image import engine as first

    monkeypatch.setenv("DOCKER_HOST", fake((".", "hang")).url)
    monkeypatch.setattr(first, "_CONNECT_TIMEOUT_S", 1)
    with pytest.raises(
        HostError, match=r"cannot connect to the Docker engine at unix:.*timed out"
    ):
        first.connect()


def test_an_interrupted_event_stream_is_resumed(
    docker_case: Case, fake: Callable[..., FakeEngine], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The engine first returns an error instead of events, and later goes down briefly."""
    engine = fake(("GET /v[^/]*/events", (500, "no events now")))
    monkeypatch.setenv("DOCKER_HOST", engine.url)
    docker_case.nodes = ("n1", "n2")

    async def assert_noticed_later(testbed: Testbed, name: str) -> None:
        node = testbed.node(name)
        with contextlib.suppress(OSError, ValueError):
            await node.control("crash", {})
        await asyncio.sleep(0.5)
        assert node.state().status == "running", "the exit cannot be known without events"
        engine.rules.clear()
        engine.dead = False
        for _ in range(400):
            if node.state().status == "exited":
                break
            await asyncio.sleep(0.05)
        assert [crash.node for crash in testbed.crashes()] == [name]

    async def body(testbed: Testbed) -> None:
        await assert_noticed_later(testbed, "n1")
        engine.dead = True
        engine.cut()
        await assert_noticed_later(testbed, "n2")
        await testbed.node("n1").restart()
        await asyncio.sleep(0.5)
        assert testbed.node("n1").state().status == "running", (
            "old events must not affect a restarted node"
        )

    docker_case.run(body)


def test_a_failed_pause_is_retried(
    docker_case: Case, fake: Callable[..., FakeEngine], monkeypatch: pytest.MonkeyPatch
) -> None:
    engine = fake(("POST /v[^/]*/containers/[0-9a-f]+/pause", (500, "unable to freeze")))
    monkeypatch.setenv("DOCKER_HOST", engine.url)
    docker_case.nodes = ("n1",)

    async def body(testbed: Testbed) -> None:
        pausing = asyncio.ensure_future(testbed.node("n1").pause())
        for _ in range(5000):
            if any(request.endswith("/pause") for request in engine.requests):
                break
            await asyncio.sleep(0.002)
        engine.rules.clear()
        await pausing
        assert (await testbed.node("n1").observe()).process == "stopped"

    docker_case.run(body)


def test_a_foreign_container_with_the_same_name_is_not_removed(
    docker_case: Case, client: Any
) -> None:
    """Only labels determine what belongs to a run."""
    name = object_name(docker_case.label, "n2")
    image = f"splitbrain-node:{splitbrain.__version__}"
    other_container = client.containers.create(image, ["true"], name=name)

    async def never(_: Testbed) -> None:
        raise AssertionError("n2 must not have started")

    try:
        with pytest.raises(HostError, match="already in use"):
            docker_case.run(never)
        assert client.containers.get(other_container.id).name == name
    finally:
        other_container.remove(force=True)
    filters = {"label": f"{RUN}={docker_case.label}"}
    assert client.containers.list(all=True, filters=filters, ignore_removed=True) == []
    assert client.networks.list(filters=filters) == []
    assert client.volumes.list(filters=filters) == []


def test_heal_continues_after_the_engine_rejects_a_removal(
    docker_case: Case, client: Any, fake: Callable[..., FakeEngine]
) -> None:
    """One volume that cannot be removed must not prevent the removal of the others."""
    from splitbrain.substrates.docker.heal import remove_labelled

    label, labels = docker_case.label, {RUN: docker_case.label}
    volumes = [client.volumes.create(object_name(label, it), labels=labels) for it in "abc"]
    engine = fake((f"DELETE .*{volumes[1].name}", (500, "device or resource busy")))
    removed, left = remove_labelled(label, engine.url)
    assert len(removed) == 2
    assert len(left) == 1
    assert "busy" in left[0]
    with contextlib.suppress(Exception):
        volumes[1].remove()
