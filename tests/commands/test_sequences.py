"""Runs with fault sequences, in the commands that list, explain, shrink and export them."""

import json
import runpy
import shlex

import pytest
from click.testing import CliRunner

import splitbrain as sb
from splitbrain.campaigns.shrink.plays import with_sequences
from splitbrain.checkers.workloads.set_full import CHECKERS
from splitbrain.cli import main
from splitbrain.history.history import History
from splitbrain.history.op import NEMESIS, Op
from splitbrain.nemesis.sequence_options import SequenceOptions
from splitbrain.results.verdict_text import verdict_text
from splitbrain.runner.catalog import builtin
from splitbrain.runner.request import ARGUMENTS, run_trial
from splitbrain.runner.specify import make_spec

PLUGIN = """
import splitbrain as sb

@sb.sequence(needs="partition", min_nodes=3)
async def hopeless(play):
    "Waits for writes without a quorum."
    for node in play.nodes[:2]:
        await play.isolate(node)
    await play.writes(50)

FAULT_SEQUENCES = {"hopeless": hopeless}
"""


@pytest.fixture(autouse=True)
def plugin(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "plugin.py").write_text(PLUGIN)


def cli(command, code=0):
    result = CliRunner().invoke(main, shlex.split(command))
    assert result.exit_code == code, result.output
    return result.output


def test_list_shows_the_needs_of_a_plugins_sequence():
    assert "needs: partition, at least 3 nodes" in cli("list sequences")
    rows = json.loads(cli("list sequences --json --load plugin.py"))["sequences"]
    row = next(row for row in rows if row["name"] == "hopeless")
    assert (row["description"], row["needs"]) == (
        "waits for writes without a quorum",
        ["partition"],
    )


@pytest.mark.causes
def test_failure_is_explained_replayed_exported_and_shrunk(tmp_path):
    output = cli(
        "run register --on sim --nodes 3 --seed 1 --bug local-leader-read --option keys=2 "
        "--sequence deposed-leader,blackout --option sequence-rounds=1 --option trigger-seconds=60 "
        "--verbose",
        1,
    )
    report = (tmp_path / "store/latest/report.html").read_text()
    for text in ("deposed-leader (number 1 of 2)", "(old leader)"):
        assert text in output
        assert text in report
    assert json.loads((tmp_path / "store/latest/result.json").read_text())["tried_faults"]
    assert report.count('<small class="bad">the ') == 1
    assert "byte for byte" in cli("replay store/latest")
    assert "sequence-step" not in cli("export store/latest --format edn")
    output = cli("shrink store/latest --minutes 0.05")
    assert "  cause      needs " in output or "  cause      not established: " in output
    assert "after you fix the bug: splitbrain verify store/register/" in output
    (path,) = (tmp_path / "store/latest").glob("test_*.py")
    calls = []
    runpy.run_path(str(path))[path.stem](
        lambda name, **words: calls.append({**words, "workload": name})
    )
    given, original = calls
    assert "sequence" not in str(given)
    assert original["sequences"] == ("deposed-leader", "blackout")
    arguments = {name: given[name] for name in given.keys() & ARGUMENTS}
    assert run_trial(arguments, store=tmp_path, seed=given["seed"]).invalid


def test_sequence_that_does_not_count_is_reported_with_advice(tmp_path):
    sequences = ["deposed-leader", runpy.run_path("plugin.py")["hopeless"]]
    given = {"workload": "kv", "nodes": 3, "sequences": sequences, "time_limit": 60}
    run = run_trial({**given, "options": {"sequence-rounds": 1}}, store=tmp_path, seed=1)
    text = " ".join(str(run).split())
    assert run.unknown
    assert "own-hopeless" in run.sentence
    assert "fault sequences: deposed-leader" in text
    assert "remove it from --sequence" in text
    assert run.report.read_text().count("did not count") == 1
    assert "run longer" in str(run_trial({**given, "time_limit": 5}, store=tmp_path, seed=1))


def test_loss_is_attributed_to_the_first_play_with_a_fault_after_the_write():
    def operation(f, value):
        return [(0, "invoke", f, value), (0, "ok", f, value)]

    def play(name, afterwards=()):
        def step(**value):
            return NEMESIS, "info", "sequence-step", {"sequence": name, **value}

        verbs = ("start", "start", "stop", "stop")
        kill = [
            (NEMESIS, "info", f"{verb}-kill", {"id": name, "targets": ["n1"]}) for verb in verbs
        ]
        return [
            step(variant=0),
            *kill,
            step(text=f"step of {name}"),
            *afterwards,
            step(problem=""),
        ]

    rows = [
        *play("a", operation("add", 1)),
        *play("b"),
        *play("c"),
        *operation("read", []),
        *play("d"),
    ]
    history = History(
        [
            Op(index=n, time_ns=n * 10**9, process=process, type=kind, f=f, value=value)
            for n, (process, kind, f, value) in enumerate(rows)
        ]
    )
    result = next(iter(CHECKERS.values()))().check(history, {}, sb.Budget())
    text = verdict_text(result, history, sb.TestSpec(workload="set", sequences=tuple("abcd")))
    relation = "the first one with a fault after the data was last observed"
    assert text.evidence[-6:-3] == (
        (
            "fault",
            f"the fault sequence b (number 2 of 4), {relation}",
        ),
        ("14.000 s", "step of b"),
        ("fault", "1 later sequence (c) could also have lost the data"),
    )


def test_reduction_keeps_only_what_the_remaining_sequences_use():
    settings = {
        "workload": "kv",
        "on": "sim",
        "sequences": ("deposed-leader", "sleeping-leader"),
    }
    settings["options"] = {"tried-crash-points": "deposed-leader:a,sleeping-leader:b"}
    spec = make_spec(settings, builtin())
    crash_points = SequenceOptions.of(spec).crash_points
    smaller = with_sequences(spec, ["sleeping-leader"], crash_points, builtin())
    assert (smaller.sequences, smaller.nemesis) == (("sleeping-leader",), ("pause",))
    assert smaller.options["tried-crash-points"] == "sleeping-leader:b"


def test_drill_has_a_scenario_for_each_alternative(tmp_path):
    head = '[[scenario]]\nname = "s"\nworkload = "kv"\non = "sim"\nnodes = 3\n'
    (tmp_path / "bad.toml").write_text(f'{head}sequences = "blackuot"')
    assert "bad.toml:6: scenario 's': unknown sequence" in cli("drill bad.toml", 2)
    lines = (
        'sequences = ["blackout", "deposed-leader,blackout"]\noptions = { sequence-rounds = 1 }'
    )
    (tmp_path / "good.toml").write_text(head + lines)
    assert "s/deposed-leader+blackout" in cli("drill good.toml --jobs 1")
    assert "sequence blackout" in next(tmp_path.rglob("junit.xml")).read_text()
