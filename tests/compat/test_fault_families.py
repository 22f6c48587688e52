"""Plugins written as fault families keep working, as do the released built-in families."""

from __future__ import annotations

import asyncio
import sys
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

import splitbrain
from splitbrain import catalog
from splitbrain.checkers.bands import fault_bands
from splitbrain.contracts.fault import Proof
from splitbrain.contracts.spec import TestSpec
from splitbrain.env.random import Random
from splitbrain.errors import HarnessError
from splitbrain.nemesis import described, schedulable
from splitbrain.nemesis.base import Act
from splitbrain.nemesis.clock import ClockFamily
from splitbrain.nemesis.ledger import Ledger
from splitbrain.nemesis.own import OwnFamily, OwnFault
from splitbrain.nemesis.packages import make_packages
from splitbrain.nemesis.process import ProcessFamily
from splitbrain.nemesis.rotation import rotation
from splitbrain.nemesis.sound import Sound as CheckedFamily
from splitbrain.nemesis.sound import draft_problems, outcome_problems
from splitbrain.nemesis.sound import sound as check_family
from splitbrain.runner.plugins import load_module
from splitbrain.substrates.sim import SimSubstrate
from tests.nemesis.conftest import NODES, Stand, effects, on_stand, operations
from tests.runs import record_run

STREAM = Random(1).stream("test")

ROTTEN = """
from splitbrain.contracts.fault import Proof
from splitbrain.nemesis.base import Draft


class Rotten:
    faults = frozenset({"rot", "mould"})
    answer = ("n1", {"a": object(), 3: 4}, [Proof(target="n1", effective="yes"), 7])

    def kinds(self, name):
        return {"kill"}

    def draft(self, name, stream):
        return Draft(
            fault="rust", targets=("n1", "n9", "boss"), parameters=[], lasting=False, aimed=1
        )

    async def start(self, act):
        return self.answer

    def stop(self, act):
        return (), {}, ()

    async def heal(self):
        return None
"""


@pytest.fixture
def rotten(tmp_path: Path) -> Any:
    path = tmp_path / "rotten.py"
    path.write_text(ROTTEN)
    yield check_family(load_module(path).Rotten(), NODES)
    del sys.modules["splitbrain_plugin_rotten"]


async def await_call(call: Any) -> None:
    await call()


def problem_of(call: Any) -> str:
    """Return the error message, after checking that it is one line and names the family's file."""
    with pytest.raises(HarnessError) as info:
        asyncio.run(await_call(call))
    text = str(info.value)
    assert "\n" not in text
    assert "Rotten (" in text
    assert "rotten.py:6)" in text
    return text


def test_all_problems_of_an_outcome_are_reported_with_the_operation(
    rotten: CheckedFamily,
) -> None:
    act = Act(id="rot-1", fault="rot", start=True, targets=("one",), parameters={"x": 1})
    text = problem_of(lambda: rotten.start(act))
    for part in (
        "violated its contract in start: ",
        "targets must be a list of names, not 'n1'",
        "parameters must have string keys, not 3",
        "parameters cannot be written as JSON",
        "Expected `bool | null`, got `str`",
        "proof 7: Expected `object`, got `int`",
        "called with start-rot {'id': 'rot-1', 'targets': ('one',), 'parameters': {'x': 1}}",
        "returned ('n1', {",
    ):
        assert part in text, text


def test_all_problems_of_a_draft_and_of_kinds_are_reported(rotten: CheckedFamily) -> None:
    text = problem_of(lambda: rotten.draft("decay", STREAM))
    for part in (
        "violated its contract in draft: ",
        "fault must be one of mould, rot, not 'rust'",
        "not n9, boss",
        "parameters must be a mapping, not []",
        "aimed must be True or False, not 1",
        "lasting must be True, because one_shot is none",
        "called with 'decay' and returned Draft(fault='rust'",
    ):
        assert part in text, text
    assert "it must return a frozenset of Fault, but returned {'kill'}" in problem_of(
        lambda: rotten.kinds("decay")
    )


