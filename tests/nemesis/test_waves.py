"""Faults in waves overlap, leave quiet periods between waves, and depend only on the seed."""

from __future__ import annotations

import shlex
from pathlib import Path

import pytest
from click.testing import CliRunner
from hypothesis import given, settings
from hypothesis import strategies as st

from splitbrain.checkers.bands import fault_bands, overlap
from splitbrain.cli import main
from splitbrain.contracts.spec import ScheduledFault, TestSpec
from splitbrain.env.random import Random
from splitbrain.history.history import History
from splitbrain.history.op import Op
from splitbrain.nemesis.rotation import WAVE_SIZE, random_schedule
from splitbrain.runner import catalog as catalogs
from splitbrain.runner.draws import with_draws
from splitbrain.runner.specify import make_spec
from tests.runs import run_stored

from .conftest import MOVES, nemesis_operations, operations, toy_faults

CATALOG = catalogs.builtin()
SECOND = 1_000_000_000
INTERVAL = 5 * SECOND
NAMES = ("partition", "kill", "power", "pause", "clock", "network", "transfer", "merge")


def schedule(seed: int, packages: tuple[str, ...], late_ns: int = 0) -> list[Op]:
    faults = toy_faults(packages)
    return operations(
        random_schedule(faults, INTERVAL, 0, Random(seed), kind="waves"), late_ns=late_ns
    )


def history_of(ops: list[Op]) -> History:
    """Return a history in which each operation completes instantly."""
    return History(
        Op(process=-1, type="info", f=op.f, value=op.value, time_ns=op.time_ns)
        for op in ops
        for _ in (1, 2)
    )


def test_no_fault_in_a_storm_waits_for_others_to_end() -> None:
    faults = toy_faults(("partition", "kill", "network", "pause"))

    def network_comes_alone(seed: int, *, storm: bool) -> bool:
        schedule = random_schedule(
            faults, INTERVAL, 0, Random(seed), kind="storm" if storm else "waves"
        )
        wave = operations(schedule)[: 2 * WAVE_SIZE]
        last_start = max(index for index, op in enumerate(wave) if op.f.startswith("start-"))
        return (wave[last_start].f, last_start) == ("start-network", 2 * WAVE_SIZE - 2)

    assert all(network_comes_alone(seed, storm=False) for seed in range(5))
    assert not any(network_comes_alone(seed, storm=True) for seed in range(5))


PACKAGES = st.lists(st.sampled_from(NAMES), min_size=3, unique=True).map(tuple)


