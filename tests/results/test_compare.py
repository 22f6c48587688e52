"""Comparing two runs: their differences, statistical significance, and invalid paths."""

from __future__ import annotations

import json
import shutil
from itertools import combinations
from random import Random

import msgspec
import pytest
from click.testing import CliRunner
from jsonschema import Draft202012Validator

from splitbrain.cli import main
from splitbrain.history.jsonl import JsonlWriter
from splitbrain.history.op import NEMESIS, Op
from splitbrain.results.compare import compare_runs, comparison_page
from splitbrain.results.compare.fault_effects import QUIET
from splitbrain.results.compare.figures import fault_kinds, p_value
from splitbrain.results.compare.text import lines_of
from splitbrain.results.schema import load

from .browser import Visit

MS = 1_000_000


def compare(*arguments):
    result = CliRunner().invoke(main, ["compare", *map(str, arguments)])
    return result.exit_code, result.output


def event(time_ms, process, kind, f, value=None):
    return Op(time_ns=time_ms * MS, process=process, type=kind, f=f, value=value)


def write_run(directory, *, outages_ms, **spec):
    """Write a run with a read every 20 ms, and a leader killed every 10 s with the given outages."""
    operations = [event(0, NEMESIS, "info", "phase", {"phase": "main"})]
    for index, outage_ms in enumerate(outages_ms):
        outage_start_ms = 10_000 * index + 5_000
        kill = {"id": f"k{index}", "fault": "kill", "targets": ["n1"]}
        applied = {**kill, "parameters": {"leader": "n1"}, "proof": [{"effective": True}]}
        for event_ms, f, value in (
            (outage_start_ms, "start-kill", kill),
            (outage_start_ms + 1, "start-kill", applied),
            (outage_start_ms + 3_000, "stop-kill", kill),
            (outage_start_ms + 3_001, "stop-kill", kill),
        ):
            operations.append(event(event_ms, NEMESIS, "info", f, value))
        for invoke_ms in range(10_000 * index, 10_000 * (index + 1), 20):
            wait_ms = (
                outage_ms if outage_start_ms <= invoke_ms < outage_start_ms + outage_ms else 0
            )
            end_ms = outage_start_ms + wait_ms if wait_ms else invoke_ms + 5
            process = invoke_ms // 20 % 500
            operations.append(event(invoke_ms, process, "invoke", "read"))
            operations.append(event(end_ms, process, "ok", "read", 1))
    (directory / "logs").mkdir(parents=True)
    settings = {"workload": "register", "nodes": ["n1", "n2", "n3"], **spec}
    (directory / "spec.json").write_text(json.dumps(settings))
    writer = JsonlWriter(directory / "history.jsonl")
    for op_index, op in enumerate(sorted(operations, key=lambda op: op.time_ns)):
        writer.write(msgspec.structs.replace(op, index=op_index))
    writer.close()
    return directory


def test_a_shorter_outage_is_clear_only_after_enough_faults(tmp_path):
    slow = write_run(tmp_path / "slow", outages_ms=[1200, 1100, 1300, 1250, 1150])
    fast = write_run(tmp_path / "fast", outages_ms=[400, 300, 500, 450, 350])
    comparison = compare_runs(slow, fast)
    sentence = next(line for line in comparison.summary if line.startswith("Leader killed"))
    assert "outage went from 1.20 s to 400 ms" in sentence
    assert sentence.endswith("(5 faults in each run).")
    single_fault = write_run(tmp_path / "once", outages_ms=[400])
    summary = compare_runs(slow, single_fault).summary
    assert "There is no clear difference in throughput, latency or outages." in summary
    assert any("(5 vs. 1 fault; possibly due to chance)" in line for line in summary)


def test_p_value_matches_an_enumeration_of_all_splits():
    random = Random(1)
    for _ in range(60):
        first, second = (
            [random.randint(0, 6) for _ in range(random.randint(1, 5))] for _ in range(2)
        )
        values = sorted([*first, *second])
        rank = {value: values.index(value) * 2 + values.count(value) + 1 for value in values}
        sums = [
            sum(map(rank.get, subset)) for subset in combinations([*first, *second], len(first))
        ]
        first_sum = sum(map(rank.get, first))
        tails = (
            sum(rank_sum <= first_sum for rank_sum in sums),
            sum(rank_sum >= first_sum for rank_sum in sums),
        )
        assert p_value(first, second) == pytest.approx(min(1, 2 * min(tails) / len(sums)))