def test_synchronous_stop_and_heal_without_a_result_are_reported(
    rotten: CheckedFamily,
) -> None:
    act = Act(id="rot-1", fault="rot", start=False, targets=(), parameters={})
    assert "Define it with async def stop" in problem_of(lambda: rotten.stop(act))
    text = problem_of(rotten.heal)
    assert (
        "(targets, parameters, proofs), but returned None. It was called with no arguments"
        in text
    )


# --- valid outcomes pass, and each problem is detected --------------------------------------------

names = st.sampled_from(NODES)
json = st.recursive(
    st.none() | st.booleans() | st.integers(-9, 9) | st.text(max_size=3),
    lambda inner: st.lists(inner, max_size=2) | st.dictionaries(st.text(max_size=2), inner),
    max_leaves=4,
)
parameters = st.dictionaries(st.text(max_size=3), json, max_size=3)
proofs = st.builds(
    Proof,
    target=names,
    effective=st.sampled_from((None, True, False)),
    masked=st.none() | st.just("kill"),
    observed=st.text(max_size=3),
)
WRONG_VALUES = (None, 3, "n1", object(), [object()], {"n1"}, {1: object()})
outcomes = st.tuples(
    st.lists(names, max_size=3) | st.lists(names, max_size=3).map(tuple),
    parameters,
    st.lists(proofs, max_size=3) | st.lists(proofs, max_size=3).map(tuple),
)


@given(outcomes, st.integers(0, 2), st.sampled_from(WRONG_VALUES))
def test_invalid_part_of_an_outcome_is_reported_by_name(
    outcome: tuple[Any, ...], index: int, wrong: Any
) -> None:
    assert outcome_problems(outcome, NODES) == ()
    wrong_outcome = (*outcome[:index], wrong, *outcome[index + 1 :])
    problems = outcome_problems(wrong_outcome, NODES)
    assert problems
    assert all(
        problem.startswith(("targets", "parameters", "proof")[index]) for problem in problems
    )
    assert outcome_problems(outcome[:2], NODES)


# --- families in plugins --------------------------------------------------------------------------


OWN = '''
"""Transfers the leadership for no reason."""

import asyncio

from splitbrain.contracts.fault import Proof
from splitbrain.nemesis.base import Draft, resolve_targets


class Unrest:
    faults = frozenset({"unrest"})

    def __init__(self, world):
        self.world = world

    def kinds(self, name):
        return frozenset()

    def draft(self, name, stream):
        return Draft(fault="unrest", targets=("one",))

    async def start(self, act):
        before = await self.world.running.primaries()
        (to,) = resolve_targets(self.world, act, before, exclude=before)
        await self.world.running.admin(ACTION, {"node": before[0], "to": to})
        await asyncio.sleep(1)
        after = await self.world.running.primaries()
        return (to,), {}, [Proof(target=to, effective=after[:1] == [to], observed=str(after))]

    async def stop(self, act):
        return act.targets, {}, ()

    async def heal(self):
        return (), {}, ()


NEMESES = {"turmoil": Unrest}
'''


@pytest.mark.parametrize("one_shot", [False, True])
def test_plugin_family_runs(tmp_path: Path, one_shot: bool) -> None:
    text = OWN.replace("ACTION", "'transfer-leader'")
    if one_shot:
        text = text.replace("    faults = ", "    faults = one_shot = ")
        text = text.replace('targets=("one",)', 'targets=("one",), lasting=False')
    path = tmp_path / "unrest.py"
    path.write_text(text)
    spec = TestSpec(
        workload="register", substrate="sim", nemesis=("turmoil",), time_limit_s=15, rate_hz=5
    )
    test = catalog.resolve(spec, catalog.load([str(path)], catalog.builtin()))
    bands = fault_bands(record_run(test, None).history())
    assert {(band.fault, band.once, *effects(band.value)) for band in bands} == {
        ("unrest", one_shot, True)
    }


