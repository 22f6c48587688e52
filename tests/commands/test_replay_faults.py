"""``--faults FILE``: replaying a schedule, and the errors for invalid or unsupported faults."""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import pytest
from click.testing import Result

from splitbrain.campaigns.drill.form import MalformedDrill
from splitbrain.campaigns.drill.matrix import Catalogs, read_drill
from splitbrain.errors import Unsupported
from splitbrain.history.op import Op
from splitbrain.nemesis.targets import exchange_names
from splitbrain.results.runs import read_run
from splitbrain.runner.request import run_trial
from tests.nemesis.conftest import ALL_ROLES

Invoke = Callable[..., Result]
OneLine = Callable[[Result], str]


def latest(store: Path) -> Path:
    return (store / "latest").resolve()


def write(path: Path, *lines: dict[str, Any]) -> Path:
    path.write_text("".join(json.dumps(line) + "\n" for line in lines))
    return path


def fault_at(seconds: float, f: str, **fields: Any) -> dict[str, Any]:
    return {"time_ns": round(seconds * 1e9), "f": f, **fields}


def requests_and_completions(run: Path) -> list[tuple[Op, Op]]:
    """Return each request to start or stop a fault, paired with its completion."""
    operations = [
        op for op in read_run(run).history.nemesis_ops() if op.f.startswith(("start-", "stop-"))
    ]
    return list(zip(operations[::2], operations[1::2], strict=True))


def faults_of(run: Path) -> list[dict[str, Any]]:
    """Return the lines of faults.jsonl without the leader, which is only informational."""
    lines = [json.loads(line) for line in (run / "faults.jsonl").read_text().splitlines()]
    for line in lines:
        line.get("parameters", {}).pop("leader", None)
    return lines