def test_a_slow_machine_or_another_seed_makes_no_clear_difference():
    def figures_of_run(quiet_ms, p99_ms):
        return {
            QUIET: [{"p99-ms": quiet_ms + n} for n in range(8)],
            "leader killed": [{"p99-ms": p99_ms + n} for n in range(8)],
        }

    def differences(second, confounder):
        kinds = fault_kinds(figures_of_run(100, 1000), second, confounder)
        return {kind.kind: kind.figures[0].differs for kind in kinds}

    assert differences(figures_of_run(100, 400), "two machines") == {
        QUIET: "no",
        "leader killed": "clearly",
    }
    assert differences(figures_of_run(40, 400), "two machines") == {
        QUIET: "perhaps",
        "leader killed": "no",
    }
    assert differences(figures_of_run(100, 400), "two seeds") == {
        QUIET: "no",
        "leader killed": "perhaps",
    }
    assert differences(figures_of_run(40, 1000), "one") == {
        QUIET: "clearly",
        "leader killed": "no",
    }


def test_differences_in_settings_verdicts_and_anomalies(recorded_runs):
    comparison = compare_runs(recorded_runs / "valid", recorded_runs / "stale-read")
    assert comparison.summary[0] == "The first run is valid, and the second is invalid."
    assert "stale read" in comparison.summary[1]
    assert comparison.second.details
    assert f"        {comparison.second.details[0]}" in lines_of(comparison)
    assert '<dl class="evidence">' in comparison_page(comparison)
    bugs = next(setting for setting in comparison.settings if setting.name == "bugs")
    assert (bugs.first, bugs.second) == ("none", "local-leader-read")
    assert not {"nodes", "system", "format"} & {setting.name for setting in comparison.settings}


def test_exit_codes_and_output(recorded_runs):
    valid, invalid, unknown = (
        recorded_runs / name for name in ("valid", "lost-write", "no-progress")
    )
    codes = [
        compare(*pair)[0] for pair in ((valid, invalid), (invalid, valid), (valid, unknown))
    ]
    assert codes == [1, 0, 3]
    code, output = compare(valid, invalid, "--json")
    schema = load("compare")
    for definition in schema["$defs"].values():
        definition["additionalProperties"] = False
    Draft202012Validator(schema).validate(json.loads(output))
    code, output = compare(valid, valid / "report.html")
    assert (code, output.splitlines()[0]) == (
        2,
        f"splitbrain: {valid}/report.html: no such run",
    )
    assert compare(valid, valid / "result.json")[1].startswith(
        "Both paths refer to the same run."
    )


def test_paths_that_are_not_runs_are_rejected(recorded_runs, tmp_path):
    valid = recorded_runs / "valid"
    newer = tmp_path / "newer"
    newer.mkdir()
    (newer / "spec.json").write_text('{"workload": "register", "format": 99}')
    drill = tmp_path / "drill"
    shutil.copytree(valid, drill / "runs" / "a")
    (drill / "drill.json").write_text("{}")
    for path, message in (
        (newer, "written by a newer version of splitbrain"),
        (drill, f"this is a drill, not a run; specify one of its runs, such as {drill}/runs/a"),
        (tmp_path, "not a run directory (it has no spec.json)"),
    ):
        code, output = compare(valid, path)
        assert code == 2
        assert message in output
        assert len(output.splitlines()) == 1


def test_killed_run_can_be_compared(recorded_runs, tmp_path):
    killed_run = tmp_path / "half"
    shutil.copytree(recorded_runs / "valid", killed_run)
    (killed_run / "result.json").unlink()
    history = killed_run / "history.jsonl"
    history.write_bytes(history.read_bytes()[:20_000])
    code, output = compare(recorded_runs / "valid", killed_run)
    assert code == 3
    assert output.startswith("The first run is valid, and the second has no verdict.")
    history.unlink()
    assert "the run ended before its first operation" in compare(killed_run, killed_run)[1]


@pytest.mark.browser
def test_page_escapes_values_and_makes_no_requests(recorded_runs, chromium, tmp_path):
    hostile_text = "<script>document.title = 'harmed'</script>"
    hostile_run = write_run(
        tmp_path / "other",
        outages_ms=[500, 700],
        workload=hostile_text,
        options={hostile_text: hostile_text},
    )
    path = tmp_path / "comparison.html"
    path.write_text(comparison_page(compare_runs(recorded_runs / "lost-write", hostile_run)))
    tab = chromium.new_page(viewport={"width": 400, "height": 800})
    visit = Visit(tab, path.as_uri())
    visit.ready()
    assert "harmed" in tab.locator("#runs").inner_text()
    assert tab.title().startswith("Two runs of <script>")
    assert tab.locator("#strip-latency path.curve").count() == 2
    assert tab.locator("#strip-faults-second rect.fault").count() == 2
    tab.locator("#strip-throughput .plot").hover(position={"x": 60, "y": 40})
    assert "second: " in tab.locator("#tip").inner_text()
    tab.locator("#strip-faults-first .plot").hover(position={"x": 60, "y": 10})
    assert tab.locator("#tip").is_hidden()
    assert tab.evaluate("document.documentElement.scrollWidth") == 400
    assert not visit.errors
    assert [url for url in visit.requests if not url.startswith(("file:", "data:"))] == []
    tab.close()
