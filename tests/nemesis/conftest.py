"""Fixtures for the nemesis tests: a minitikv cluster on a testbed, and injectors with no effect."""

from __future__ import annotations

import asyncio
import inspect
import os
import random as global_random
from collections.abc import Awaitable, Callable, Mapping, Sequence
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest

from splitbrain.checkers.verdict import Result
from splitbrain.contracts.fault import Fault, Injection
from splitbrain.contracts.running import RunningSystem
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.test import Nemesis, RunContext
from splitbrain.contracts.testbed import RunInfo, Substrate, Testbed
from splitbrain.env.random import Random, Stream
from splitbrain.harness.context import NEMESIS_ONLY, Context
from splitbrain.harness.setup import LoopPacer
from splitbrain.history.history import History
from splitbrain.history.op import NEMESIS, Op
from splitbrain.nemesis.base import FaultContext, FaultInjector
from splitbrain.nemesis.packages import fault_packages
from splitbrain.results.runs import read_run
from splitbrain.runner import catalog
from splitbrain.runner.checking.evaluation import evaluate_run
from splitbrain.runner.faults import bundled_faults, faults_of, roles_and_shapes
from splitbrain.runner.resolve import resolve
from splitbrain.substrates.local import LocalSubstrate
from splitbrain.substrates.sim import SimSubstrate
from splitbrain.systems.minitikv.system import MinitikvSystem
from tests.runs import record_run, run_info

CATALOG = catalog.builtin()
NODES = ("n1", "n2", "n3", "n4", "n5")
MINITIKV = bundled_faults("minitikv")
ALL_ROLES, ALL_SHAPES = roles_and_shapes(MINITIKV.system, ())


def nemesis_of(run: RunContext, plugins: Mapping[str, Any] = {}) -> Nemesis:
    """Return a nemesis with the generic faults, minitikv's faults and the given plugins."""
    return fault_packages(run, faults_of(run.spec, MinitikvSystem(), plugins))[0].nemesis


class Inert:
    """A proxy that ignores some method calls, and replaces some attributes."""

    def __init__(
        self, inner: Any, ignored: Sequence[str], replacements: Mapping[str, Any]
    ) -> None:
        self._inner, self._ignored, self._replacements = inner, ignored, replacements

    def __getattr__(self, name: str) -> Any:
        if name in self._replacements:
            return self._replacements[name]
        if name in self._ignored:
            return self._nothing
        return getattr(self._inner, name)

    async def _nothing(self, *_: Any, **__: Any) -> None:
        """Do nothing."""


def make_inert(testbed: Testbed) -> Testbed:
    """Wrap the testbed so that injections have no effect. Its other methods still work."""
    nodes = {
        name: Inert(node, ("kill", "power", "pause", "starve", "throttle", "put"), {})
        for name, node in testbed.nodes.items()
    }
    replacements = {
        "nodes": nodes,
        "node": nodes.__getitem__,
        "net": Inert(testbed.net, ("cut", "shape"), {}),
        "clock": Inert(testbed.clock, ("jump", "strobe", "drift"), {}),
    }
    return Inert(testbed, ("slow_disk", "fail_disk"), replacements)  # type: ignore[return-value]


class InertSubstrate:
    """A substrate on whose testbeds faults have no effect."""

    def __init__(self, inner: Substrate) -> None:
        self._inner = inner

    def __getattr__(self, name: str) -> Any:
        return getattr(self._inner, name)

    async def open(self, info: RunInfo) -> Testbed:
        return make_inert(await self._inner.open(info))


