"""Custom faults in a ``--load`` file, defined as a class or as three functions."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path
from typing import Any

import msgspec
import pytest

import splitbrain
from splitbrain.checkers.bands import fault_bands
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.test import RunContext
from splitbrain.errors import HarnessError, PluginError, UnknownName
from splitbrain.results.runs import read_run
from splitbrain.runner import catalog
from splitbrain.runner.resolve import resolve
from splitbrain.runner.schedule import find_schedule
from splitbrain.systems.minitikv.system import MinitikvSystem
from tests.runs import run_stored

from .conftest import Stand, effects, nemesis_of

OWN = '''
"""Transfers the leadership for no reason."""

import asyncio

from splitbrain import FaultInjector, Injection, Proof


class Unrest(FaultInjector):
    name = "unrest"

    def draw(self, stream):
        return Injection(self.name, ("follower",))

    async def start(self, injection):
        leader, *_ = await self.run.running.primaries()
        (to,) = await self.resolve_targets(injection)
        await self.run.running.admin(ACTION, {"node": leader, "to": to})
        await asyncio.sleep(1)
        after = await self.run.running.primaries()
        return [Proof(target=to, effective=after[:1] == [to], observed=str(after))]


NEMESES = {"turmoil": Unrest}
'''


@pytest.fixture
def load(tmp_path: Path):
    def load(text: str) -> catalog.Catalog:
        path = tmp_path / "own.py"
        path.write_text(text)
        return catalog.load([str(path)], catalog.builtin())

    return load


SPEC = TestSpec(
    workload="register", substrate="sim", nemesis=("turmoil",), time_limit_s=25, rate_hz=20
)


@pytest.mark.parametrize(
    ("action", "verdict"), [("transfer-leader", "valid"), ("status", "unknown")]
)
def test_custom_fault_is_scheduled_and_must_be_proven(
    load, tmp_path: Path, action: str, verdict: str
) -> None:
    names = load(OWN.replace("ACTION", repr(action)))
    finished = run_stored(SPEC, names, tmp_path / "store")
    assert finished.verdict == verdict, finished.sentence
    if verdict == "unknown":
        assert finished.result.reason == "no-effect"
        return
    faults = read_run(finished.directory).faults
    assert {fault.f for fault in faults} == {"start-unrest", "stop-unrest"}
    # The recorded faults can be replayed as a schedule, like those of a built-in fault.
    schedule = find_schedule(str(finished.directory / "faults.jsonl"), MinitikvSystem()).faults
    repeated_spec = msgspec.structs.replace(SPEC, nemesis=(), schedule=schedule)
    repeated_faults = read_run(
        run_stored(repeated_spec, names, tmp_path / "store").directory
    ).faults
    assert [(f.f, f.targets) for f in repeated_faults] == [(f.f, f.targets) for f in faults]


def test_custom_fault_can_be_one_shot(load, tmp_path: Path) -> None:
    text = OWN.replace("ACTION", "'transfer-leader'")
    text = text.replace("    name = ", "    one_shot = True\n    name = ")
    finished = run_stored(SPEC, load(text), tmp_path / "store")
    assert finished.verdict == "valid", finished.sentence
    run = read_run(finished.directory)
    assert {fault.f for fault in run.faults} == {"start-unrest"}
    assert all(band.once and band.end_ns for band in fault_bands(run.history))


def test_custom_fault_is_unknown_without_its_file() -> None:
    with pytest.raises(UnknownName, match="turmoil"):
        resolve(SPEC, catalog.builtin())


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("NEMESES = {'x': 3}", r"own.py:1: NEMESES\['x'\] is not callable"),
        (
            "class X: pass\nNEMESES = {'x': X}",
            r"own.py:2: NEMESES\['x'\] is not a fault",
        ),
        (
            "import splitbrain\nsplitbrain.fault('x', print, print, 3)",
            (
                "own.py:2: TypeError: fault 'x': probe must be an async function that takes "
                ".run, node., not 3"
            ),
        ),
        (
            "import splitbrain\nsplitbrain.fault('x', print, lambda node: 1, print)",
            "own.py:2: TypeError: fault 'x': heal must be an async function that takes",
        ),
        (
            "import splitbrain\nsplitbrain.fault('kill', print, print, print)",
            (
                "own.py:2: ValueError: 'kill' is the name of a built-in fault. Choose a "
                "different name"
            ),
        ),
        (
            "import splitbrain\nsplitbrain.fault('my fault', print, print, print)",
            "own.py:2: ValueError: invalid fault name 'my fault'",
        ),
    ],
)
def test_invalid_definition_is_reported_with_file_and_line(
    load, text: str, problem: str
) -> None:
    with pytest.raises(PluginError, match=problem):
        load(text)


@pytest.mark.parametrize(
    ("name", "problem"),
    [
        ("kill", "two faults are named 'kill'"),
        ("gc", "two faults are named 'gc'"),
        ("", "has no name"),
    ],
)
def test_fault_needs_a_unique_name(load, name: str, problem: str) -> None:
    names = load(OWN.replace('"unrest"', repr(name)))
    spec = msgspec.structs.replace(SPEC, system="etcd", substrate="local")
    with pytest.raises(HarnessError, match=problem) as error:
        resolve(spec, names)
    assert "own.py:9" in str(error.value)


# --- splitbrain.fault -----------------------------------------------------------------------------


class Marks:
    """A fault that only adds the node to a set, and records the calls to its functions."""

    def __init__(self) -> None:
        self.marked_nodes: set[str] = set()
        self.calls: list[tuple[str, str]] = []
        self.failing: set[tuple[str, str]] = set()

    async def _call(self, function: str, node: str) -> None:
        self.calls.append((function, node))
        if (function, node) in self.failing:
            raise ConnectionError(f"{function} of {node}")

    async def inject(self, run: RunContext, node: str) -> None:
        await self._call("inject", node)
        self.marked_nodes.add(node)

    async def heal(self, run: RunContext, node: str) -> None:
        await self._call("heal", node)
        self.marked_nodes.discard(node)

    async def probe(self, run: RunContext, node: str) -> bool:
        await self._call("probe", node)
        return node in self.marked_nodes

    def nodes_of(self, function: str) -> list[str]:
        return [node for called, node in self.calls if called == function]


def with_marks(stand: Any, **replacements: Any) -> Marks:
    """Add the ``marks`` fault to the stand's nemesis."""
    marks = Marks()
    functions = {
        "inject": marks.inject,
        "heal": marks.heal,
        "probe": marks.probe,
        **replacements,
    }
    families = {"marks": splitbrain.fault("marks", **functions)}
    stand.nemesis = nemesis_of(stand.run, families)
    return marks


