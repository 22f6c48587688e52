"""A user's own faults, in a file given by ``--load``: a small class, or three functions."""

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
from splitbrain.systems.minitikv.system import Minitikv
from tests.runs import run_stored

from .conftest import Stand, effects, nemesis_of

OWN = '''
"""Leaders that change without need."""

import asyncio

from splitbrain import FaultInjector, Injection, Proof


class Unrest(FaultInjector):
    name = "unrest"

    def draw(self, stream):
        return Injection(self.name, ("follower",))

    async def start(self, injection):
        leader, *_ = await self.world.running.primaries()
        (to,) = await self.resolve_targets(injection)
        await self.world.running.admin(ACTION, {"node": leader, "to": to})
        await asyncio.sleep(1)
        after = await self.world.running.primaries()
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
def test_a_fault_of_ones_own_takes_its_turns_and_must_be_proven(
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
    # Its recorded faults are a schedule, like those of any other fault.
    schedule = find_schedule(str(finished.directory / "faults.jsonl"), Minitikv()).faults
    repeated_spec = msgspec.structs.replace(SPEC, nemesis=(), schedule=schedule)
    repeated_faults = read_run(
        run_stored(repeated_spec, names, tmp_path / "store").directory
    ).faults
    assert [(f.f, f.targets) for f in repeated_faults] == [(f.f, f.targets) for f in faults]


def test_a_fault_of_ones_own_may_be_over_at_once(load, tmp_path: Path) -> None:
    text = OWN.replace("ACTION", "'transfer-leader'")
    text = text.replace("    name = ", "    one_shot = True\n    name = ")
    finished = run_stored(SPEC, load(text), tmp_path / "store")
    assert finished.verdict == "valid", finished.sentence
    run = read_run(finished.directory)
    assert {fault.f for fault in run.faults} == {"start-unrest"}
    assert all(band.once and band.end_ns for band in fault_bands(run.history))


def test_without_its_file_it_is_unknown() -> None:
    with pytest.raises(UnknownName, match="turmoil"):
        resolve(SPEC, catalog.builtin())


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("NEMESES = {'x': 3}", r"own.py:1: NEMESES\['x'\] is not callable"),
        (
            "class X: pass\nNEMESES = {'x': X}",
            r"own.py:2: NEMESES\['x'\] has no frozenset faults",
        ),
        (
            "import splitbrain\nsplitbrain.fault('x', print, print, 3)",
            "own.py:2: TypeError: fault 'x': seen must be an async function of .world, node., was 3",
        ),
        (
            "import splitbrain\nsplitbrain.fault('x', print, lambda node: 1, print)",
            "own.py:2: TypeError: fault 'x': mend must be an async function of",
        ),
        (
            "import splitbrain\nsplitbrain.fault('kill', print, print, print)",
            "own.py:2: ValueError: 'kill' is the name of a bundled fault; choose another",
        ),
        (
            "import splitbrain\nsplitbrain.fault('my fault', print, print, print)",
            "own.py:2: ValueError: 'my fault' is not a valid name for a fault",
        ),
    ],
)
def test_a_mistake_is_named_by_file_and_line(load, text: str, problem: str) -> None:
    with pytest.raises(PluginError, match=problem):
        load(text)


@pytest.mark.parametrize(
    ("name", "problem"),
    [
        ("kill", "two families have the fault 'kill'"),
        ("gc", "the fault 'gc'"),
        ("", "has no name"),
    ],
)
def test_a_fault_needs_a_name_of_its_own(load, name: str, problem: str) -> None:
    names = load(OWN.replace('"unrest"', repr(name)))
    spec = msgspec.structs.replace(SPEC, system="etcd", substrate="local")
    with pytest.raises(HarnessError, match=problem) as error:
        resolve(spec, names)
    assert "own.py:9" in str(error.value)


# --- splitbrain.fault -----------------------------------------------------------------------------


class Marks:
    """A fault that only adds the node to a set; records the calls of its functions."""

    def __init__(self) -> None:
        self.marked_nodes: set[str] = set()
        self.calls: list[tuple[str, str]] = []
        self.failing: set[tuple[str, str]] = set()

    async def _call(self, function: str, node: str) -> None:
        self.calls.append((function, node))
        if (function, node) in self.failing:
            raise ConnectionError(f"{function} of {node}")

    async def hurt(self, world: RunContext, node: str) -> None:
        await self._call("hurt", node)
        self.marked_nodes.add(node)

    async def mend(self, world: RunContext, node: str) -> None:
        await self._call("mend", node)
        self.marked_nodes.discard(node)

    async def seen(self, world: RunContext, node: str) -> bool:
        await self._call("seen", node)
        return node in self.marked_nodes

    def nodes_of(self, function: str) -> list[str]:
        return [node for called, node in self.calls if called == function]


def with_marks(stand: Any, **replacements: Any) -> Marks:
    """Give the stand a nemesis that also has the fault ``marks``."""
    marks = Marks()
    functions = {"hurt": marks.hurt, "mend": marks.mend, "seen": marks.seen, **replacements}
    families = {"marks": splitbrain.fault("marks", **functions)}
    stand.nemesis = nemesis_of(stand.world, families)
    return marks


async def test_a_fault_of_three_functions_looks_hurts_looks_and_mends(stand: Stand) -> None:
    marks = with_marks(stand)
    started = await stand.start("marks", "leader", "n4")
    assert started["targets"] == list(dict.fromkeys([await stand.leader(), "n4"]))
    assert set(effects(started)) == {True}
    assert marks.marked_nodes == set(started["targets"])
    stopped = await stand.stop("marks")
    assert (stopped["targets"], set(effects(stopped))) == (started["targets"], {True})
    assert not marks.marked_nodes
    parts = [part for part, node in marks.calls if node == "n4"]
    assert parts == ["seen", "hurt", "seen", "mend", "seen"]


def test_what_was_there_before_or_never_came_proves_nothing(sim) -> None:
    async def nothing(world, node) -> None:
        pass

    async def body(stand) -> None:
        marks = with_marks(stand)
        marks.marked_nodes.add("n1")
        (proof,) = (await stand.start("marks", "n1"))["proof"]
        assert "effective" not in proof
        assert proof["observed"] == "seen already before it was done"
        with_marks(stand, hurt=nothing)
        assert effects(await stand.start("marks", "n1", "n2")) == [False, False]
        marks = with_marks(stand, mend=nothing)
        await stand.start("marks", "n1")
        assert effects(await stand.stop("marks")) == [False]
        with pytest.raises(RuntimeError, match="marks is still seen on n1 after its mend"):
            await stand.heal()
        marks.marked_nodes.clear()
        await stand.heal()

    sim(body)


async def test_a_node_that_another_fault_holds_is_masked_and_left_alone(stand: Stand) -> None:
    marks = with_marks(stand)
    await stand.start("pause", "n1")
    await stand.start("power", "n2")
    assert effects(await stand.start("marks", "n1", "n2", "n3")) == ["pause", "power", True]
    assert marks.nodes_of("hurt") == ["n3"]
    await stand.stop("marks")
    assert marks.nodes_of("mend") == ["n3"]


def test_a_hurt_that_stops_the_node_itself_is_not_masked_by_that(sim) -> None:
    async def hurt(world, node) -> None:
        await world.testbed.node(node).pause()

    async def mend(world, node) -> None:
        await world.testbed.node(node).resume()

    async def seen(world, node) -> bool:
        return (await world.testbed.node(node).observe()).process == "stopped"

    async def body(stand) -> None:
        with_marks(stand, hurt=hurt, mend=mend, seen=seen)
        assert effects(await stand.start("marks", "n1")) == [True]
        assert effects(await stand.stop("marks")) == [True]

    sim(body)


async def test_a_node_held_twice_is_mended_when_the_last_one_ends(stand: Stand) -> None:
    marks = with_marks(stand)
    await stand.start("marks", "n1", "n2", id="a")
    assert effects(await stand.start("marks", "n2", "n3", id="b")) == ["marks", True]
    assert effects(await stand.stop("marks", id="a")) == [True, "marks"]
    assert marks.marked_nodes == {"n2", "n3"}
    assert effects(await stand.stop("marks", id="b")) == [True, True]
    assert not marks.marked_nodes
    assert (
        sorted(marks.nodes_of("hurt")) == sorted(marks.nodes_of("mend")) == ["n1", "n2", "n3"]
    )


async def test_a_paused_node_is_mended_once_it_goes_on(stand: Stand) -> None:
    marks = with_marks(stand)
    await stand.start("marks", "n1")
    await stand.start("pause", "n1")
    marks.failing.add(("mend", "n1"))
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
    marks.failing |= {("mend", "n2"), ("mend", "n4"), ("seen", "n5")}
    with pytest.raises(ConnectionError, match="mend of n2"):
        await stand.heal()
    assert marks.marked_nodes == {"n2", "n4"}
    marks.failing.clear()
    await stand.heal()
    assert not marks.marked_nodes
    count = len(marks.calls)
    await stand.heal()
    assert len(marks.calls) == count, "nothing was open any more"
    assert effects(await stand.start("marks", "n1", id="anew")) == [True], "or held"


async def test_a_hurt_that_fails_half_way_is_mended_all_the_same(stand: Stand) -> None:
    marks = with_marks(stand)
    marks.failing.add(("hurt", "n3"))
    with pytest.raises(ConnectionError, match="hurt of n3"):
        await stand.start("marks", "n2", "n3")
    assert marks.marked_nodes == {"n2"}
    await stand.stop("marks")
    assert not marks.marked_nodes
    assert sorted(marks.nodes_of("mend")) == ["n2", "n3"]


def test_a_harm_that_was_never_seen_is_not_seen_no_more(sim, tmp_path: Path, load) -> None:
    """A ``hurt`` that fails, in a whole run and on the stand."""
    names = load(
        "import splitbrain\n"
        "async def hurt(world, node): raise RuntimeError('no rights')\n"
        "async def mend(world, node): pass\n"
        "async def seen(world, node): return False\n"
        "NEMESES = {'never': splitbrain.fault('never', hurt, mend, seen)}\n"
    )
    spec = msgspec.structs.replace(SPEC, nemesis=("never",), time_limit_s=15)
    finished = run_stored(spec, names, tmp_path / "store")
    assert finished.sentence == (
        "UNKNOWN: no effect: the fault never was never shown to take effect: its start ended in "
        f"RuntimeError: no rights; no anomaly in {finished.operations} operations."
    )

    async def body(stand) -> None:
        marks = with_marks(stand)
        marks.failing.add(("hurt", "n1"))
        with pytest.raises(ConnectionError):
            await stand.start("marks", "n1")
        (proof,) = (await stand.stop("marks"))["proof"]
        assert "effective" not in proof

    sim(body)


@pytest.mark.parametrize(
    ("part", "function", "problem"),
    [
        ("seen", "async def wrong(world, node): return 1", "gave 1 for n1 where True or False"),
        (
            "hurt",
            "def wrong(world, node): pass",
            "gave None for n1 where a coroutine is needed",
        ),
    ],
)
def test_a_function_that_breaks_its_contract_is_named_with_its_file(
    sim, load, part: str, function: str, problem: str
) -> None:
    load(function)
    wrong = sys.modules["splitbrain_plugin_own"].wrong

    async def body(stand) -> None:
        with_marks(stand, **{part: wrong})
        with pytest.raises(HarnessError, match=rf"{part}=wrong \(.*own.py:1\) {problem}"):
            await stand.start("marks", "n1")

    sim(body)


def test_the_public_names_are_there_and_cost_nothing_until_they_are_used() -> None:
    program = (
        "import sys, splitbrain\n"
        "before = set(sys.modules)\n"
        "assert not [m for m in before if m.startswith('splitbrain.')], before\n"
        "assert splitbrain.fault.__module__ == 'splitbrain.nemesis.custom'\n"
        "assert all(hasattr(splitbrain, name) for name in splitbrain.__all__)\n"
    )
    subprocess.run([sys.executable, "-c", program], check=True)