class Stand:
    """A running cluster, and a nemesis to test on it.

    Attributes:
        testbed: the unwrapped testbed, for observations.
        values: the value of each start's completion, by id.
    """

    def __init__(self, testbed: Testbed, running: RunningSystem, run: RunContext) -> None:
        self.testbed, self.running, self.run = testbed, running, run
        self.nemesis = nemesis_of(run)
        self.values: dict[str, Any] = {}
        self._load: list[asyncio.Task[None]] = []

    async def leader(self) -> str:
        for _ in range(100):
            primaries = await self.running.primaries()
            if primaries:
                return primaries[0]
            await asyncio.sleep(0.1)
        raise AssertionError("no leader was elected")

    async def other(self) -> str:
        """Return a node that is not the leader."""
        leader = await self.leader()
        return next(name for name in self.run.spec.nodes if name != leader)

    async def invoke(self, f: str, value: Any) -> Mapping[str, Any]:
        completion = await self.nemesis.invoke(
            Op(process=NEMESIS, type="invoke", f=f, value=value)
        )
        assert (completion.process, completion.type, completion.f) == (NEMESIS, "info", f)
        return completion.value  # type: ignore[no-any-return]

    async def start(
        self,
        fault: str,
        *targets: str,
        id: str | None = None,  # noqa: A002
        **parameters: Any,
    ) -> Mapping[str, Any]:
        id_ = id or fault
        request = {"id": id_, "fault": fault, "targets": targets, "parameters": parameters}
        self.values[id_] = value = await self.invoke(f"start-{fault}", request)
        assert (value["id"], value["fault"]) == (id_, fault)
        return value

    async def stop(self, fault: str, *, id: str | None = None) -> Mapping[str, Any]:  # noqa: A002
        return await self.invoke(f"stop-{fault}", {"id": id or fault, "fault": fault})

    async def heal(self) -> None:
        await self.invoke("heal-all", None)

    async def load(self, sessions: int = 5) -> None:
        """Start clients that write continuously."""

        async def write(number: int) -> None:
            session = await self.running.kv(self.run.spec.nodes[number])
            for count in range(1_000_000):
                try:
                    await session.put(f"load-{number}", count)
                    if self.run.spec.substrate == "sim":
                        await asyncio.sleep(0.02)  # every write costs CPU time
                except Exception:  # noqa: BLE001  # faults can cause any error
                    await asyncio.sleep(0.05)

        self._load = [asyncio.create_task(write(number)) for number in range(sessions)]

    async def close(self) -> None:
        for task in self._load:
            task.cancel()
        if self._load:
            await asyncio.wait(self._load)
        await self.nemesis.teardown()
        await self.running.stop()


Body = Callable[[Stand], Awaitable[None]]


def on_stand(
    substrate: Substrate,
    body: Body,
    directory: Path | None = None,
    *,
    inert: bool = False,
    nodes: tuple[str, ...] = NODES,
    seed: int = 7,
    vocabulary: str = "kv",
    nemesis: tuple[str, ...] = (),
    topology: str = "",
    **settings: Any,
) -> None:
    """Run ``body`` on a new cluster, with ``settings`` as its options."""
    spec = TestSpec(
        workload="register",
        substrate=substrate.name,
        nodes=nodes,
        seed=seed,
        vocabulary=vocabulary,
        nemesis=nemesis,
        topology=topology,
        options={name.replace("_", "-"): value for name, value in settings.items()},
    )
    system, random = MinitikvSystem(), Random(seed)
    label = f"test-{os.getpid()}-{directory.parent.name}" if directory else "test"
    info = run_info(spec, directory, label=label, random=random, power=True)

    async def main() -> None:
        testbed = await substrate.open(info)
        try:
            running = await system.start(
                spec, testbed, random.child("system"), LoopPacer(testbed)
            )
            await running.ready()
            run = RunContext(
                spec=spec,
                testbed=make_inert(testbed) if inert else testbed,
                running=running,
                random=random.child("nemesis"),
                faults=substrate.supports & frozenset(system.faults.kinds),
                limits=system.faults.kinds,
                interval_s=5.0,
                election_s=system.timeouts(spec).election_s,
                serving=system.client_nodes(spec),
                data_files=system.server.data_files,
            )
            stand = Stand(testbed, running, run)
            try:
                await body(stand)
            finally:
                await stand.close()
        finally:
            await testbed.close()

    substrate.run(main)


def on(**options: Any) -> Callable[[Any], Any]:
    """Set the options of the simulated cluster on which an async test runs."""

    def set_options(test: Any) -> Any:
        test.options = options
        return test

    return set_options


@pytest.fixture
def stand() -> None:
    """A placeholder that ``pytest_pyfunc_call`` replaces with a ``Stand`` in async tests."""


def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> bool | None:
    """Run each async test inside a simulation."""
    test = pyfuncitem.obj
    if not inspect.iscoroutinefunction(test):
        return None
    arguments = {name: pyfuncitem.funcargs[name] for name in inspect.signature(test).parameters}
    parametrized = {
        name: arguments[name] for name in ("inert", "vocabulary") if name in arguments
    }
    options = {**getattr(test, "options", {}), **parametrized}
    on_stand(SimSubstrate(), lambda stand: test(**{**arguments, "stand": stand}), **options)
    return True


@pytest.fixture
def sim() -> Callable[..., None]:
    """A function that runs a test body on a simulated cluster."""

    def run(body: Body, **options: Any) -> None:
        on_stand(SimSubstrate(), body, **options)

    return run