@pytest.fixture(scope="module")
def recorded(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A simulated run under five kinds of faults."""
    arguments = {
        "workload": "register",
        "bugs": "ack-on-append",
        "nemesis": "partition,kill,pause,clock,network",
        "nemesis_interval": 2.0,
        "time_limit": 25.0,
        "rate": 20.0,
    }
    return run_trial(arguments, store=tmp_path_factory.mktemp("recorded"), seed=4).directory


# --- replaying a schedule
# ---------------------------------------------------------------------------


def test_simulation_replays_the_same_faults_at_the_same_times(
    recorded: Path, invoke: Invoke
) -> None:
    args = (
        "run register --on sim --bug ack-on-append --time-limit 25 --rate 20 --seed 4 --faults"
    )
    assert invoke(*args.split(), recorded / "faults.jsonl").exit_code == 1
    recorded_faults, repeated_faults = faults_of(recorded), faults_of(latest(Path("store")))
    assert len({line["f"] for line in recorded_faults}) > 6
    assert not {name for line in recorded_faults for name in line.get("targets", ())} & set(
        ALL_ROLES
    )
    end_ns = requests_and_completions(recorded)[0][0].time_ns + 23_000_000_000
    assert len(repeated_faults) == len(recorded_faults)
    for repeated_fault, recorded_fault in zip(repeated_faults, recorded_faults, strict=True):
        # A virtual timer is never early, but can be a nanosecond late. At the end of the main
        # phase, faults are stopped only after the clients have finished.
        slack_ns = 10 if recorded_fault["time_ns"] < end_ns else 2_000_000_000
        assert abs(repeated_fault.pop("time_ns") - recorded_fault.pop("time_ns")) <= slack_ns
        assert repeated_fault == recorded_fault


@pytest.mark.deep
@pytest.mark.processes
def test_local_run_replays_the_faults_of_a_simulation(
    recorded: Path, invoke: Invoke, tmp_path: Path
) -> None:
    lines = faults_of(recorded)
    seconds = 12.0
    # Faults whose stop is scheduled later are stopped at the end of the main phase.
    early_faults = [
        line
        for line in lines
        if line["time_ns"] < (seconds - 1) * 1e9
        and not line["f"].endswith(("loss", "duplication", "reordering"))
    ]
    assert len({line["f"] for line in early_faults}) > 4
    args = f"run register --on local --time-limit {seconds} --seed 9 --faults"
    result = invoke(*args.split(), write(tmp_path / "early.jsonl", *early_faults))
    assert result.exit_code == 0, result.output
    run_directory = latest(Path("store"))
    run = requests_and_completions(run_directory)
    assert len(run) >= len(early_faults)
    main_ns = next(op.time_ns for op in read_run(run_directory).history if op.f == "phase")
    for line, (request, completion) in zip(early_faults, run, strict=False):
        assert (request.f, request.value["id"]) == (line["f"], line["id"])
        assert completion.value["targets"] == line.get("targets", [])
        parameters = {k: v for k, v in completion.value["parameters"].items() if k != "leader"}
        assert parameters == line.get("parameters", {})
        # The startup takes none of the time that precedes a fault.
        assert request.time_ns >= main_ns + line["time_ns"] - 1000


@pytest.mark.deep
def test_follow_leader_redirects_faults_to_the_current_leader(
    recorded: Path, tmp_path: Path
) -> None:
    """A different seed elects a different leader, which then receives the recorded leader's faults."""
    arguments = {
        "workload": "register",
        "faults": str(recorded / "faults.jsonl"),
        "time_limit": 25.0,
    }
    moved_count = 0
    for seed in (11, 12):
        for follow in (False, True):
            options = {"follow-leader": True} if follow else {}
            result = run_trial({**arguments, "options": options}, store=tmp_path, seed=seed)
            for request, completion in requests_and_completions(result.directory):
                old_leader = request.value["parameters"].get("leader")
                new_leader = completion.value["parameters"].get("leader")
                if (
                    not request.f.startswith("start-")
                    or old_leader is None
                    or new_leader is None
                ):
                    continue
                value = {key: request.value[key] for key in ("targets", "parameters")}
                expected_value = (
                    exchange_names(value, old_leader, new_leader) if follow else value
                )
                assert completion.value["targets"] == expected_value["targets"]
                for name in ("cut", "links"):
                    assert completion.value["parameters"].get(name) == expected_value[
                        "parameters"
                    ].get(name)
                moved_count += follow and expected_value != value
    assert moved_count > 2


# --- malformed schedules
# ----------------------------------------------------------------------------

CUT = {"cut": [["n1", "n2"], ["n2", "n1"]]}


@pytest.mark.parametrize(
    ("fault", "message"),
    [
        (fault_at(1, "start-kill", targets=["n6"]), "unknown node 'n6'; did you mean n"),
        (
            fault_at(1, "start-kill", targets=["leeder"]),
            "unknown node 'leeder'; did you mean leader",
        ),
        (
            fault_at(1, "start-partition", parameters={"cut": [["n1", "m2"]]}),
            "unknown node in cut 'm2'",
        ),
        (fault_at(1, "start-partition", parameters={"shape": "halfs"}), "did you mean halves"),
        (
            fault_at(1, "start-delay", parameters={"links": [["n1", "x"]]}),
            "unknown node in links 'x'",
        ),
        (
            fault_at(1, "start-delay", parameters={"links": "n1"}),
            "invalid value 'n1' for links: expected pairs",
        ),
        (
            fault_at(1, "start-delay", parameters={"delay_ms": "9"}),
            "delay_ms is '9'; expected a number",
        ),
        (
            fault_at(1, "start-clock-jump", targets=["n1"]),
            "delta_ms is missing; expected a number",
        ),
        (
            fault_at(1, "stop-clock-jump", id="c"),
            "clock-jump is instantaneous, so it cannot be stopped",
        ),
        (
            fault_at(1, "start-admin", parameters={"action": "transfer-leadr"}),
            "did you mean transfer-l",
        ),
        (
            fault_at(1, "start-admin", parameters={"action": "transfer-leader", "to": "n7"}),
            "unknown node 'n7'",
        ),
        (fault_at(10, "stop-partition", id="pl"), "no earlier start-partition has the id 'pl'"),
        (fault_at(10, "stop-partition"), "this stop-partition has no id"),
        (fault_at(1, "heal-partition"), "unknown scheduled fault 'heal-partition'"),
        (fault_at(1, "stop-fire"), "unknown scheduled fault 'stop-fire'"),
    ],
)
def test_malformed_fault_is_reported_with_its_line(
    fault: dict[str, Any], message: str, invoke: Invoke, one_line: OneLine, tmp_path: Path
) -> None:
    path = write(tmp_path / "f.jsonl", fault_at(9, "start-partition", parameters=CUT), fault)
    result = invoke("run", "register", "--on", "local", "--faults", path)
    assert result.exit_code == 2
    line = one_line(result)
    assert f"{path}:2: " in line
    assert message in line
    assert not Path("store").exists(), "nothing was started"


def test_error_lists_further_lines_and_numbers_the_faults_of_bundled_schedules(
    invoke: Invoke, one_line: OneLine, tmp_path: Path
) -> None:
    bad = [fault_at(3 - n, "start-kill", targets=["n6"], id=str(n)) for n in range(3)]
    result = invoke("run", "register", "--faults", write(tmp_path / "f.jsonl", *bad))
    assert f"{tmp_path}/f.jsonl:1: unknown node 'n6'" in (line := one_line(result))
    assert line.endswith("(more errors at lines 2, 3)")
    result = invoke("run", "register", "--nodes", 2, "--faults", "vote-not-durable")
    assert result.exit_code == 2
    assert (
        "schedule vote-not-durable: fault 1: partition: unknown node in cut 'n3'"
        in one_line(result)
    )


# --- unsupported faults
# -----------------------------------------------------------------------------

MIXED = (
    fault_at(2, "start-partition", parameters={"shape": "isolate-leader"}, id="p"),
    fault_at(3, "start-loss", targets=["n1"], parameters={"loss": 0.2}, id="l"),
    fault_at(4, "stop-partition", id="p"),
    fault_at(5, "stop-loss", id="l"),
    fault_at(
        6, "start-delay", targets=["all"], parameters={"delay_ms": 20, "duplicate": 0.1}, id="d"
    ),
    fault_at(6.5, "start-loss", targets=["n2"], parameters={"loss": 0.2}, id="l"),
    fault_at(7, "stop-delay", id="d"),
    fault_at(8, "start-kill", targets=["n3"], id="l"),
    fault_at(9, "stop-kill", id="l"),
)
"""IDs can be reused, so the last stop ends the kill."""


def test_all_unsupported_faults_are_listed_before_the_run_starts(
    invoke: Invoke, one_line: OneLine, tmp_path: Path
) -> None:
    path = write(tmp_path / "f.jsonl", *MIXED)
    result = invoke("run", "register", "--on", "local", "--faults", path)
    assert result.exit_code == 4
    line = one_line(result)
    assert f"scheduled faults in {path} are not supported on local: " in line
    assert (
        "loss (lines 2, 6), duplication (line 5): the local substrate uses TCP proxies" in line
    )
    assert line.endswith("--on ssh. To skip them, add --skip-unsupported")
    assert not Path("store").exists(), "nothing was started"
    result = invoke("run", "register", "-o", "proxies=false", "--faults", path)
    assert (
        "partition (line 1), delay (line 5): network faults require proxies, which are disabled"
        in one_line(result)
    )
    assert (
        invoke("run", "register", "--on", "sim", "--dry-run", "--faults", path).exit_code == 0
    )


def test_unsupported_faults_are_skipped_with_their_stops(
    invoke: Invoke, tmp_path: Path
) -> None:
    path = write(tmp_path / "f.jsonl", *MIXED)
    args = "run register --on local --dry-run --skip-unsupported --faults"
    spec = json.loads(invoke(*args.split(), path).stdout)
    remaining_functions = ["start-partition", "stop-partition", "start-kill", "stop-kill"]
    assert [fault["f"] for fault in spec["schedule"]] == remaining_functions
    left_out = [(entry["fault"]["f"], entry["lacks"]) for entry in spec["left_out"]]
    assert left_out == [
        ("start-loss", "loss"),
        ("start-delay", "duplication"),
        ("start-loss", "loss"),
    ]
    result = invoke("run", "register", "--skip-unsupported")
    assert result.exit_code == 2
    assert "--skip-unsupported applies only to a fault schedule" in result.stderr


def test_skipped_faults_appear_in_the_terminal_the_result_and_the_report(
    invoke: Invoke, tmp_path: Path
) -> None:
    """A bridge needs four nodes. A run that reuses the spec.json still reports the skipped faults."""
    bridge = {"shape": "bridge"}
    path = write(
        tmp_path / "f.jsonl",
        fault_at(2, "start-partition", parameters=bridge, id="b"),
        fault_at(3, "start-kill", targets=["follower"], id="k"),
        fault_at(4, "stop-partition", id="b"),
        fault_at(4, "stop-kill", id="k"),
        fault_at(5, "start-partition", parameters=bridge),
    )
    args = ["run", "register", "--on", "sim", "--nodes", 3, "--time-limit", 8, "--seed", 1]
    rejected = invoke(*args, "--faults", path)
    assert rejected.exit_code == 4
    assert "partition bridge (lines 1, 5): at least 4 nodes are required" in rejected.stderr
    fault_arguments: Sequence[object] = (path, "--skip-unsupported")
    for _ in range(2):
        completed = invoke(*args, "--faults", *fault_arguments)
        assert completed.exit_code == 0, completed.output
        message = (
            "skipped 2 scheduled faults (partition 2\u00d7): at least 4 nodes are required"
        )
        assert message in completed.stdout
        run = latest(Path("store"))
        result = json.loads((run / "result.json").read_bytes())
        earned = result["checkers"]["earned"]
        assert earned["stats"]["left_out"] == {"partition": 2}
        assert earned["summary"].endswith("(scheduled faults skipped: 2)")
        assert message in (run / "report.html").read_text()
        assert [request.f for request, _ in requests_and_completions(run)] == [
            "start-kill",
            "stop-kill",
        ]
        assert invoke("check", run).exit_code == 0
        fault_arguments = (run / "spec.json",)


# --- drills and pytest ----------------------------------------------------------------------------


def test_drill_skips_unsupported_faults_or_reports_the_line(tmp_path: Path) -> None:
    write(tmp_path / "f.jsonl", *MIXED)
    drill = tmp_path / "d.toml"
    text = (
        '[defaults]\nskip-unsupported = {}\n[[scenario]]\nname = "a"\nworkload = "register"\n'
        'on = ["sim", "local"]\nfaults = "f.jsonl"\n[[scenario]]\nname = "b"\n'
        'workload = "register"\non = "sim"\n'
    )
    drill.write_text(text.format("true"))
    on_sim, on_local, plain = read_drill(drill, Catalogs()).scenarios
    assert (len(on_sim.spec.left_out), len(on_local.spec.left_out)) == (0, 3)
    assert plain.spec.schedule == ()
    drill.write_text(text.format("false"))
    with pytest.raises(MalformedDrill) as rejected:
        read_drill(drill, Catalogs())
    (problem,) = rejected.value.problems
    assert (problem.line, problem.exit_code) == (7, 4)
    write(tmp_path / "f.jsonl", fault_at(1, "start-kill", targets=["n6"]))
    with pytest.raises(MalformedDrill) as rejected:
        read_drill(drill, Catalogs())
    assert {problem.line for problem in rejected.value.problems} == {7}
    assert "f.jsonl:1: unknown node 'n6'" in str(rejected.value)


def test_pytest_arguments_can_skip_unsupported_faults(tmp_path: Path) -> None:
    write(
        tmp_path / "f.jsonl",
        fault_at(2, "start-partition", parameters={"shape": "majorities-ring"}, id="b"),
        fault_at(3, "start-pause", targets=["leader"], id="p"),
        fault_at(4, "stop-pause", id="p"),
    )
    arguments = {"workload": "register", "faults": "f.jsonl", "nodes": 3, "time_limit": 6.0}
    with pytest.raises(Unsupported, match="majorities-ring"):
        run_trial(arguments, store=tmp_path, seed=1, beside=tmp_path)
    arguments = {**arguments, "skip_unsupported": True}
    result = run_trial(arguments, store=tmp_path, seed=1, beside=tmp_path)
    assert result.valid, result.sentence
    assert result.result.checkers["earned"].stats["left_out"] == {"partition": 1}