@given(seed=st.integers(0, 1 << 30), packages=PACKAGES, late=st.sampled_from([0, SECOND]))
@settings(max_examples=60, deadline=None)
def test_waves_keep_their_timing_and_ordering_guarantees(
    seed: int, packages: tuple[str, ...], late: int
) -> None:
    ops = schedule(seed, packages, late)
    starts = [op for op in ops if op.f.startswith("start-")]
    open_: set[str] = set()
    last_ns = 0
    for op in ops:
        if op.f.startswith("start-"):
            number = int(op.value["id"].rpartition("-")[2]) - 1
            if number and number % WAVE_SIZE == 0:
                assert not open_, "a wave begins only after the previous one has ended"
                assert op.time_ns - last_ns >= 0.9 * INTERVAL - 1
            if op.f.removeprefix("start-") not in (*MOVES, "clock-jump"):
                open_.add(op.value["id"])
        else:
            open_.remove(op.value["id"])
        assert len(open_) <= 3
        last_ns = op.time_ns
    packages_in_order = [
        op.f.removeprefix("start-").replace("clock-jump", "clock") for op in starts
    ]
    assert set(packages_in_order[: WAVE_SIZE * -(-len(packages) // WAVE_SIZE)]) == set(packages)
    undelayed_starts = [op for op in schedule(seed, packages) if op.f.startswith("start-")]
    # Delays change when faults occur, but not which faults occur.
    for start, undelayed_start in zip(starts, undelayed_starts, strict=False):
        assert start.value == undelayed_start.value


def test_faults_overlap_for_at_least_a_third_of_the_time() -> None:
    shares = [
        overlap(fault_bands(history_of(schedule(seed, NAMES[:7]))), 0, 300 * SECOND)
        for seed in range(20)
    ]
    assert sum(shares) / len(shares) > 1 / 3


# --- the command line ---------------------------------------------------------------------------


def dry_run(*words: str) -> TestSpec:
    result = CliRunner().invoke(main, ["run", *words, "--dry-run"], prog_name="splitbrain")
    assert result.exit_code == 0, result.output
    import msgspec

    return msgspec.json.decode(result.stdout, type=TestSpec)


def test_nemesis_all_records_its_drawn_options_in_the_spec() -> None:
    words = ("append", "--on", "sim", "--nemesis", "all", "--option", "lock-ttl-ms=77")
    specs = [dry_run(*words, "--seed", str(seed)) for seed in range(1, 9)]
    for spec in specs:
        assert set(MOVES) <= set(spec.nemesis)
        assert spec.options["lock-ttl-ms"] == 77
        assert len({"slow-appliers", "slow-disks"} & spec.options.keys()) == 1
    for name in ("snapshot-every", "lease-reads", "link-jitter-ms", "regions"):
        assert len({spec.options[name] for spec in specs}) > 1, name
    drifting_specs = [dry_run(*words, "-o", "drift=0.3", "--seed", str(n)) for n in range(8)]
    assert not any(spec.options["lease-reads"] for spec in drifting_specs)


def test_turns_and_python_specs_draw_no_random_options() -> None:
    """Drills, Python tests and commands with ``rotation=turns`` have no random options."""
    settings = {"workload": "append", "on": "sim", "nemesis": "all", "seed": 1}
    plain = make_spec(settings, CATALOG)
    assert plain.options == {"check": "replicas", "required-faults": "none"}
    assert plain.nemesis == ("partition", "kill", "power", "pause", "clock", "network")
    turns = dry_run("append", "--on", "sim", "--nemesis", "all", "-o", "rotation=turns")
    assert turns.nemesis == plain.nemesis
    assert turns.options == {**plain.options, "rotation": "turns"}


def test_rerun_command_reproduces_the_run_byte_for_byte(tmp_path: Path) -> None:
    spec = TestSpec(
        workload="txn-set",
        substrate="sim",
        time_limit_s=12,
        rate_hz=30,
        seed=5,
        nemesis=("kill", "pause"),
        options={"check": "replicas"},
    )
    first = run_stored(with_draws(spec, CATALOG), CATALOG, tmp_path / "first")
    words = shlex.split(first.repeat_command)[1:]
    assert "all" not in words
    CliRunner().invoke(main, [*words, "--results-dir", str(tmp_path / "second")])
    (second,) = (tmp_path / "second" / "txn-set").iterdir()
    for name in ("history.jsonl", "faults.jsonl"):
        assert (second / name).read_bytes() == (first.directory / name).read_bytes()
    assert first.overlap > 0.1


@pytest.mark.parametrize("hindered", [False, True])
def test_transfer_does_not_delay_later_scheduled_faults(tmp_path: Path, hindered: bool) -> None:
    """A partitioned leader cannot hand over, so the transfer waits without success."""
    cut = ScheduledFault(time_ns=2 * SECOND, f="start-partition", id="cut", targets=("leader",))
    plan = [
        ScheduledFault(time_ns=4 * SECOND, f="start-transfer", id="over"),
        ScheduledFault(time_ns=4_100_000_000, f="start-pause", id="p", targets=("n5",)),
        ScheduledFault(time_ns=5 * SECOND, f="stop-pause", id="p"),
        ScheduledFault(time_ns=9 * SECOND, f="stop-partition", id="cut"),
    ]
    schedule_ = tuple([cut, *plan] if hindered else plan[:3])
    spec = TestSpec(workload="register", substrate="sim", time_limit_s=12, schedule=schedule_)
    finished = run_stored(spec, CATALOG, tmp_path)
    assert finished.verdict == "valid", finished.sentence
    start_times_ns = {
        (op.f, op.value["id"]): op.time_ns for op, _ in nemesis_operations(finished.directory)
    }
    for fault in plan[:3]:
        assert start_times_ns[fault.f, fault.id] == pytest.approx(fault.time_ns, abs=2_000_000)