@pytest.fixture
def local(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Callable[..., None]:
    """A function that runs a test body on three local processes, isolated from user files."""
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.delenv("XDG_RUNTIME_DIR", raising=False)

    def run(body: Body, **options: Any) -> None:
        options.setdefault("nodes", NODES[:3])
        on_stand(LocalSubstrate(), body, tmp_path / "run", **options)

    return run


@pytest.fixture
def docker(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Callable[..., None]:
    """A function that runs a test body on three containers. Skips if Docker is unusable."""
    from splitbrain.substrates.docker.substrate import DockerSubstrate

    substrate = DockerSubstrate()
    if reason := substrate.missing.get(Fault.OOM):
        pytest.skip(f"docker: {reason}")
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))

    def run(body: Body, **options: Any) -> None:
        options.setdefault("nodes", NODES[:3])
        on_stand(substrate, body, tmp_path / "run", **options)

    return run


def effects(value: Mapping[str, Any]) -> list[Any]:
    """Return each proof's mask if it has one, or else its ``effective`` value."""
    return [proof.get("masked") or proof.get("effective") for proof in value["proof"]]


def nemesis_operations(directory: Path) -> list[tuple[Op, Op]]:
    """Return a run's nemesis invocations with their completions, in order."""
    history = read_run(directory).history
    ends = (
        (op, history.completion(op.index))
        for op in history.nemesis_ops()
        if op.f.startswith(("start-", "stop-")) and history.invocation(op.index) is None
    )
    pairs = [(op, history.at(end)) for op, end in ends if end is not None]
    assert pairs, "the nemesis did nothing"
    assert all(
        request.f == completion.f and "proof" in completion.value
        for request, completion in pairs
    )
    return pairs


def run_small_cluster(
    workload: str = "bank", *, inert: bool = False, directory: str | None = None, **fields: Any
) -> tuple[History, Result]:
    """Run a small cluster, by default in simulation, and return its history and result."""
    small = {"nodes": NODES[:3], "concurrency": 6, "rate_hz": 40.0, "substrate": "sim"}
    test = resolve(TestSpec(workload=workload, **{**small, **fields}), CATALOG)
    if inert:
        test = msgspec.structs.replace(test, substrate=InertSubstrate(test.substrate))
    history = record_run(test, directory).history()
    return history, evaluate_run(catalog.parts_of(test.spec, CATALOG), history)


MOVES = ("transfer", "split", "merge", "move-peer")


def drawing(nemeses: Mapping[str, type[FaultInjector]]) -> dict[str, FaultInjector]:
    """Create injectors without a testbed. Only their ``draw`` method works."""
    spec = TestSpec(workload="register", nodes=NODES)
    run: Any = SimpleNamespace(spec=spec, faults=frozenset(Fault), limits={}, election_s=1.0)
    run.testbed = SimpleNamespace(clock=None)
    context = FaultContext(run, MINITIKV.system)
    return {name: context.instance(nemesis) for name, nemesis in nemeses.items()}


def toy_faults(names: Sequence[str]) -> dict[str, FaultInjector]:
    """Create bundled faults with simplified draws. Half of the ``clock`` draws are one-shot."""

    def draw(self: FaultInjector, stream: Stream) -> Injection:
        name = stream.choice(self.members).name if self.members else self.name
        return Injection(name, ("one",), {"x": stream.random()}, aimed=name in MOVES)

    def toy(name: str, *members: type[FaultInjector]) -> type[FaultInjector]:
        return type(name, (MINITIKV.nemeses[name],), {"draw": draw, "members": members})

    clock = toy("clock", MINITIKV.injectors["clock-jump"], toy("clock"))
    return drawing({name: clock if name == "clock" else toy(name) for name in names})


def operations(generator: Any, horizon_s: float = 300, *, late_ns: int = 0) -> list[Op]:
    """Return the operations of a nemesis that takes ``late_ns`` to execute each one."""
    ctx = Context.start(10, global_random.Random(0)).restrict(NEMESIS_ONLY)
    ops: list[Op] = []
    while True:
        answer = generator.op({}, ctx)
        assert generator.op({}, ctx) == answer, "polling twice must return the same offer"
        if answer.op.time_ns > horizon_s * 1e9:
            return ops
        ops.append(answer.op)
        generator = answer.next.update({}, ctx, answer.op)
        ctx = ctx.at(answer.op.time_ns + late_ns)