def test_built_in_families_still_work() -> None:
    async def body(stand: Stand) -> None:
        family = ProcessFamily(stand.run)
        assert family.faults == {"kill", "power", "pause", "oom"}
        start = Act(id="k", fault="kill", start=True, targets=("one",), parameters={})
        targets, parameters, (proof,) = await family.start(start)
        assert (proof.effective, (proof.target,)) == (True, targets)
        stop = Act(id="k", fault="kill", start=False, targets=targets, parameters=parameters)
        assert (await family.stop(stop))[2][0].observed == "process running"

        clocks = ClockFamily(stand.run)
        one_shot = frozenset(name for name, fault in schedulable().items() if fault.once)
        for number in range(30):
            draft = clocks.draft("clock", Random(number).stream("clock"))
            assert draft_problems(draft, described()["clock"].members, NODES, one_shot) == ()
        ops = operations(rotation({"kill": family, "clock": clocks}, 10**9, 0, Random(1)), 60)
        assert {"stop-kill", "start-clock-jump"} <= {op.f for op in ops} - {"stop-clock-jump"}

        class Twin(ProcessFamily):
            faults = family.faults

        with pytest.raises(HarnessError, match="two faults are named 'kill'"):
            make_packages(stand.run, {"twin": Twin})

    on_stand(SimSubstrate(), body)


WRAPPED = """
import splitbrain

marked = set()

async def hurt(world, node):
    marked.add(node)

async def mend(world, node):
    marked.discard(node)

async def seen(world, node):
    return node in marked

marks = splitbrain.fault("marks", hurt, mend, seen)

def wrapped(world):
    return marks(world)

wrapped.faults = marks.faults
NEMESES = {"marks": wrapped}
"""


def test_a_plugin_may_wrap_the_result_of_fault(tmp_path: Path) -> None:
    path = tmp_path / "wrapped.py"
    path.write_text(WRAPPED)
    spec = TestSpec(
        workload="register", substrate="sim", nemesis=("marks",), time_limit_s=15, rate_hz=5
    )
    test = catalog.resolve(spec, catalog.load([str(path)], catalog.builtin()))
    bands = fault_bands(record_run(test, None).history())
    assert {(band.fault, True in effects(band.value)) for band in bands} == {("marks", True)}
    assert not sys.modules.pop("splitbrain_plugin_wrapped").marked


@pytest.mark.parametrize("define", [OwnFault, splitbrain.fault])
def test_three_function_fault_works_as_a_family(define: Any) -> None:
    marked: set[str] = set()

    async def hurt(world: Any, node: str) -> None:
        marked.add(node)

    async def mend(world: Any, node: str) -> None:
        marked.discard(node)

    async def seen(world: Any, node: str) -> bool:
        return node in marked

    async def body(stand: Stand) -> None:
        made = define("marks", hurt, mend, seen)
        assert isinstance(made, OwnFault)
        assert not isinstance(ProcessFamily, OwnFault)
        assert (made.name, made.faults) == ("marks", {"marks"})
        assert (made.hurt, made.mend, made.seen) == (hurt, mend, seen)
        assert isinstance(made(world=stand.run, ledger=None), OwnFamily)

        ledger = Ledger()
        family = made(stand.run, ledger)
        assert family.definition is made
        assert (family.kinds("marks"), family.draft("marks", STREAM).fault) == (set(), "marks")
        await family.start(
            Act(id="m", fault="marks", start=True, targets=("n2",), parameters={})
        )
        assert marked == {"n2"}
        assert [entry.id for entry in ledger.active_entries()] == ["m"]
        await family.heal()
        assert not marked

    on_stand(SimSubstrate(), body)


@pytest.mark.parametrize(
    ("faults", "problem"),
    [
        (["rot"], r"faults must be a frozenset of names, not \['rot'\]"),
        (frozenset({3}), r"faults must be a frozenset of names, not frozenset\(\{3\}\)"),
        (frozenset({"rust"}), r"faults must match its factory \(rot\), not rust"),
    ],
)
def test_invalid_family_is_rejected_when_it_is_created(faults: Any, problem: str) -> None:
    class Half:
        def __init__(self, world: Any) -> None:
            self.faults = faults
            self.start = 3

    Half.faults = frozenset({"rot"})  # type: ignore[attr-defined]

    async def body(stand) -> None:
        lacks = "it is missing kinds, draft, stop, heal; start must be callable; "
        message = rf"Half \(.*\) is not a valid fault family: {lacks}{problem}"
        with pytest.raises(HarnessError, match=message):
            make_packages(stand.run, {"half": Half})  # type: ignore[dict-item]

    on_stand(SimSubstrate(), body)