async def test_function_fault_probes_before_and_after_injecting_and_after_healing(
    stand: Stand,
) -> None:
    marks = with_marks(stand)
    started = await stand.start("marks", "leader", "n4")
    assert started["targets"] == list(dict.fromkeys([await stand.leader(), "n4"]))
    assert set(effects(started)) == {True}
    assert marks.marked_nodes == set(started["targets"])
    stopped = await stand.stop("marks")
    assert (stopped["targets"], set(effects(stopped))) == (started["targets"], {True})
    assert not marks.marked_nodes
    parts = [part for part, node in marks.calls if node == "n4"]
    assert parts == ["probe", "inject", "probe", "heal", "probe"]


def test_preexisting_missing_or_unhealed_effect_is_not_proven(sim) -> None:
    async def nothing(run, node) -> None:
        pass

    async def body(stand) -> None:
        marks = with_marks(stand)
        marks.marked_nodes.add("n1")
        (proof,) = (await stand.start("marks", "n1"))["proof"]
        assert "effective" not in proof
        assert proof["observed"] == "the probe detected the fault before it was injected"
        with_marks(stand, inject=nothing)
        assert effects(await stand.start("marks", "n1", "n2")) == [False, False]
        marks = with_marks(stand, heal=nothing)
        await stand.start("marks", "n1")
        assert effects(await stand.stop("marks")) == [False]
        with pytest.raises(
            RuntimeError, match="marks is still present on n1 after it was healed"
        ):
            await stand.heal()
        marks.marked_nodes.clear()
        await stand.heal()

    sim(body)


async def test_node_that_is_already_down_is_masked_and_skipped(stand: Stand) -> None:
    marks = with_marks(stand)
    await stand.start("pause", "n1")
    await stand.start("power", "n2")
    assert effects(await stand.start("marks", "n1", "n2", "n3")) == ["pause", "power", True]
    assert marks.nodes_of("inject") == ["n3"]
    await stand.stop("marks")
    assert marks.nodes_of("heal") == ["n3"]


def test_fault_that_pauses_its_node_does_not_mask_itself(sim) -> None:
    async def inject(run, node) -> None:
        await run.testbed.node(node).pause()

    async def heal(run, node) -> None:
        await run.testbed.node(node).resume()

    async def probe(run, node) -> bool:
        return (await run.testbed.node(node).observe()).process == "stopped"

    async def body(stand) -> None:
        with_marks(stand, inject=inject, heal=heal, probe=probe)
        assert effects(await stand.start("marks", "n1")) == [True]
        assert effects(await stand.stop("marks")) == [True]

    sim(body)


async def test_node_with_two_injections_is_healed_when_the_last_one_stops(stand: Stand) -> None:
    marks = with_marks(stand)
    await stand.start("marks", "n1", "n2", id="a")
    assert effects(await stand.start("marks", "n2", "n3", id="b")) == ["marks", True]
    assert effects(await stand.stop("marks", id="a")) == [True, "marks"]
    assert marks.marked_nodes == {"n2", "n3"}
    assert effects(await stand.stop("marks", id="b")) == [True, True]
    assert not marks.marked_nodes
    assert (
        sorted(marks.nodes_of("inject")) == sorted(marks.nodes_of("heal")) == ["n1", "n2", "n3"]
    )


