"""The targets, shapes and quiet options take effect in runs, and invalid values are rejected."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import msgspec
import pytest
from click.testing import CliRunner
from hypothesis import given, settings
from hypothesis import strategies as st

from splitbrain import FaultInjector, Injection
from splitbrain.cli import main
from splitbrain.contracts.fault import Fault
from splitbrain.contracts.spec import TestSpec
from splitbrain.env.random import Random, Stream
from splitbrain.errors import Unsupported
from splitbrain.nemesis.rotation import Overrides, RotationFault, TurnPlan
from splitbrain.runner import catalog as catalogs
from splitbrain.runner.resolve import resolve
from splitbrain.runner.specify import make_spec
from splitbrain.substrates.sim import SimSubstrate
from tests.runs import run_stored

from .conftest import ALL_ROLES, ALL_SHAPES, MINITIKV, drawing, nemesis_operations

CATALOG = catalogs.builtin()
SPEC = TestSpec(workload="register", substrate="sim", nemesis=("partition", "kill"), seed=1)

# --- the schedule -------------------------------------------------------------------------------


class Own(FaultInjector):
    """Draws faults whose targets either are not roles or cannot be overridden."""

    name = "own"

    def draw(self, stream: Stream) -> Injection:
        aimed = stream.random() < 0.5
        return Injection(self.name, targets=("leader",) if aimed else ("rack-1",), aimed=aimed)


def first_faults(seed: int, overrides: Overrides, count: int = 40) -> list[RotationFault]:
    """Return the first faults of a plan with several kinds of faults."""
    bundled = {
        name: MINITIKV.nemeses[name] for name in ("partition", "kill", "clock", "network")
    }
    plan = TurnPlan(drawing({**bundled, "own": Own}), 5_000_000_000, Random(seed), overrides)
    return [plan.fault(number) for number in range(count)]


OVERRIDES = st.builds(
    Overrides,
    targets=st.lists(st.sampled_from(ALL_ROLES), max_size=3).map(tuple),
    shapes=st.lists(st.sampled_from(sorted(ALL_SHAPES)), max_size=3).map(tuple),
    quiet_ns=st.none() | st.integers(1, 10**10),
)


@given(seed=st.integers(0, 1 << 30), overrides=OVERRIDES)
@settings(deadline=None)
def test_overrides_leave_other_random_choices_unchanged(
    seed: int, overrides: Overrides
) -> None:
    for overridden, drawn in zip(
        first_faults(seed, overrides), first_faults(seed, Overrides()), strict=True
    ):
        roles = overrides.targets and drawn.package not in ("partition", "own")
        shapes = overrides.shapes and drawn.package == "partition"
        if roles:
            assert overridden.draft.targets[0] in overrides.targets
            overridden = _with_draft(overridden, targets=drawn.draft.targets)
        if shapes:
            assert overridden.draft.parameters["shape"] in overrides.shapes
            overridden = _with_draft(overridden, parameters=drawn.draft.parameters)
        if overrides.quiet_ns is not None:
            assert overridden.quiet_ns == overrides.quiet_ns
            overridden = msgspec.structs.replace(overridden, quiet_ns=drawn.quiet_ns)
        assert overridden == drawn


def _with_draft(fault: RotationFault, **changes: Any) -> RotationFault:
    return msgspec.structs.replace(fault, draft=msgspec.structs.replace(fault.draft, **changes))


@given(seed=st.integers(0, 1 << 30))
@settings(deadline=None, max_examples=30)
def test_every_shape_is_used_once_before_any_repeats(seed: int) -> None:
    shapes = ("halves", "bridge", "isolate-one")
    plan = first_faults(seed, Overrides(shapes=shapes), 90)
    drawn_shapes = [
        fault.draft.parameters["shape"] for fault in plan if fault.package == "partition"
    ]
    assert len(drawn_shapes) == 18
    assert all(
        sorted(drawn_shapes[index : index + 3]) == sorted(shapes) for index in range(0, 18, 3)
    )


def test_special_purpose_shapes_are_used_only_on_request() -> None:
    drawn = [fault for seed in range(60) for fault in first_faults(seed, Overrides())]
    shapes = {fault.draft.parameters.get("shape") for fault in drawn} - {None}
    assert shapes == set(ALL_SHAPES) - {
        "halves",
        "isolate-pd-leader",
        "isolate-pds",
        "next-leader",
    }


# --- real runs ----------------------------------------------------------------------------------


@pytest.mark.parametrize("seed", [1, pytest.param(2, marks=pytest.mark.deep)])
def test_run_uses_the_requested_shapes_targets_and_quiet_periods(
    tmp_path: Path, seed: int
) -> None:
    options = {"shapes": "halves, bridge", "targets": "follower", "quiet": 4}
    spec = msgspec.structs.replace(
        SPEC, options=options, time_limit_s=60, rate_hz=20, seed=seed
    )
    finished = run_stored(spec, CATALOG, tmp_path)
    assert finished.verdict == "valid", finished.sentence
    ops = nemesis_operations(finished.directory)
    cuts = [
        (request, completion) for request, completion in ops if request.f == "start-partition"
    ]
    kills = [(request, completion) for request, completion in ops if request.f == "start-kill"]
    assert {request.value["parameters"]["shape"] for request, _ in cuts} == {"halves", "bridge"}
    for request, completion in cuts:
        if request.value["parameters"]["shape"] == "halves":
            first = {i for i, _ in completion.value["parameters"]["cut"] if i in ("n1", "n2")}
            assert first == {"n1", "n2"}
            assert len(completion.value["parameters"]["cut"]) == 2 * 2 * 3
    assert kills
    for request, completion in kills:
        assert request.value["targets"] == ["follower"]
        (killed,) = completion.value["targets"]
        assert killed != completion.value["parameters"]["leader"]
    quiet_s, open_count, since_ns = [], 0, 0
    for request, _ in ops:
        is_start = request.f.startswith("start-")
        if is_start and not open_count and since_ns:
            quiet_s.append((request.time_ns - since_ns) / 1e9)
        open_count += 1 if is_start else -1
        since_ns = request.time_ns
    assert len(quiet_s) > 3
    assert quiet_s == pytest.approx([4.0] * len(quiet_s))


# --- invalid options ----------------------------------------------------------------------------


def rejected(*words: str) -> tuple[int, str]:
    result = CliRunner().invoke(main, [*words], prog_name="splitbrain")
    assert result.stdout == ""
    (line,) = result.stderr.splitlines()
    return result.exit_code, line


@pytest.mark.parametrize(
    ("option", "message"),
    [
        ("shapes=halvs,bridge", "unknown partition shape 'halvs'; did you mean halves or"),
        (
            "shapes=halves;bridge",
            "unknown partition shape 'halves;bridge'; did you mean halves",
        ),
        ("shapes=3", "unknown partition shape '3'; choose from bridge, halves"),
        ("shapes=,", "one or more of random-halves, "),
        ("targets=folower", "unknown target 'folower'; did you mean follower?"),
        ("targets=n1", "unknown target 'n1'; choose from all, busy, follower, leader"),
        ("quiet=0", "expected a number from 0.001 to 1000000"),
        ("quiet=long", "expected a number from 0.001 to 1000000"),
    ],
)
def test_invalid_option_values_are_rejected_before_the_run(option: str, message: str) -> None:
    code, line = rejected("run", "register", "--on", "sim", "--option", option)
    name, _, value = option.partition("=")
    assert line.startswith(f"splitbrain: invalid value {value} for option {name}: ")
    assert message in line
    assert code == 2


@pytest.mark.parametrize(
    ("option", "nodes", "least"),
    [
        ("shapes=bridge", 3, 4),
        ("shapes=majorities-ring", 2, 4),
        ("targets=minority-third", 3, 4),
        ("targets=follower", 1, 2),
    ],
)
def test_roles_and_shapes_that_need_more_nodes_are_rejected_before_the_run(
    option: str, nodes: int, least: int
) -> None:
    words = ("run", "register", "--on", "sim", "--nemesis", "partition,kill")
    code, line = rejected(*words, "--nodes", str(nodes), "--option", option)
    assert f"option {option} needs at least {least} nodes, but this test has {nodes}." in line
    assert code == 4
    accepted = CliRunner().invoke(
        main, [*words, "--nodes", str(least), "--option", option, "--dry-run"]
    )
    assert accepted.exit_code == 0, accepted.stderr


def test_one_way_shapes_need_a_substrate_that_supports_them() -> None:
    class TwoWay(SimSubstrate):
        supports = SimSubstrate.supports - {Fault.ONE_WAY}

    catalog = msgspec.structs.replace(CATALOG, substrates={**CATALOG.substrates, "sim": TwoWay})
    spec = msgspec.structs.replace(SPEC, options={"shapes": "halves,one-way-in"})
    message = "one-way-in needs one-way partitions, which are not supported on sim: .*choose a"
    with pytest.raises(Unsupported, match=message) as caught:
        resolve(spec, catalog)
    assert caught.value.exit_code == 4
    resolve(msgspec.structs.replace(spec, options={"shapes": "halves"}), catalog)
    resolve(spec, CATALOG)


def test_one_way_shapes_outside_the_fault_model_are_flagged() -> None:
    from splitbrain import FaultModel
    from splitbrain.systems.minitikv.system import MinitikvSystem

    model = {k: v for k, v in MinitikvSystem.faults.kinds.items() if k != Fault.ONE_WAY}

    class Modest(MinitikvSystem):
        faults = FaultModel(model)

    modest = msgspec.structs.replace(CATALOG, systems={**CATALOG.systems, "minitikv": Modest})
    spec = msgspec.structs.replace(SPEC, options={"shapes": "one-way-in"})
    assert resolve(spec, modest).outside == {Fault.ONE_WAY}
    assert Fault.ONE_WAY in resolve(spec, modest).faults
    for other in (
        msgspec.structs.replace(spec, options={}),
        msgspec.structs.replace(spec, nemesis=("kill",)),
    ):
        assert not resolve(other, modest).outside
        assert Fault.ONE_WAY not in resolve(other, modest).faults


@pytest.mark.parametrize(
    ("option", "message"),
    [
        (
            'shapes = "halvs"',
            "invalid value halvs for option shapes: unknown partition shape 'halvs'",
        ),
        ('shapes = "bridge"', "option shapes=bridge needs at least 4 nodes"),
    ],
)
def test_drill_reports_the_line_of_an_invalid_option(
    tmp_path: Path, option: str, message: str
) -> None:
    path = tmp_path / "d.toml"
    path.write_text(
        'name = "d"\n[[scenario]]\nname = "s"\nworkload = "register"\non = "sim"\n'
        f'nodes = 3\nnemesis = "partition"\nseeds = [1]\n\n[scenario.options]\n{option}\n'
    )
    code, line = rejected("drill", str(path), "--dry-run")
    assert f"{path}:11: " in line
    assert message in line
    assert code in (2, 4)


@pytest.mark.parametrize(("rate", "is_outside"), [(0.5, True), (-0.5, True), (-0.01, False)])
def test_a_scheduled_drift_beyond_the_fault_model_is_flagged(
    rate: float, is_outside: bool
) -> None:
    faults = [(1, 2, "clock-drift", "n1", {"rate": rate})]
    spec = make_spec({"workload": "register", "on": "sim", "faults": faults}, CATALOG)
    assert (Fault.CLOCK_DRIFT in resolve(spec, CATALOG).outside) == is_outside