async def test_paused_node_is_healed_when_it_resumes(stand: Stand) -> None:
    marks = with_marks(stand)
    await stand.start("marks", "n1")
    await stand.start("pause", "n1")
    marks.failing.add(("heal", "n1"))
    assert effects(await stand.stop("marks")) == ["pause"]
    marks.failing.clear()
    assert marks.marked_nodes == {"n1"}
    await stand.stop("pause")
    assert not marks.marked_nodes


async def test_healing_tries_every_node_raises_the_first_failure_and_can_be_repeated(
    stand: Stand,
) -> None:
    marks = with_marks(stand)
    await stand.start("marks", "all")
    marks.failing |= {("heal", "n2"), ("heal", "n4"), ("probe", "n5")}
    with pytest.raises(ConnectionError, match="heal of n2"):
        await stand.heal()
    assert marks.marked_nodes == {"n2", "n4"}
    marks.failing.clear()
    await stand.heal()
    assert not marks.marked_nodes
    count = len(marks.calls)
    await stand.heal()
    assert len(marks.calls) == count, "no node needed healing"
    assert effects(await stand.start("marks", "n1", id="again")) == [True], (
        "no earlier injection still masks the node"
    )


async def test_partly_failed_injection_is_still_healed(stand: Stand) -> None:
    marks = with_marks(stand)
    marks.failing.add(("inject", "n3"))
    with pytest.raises(ConnectionError, match="inject of n3"):
        await stand.start("marks", "n2", "n3")
    assert marks.marked_nodes == {"n2"}
    await stand.stop("marks")
    assert not marks.marked_nodes
    assert sorted(marks.nodes_of("heal")) == ["n2", "n3"]


def test_healing_a_fault_that_was_never_detected_proves_nothing(
    sim, tmp_path: Path, load
) -> None:
    """``inject`` raises an error, first in a whole run and then on the stand."""
    names = load(
        "import splitbrain\n"
        "async def inject(run, node): raise RuntimeError('no rights')\n"
        "async def heal(run, node): pass\n"
        "async def probe(run, node): return False\n"
        "NEMESES = {'never': splitbrain.fault('never', inject, heal, probe)}\n"
    )
    spec = msgspec.structs.replace(SPEC, nemesis=("never",), time_limit_s=15)
    finished = run_stored(spec, names, tmp_path / "store")
    assert finished.sentence == "UNKNOWN: the never fault had no confirmed effect"
    assert "RuntimeError: no rights" in str(finished)

    async def body(stand) -> None:
        marks = with_marks(stand)
        marks.failing.add(("inject", "n1"))
        with pytest.raises(ConnectionError):
            await stand.start("marks", "n1")
        (proof,) = (await stand.stop("marks"))["proof"]
        assert "effective" not in proof

    sim(body)


@pytest.mark.parametrize(
    ("part", "function", "problem"),
    [
        (
            "probe",
            "async def wrong(run, node): return 1",
            "returned 1 for n1 instead of True or False",
        ),
        (
            "inject",
            "def wrong(run, node): pass",
            "returned None for n1 instead of a coroutine",
        ),
    ],
)
def test_function_that_violates_its_contract_is_reported_with_its_file(
    sim, load, part: str, function: str, problem: str
) -> None:
    load(function)
    wrong = sys.modules["splitbrain_plugin_own"].wrong

    async def body(stand) -> None:
        with_marks(stand, **{part: wrong})
        with pytest.raises(HarnessError, match=rf"{part}=wrong \(.*own.py:1\) {problem}"):
            await stand.start("marks", "n1")

    sim(body)


async def test_functions_can_be_passed_by_keyword(stand: Stand) -> None:
    marks = Marks()
    functions = {"inject": marks.inject, "heal": marks.heal, "probe": marks.probe}
    stand.nemesis = nemesis_of(stand.run, {"marks": splitbrain.fault("marks", **functions)})
    assert effects(await stand.start("marks", "n1")) == [True]
    assert effects(await stand.stop("marks")) == [True]


def test_missing_function_is_rejected() -> None:
    with pytest.raises(TypeError, match=r"probe must be an async function .*, not None"):
        splitbrain.fault("x", print, print, None)


async def test_fault_may_define_its_own_run_method(stand: Stand) -> None:
    class Command(splitbrain.FaultInjector):
        name = "command"

        def run(self, node: str) -> str:
            return f"ran on {node}"

        async def start(self, injection):
            (node,) = await self.resolve_targets(injection)
            return [self.proof(node, True, self.run(node))]

    stand.nemesis = nemesis_of(stand.run, {"command": Command})
    (proof,) = (await stand.start("command", "n1"))["proof"]
    assert proof["observed"] == "ran on n1"


def test_public_names_exist_and_are_imported_lazily() -> None:
    program = (
        "import sys, splitbrain\n"
        "before = set(sys.modules)\n"
        "assert not [m for m in before if m.startswith('splitbrain.')], before\n"
        "assert splitbrain.fault.__module__ == 'splitbrain.nemesis.custom'\n"
        "assert all(hasattr(splitbrain, name) for name in splitbrain.__all__)\n"
    )
    subprocess.run([sys.executable, "-c", program], check=True)
