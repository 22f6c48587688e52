"""Tests of ``splitbrain experiment``: errors with line numbers, and a complete simulated run."""

from __future__ import annotations

import json
from pathlib import Path

import msgspec
import pytest
from click.testing import CliRunner
from jsonschema import Draft202012Validator

from splitbrain.campaigns.drill.matrix import Catalogs, shipped
from splitbrain.campaigns.experiment import plan_of, read_experiment
from splitbrain.cli import main
from splitbrain.results.drill.record import RunRecord
from splitbrain.results.experiment.claims import write_claims
from splitbrain.results.experiment.outcome_text import headline
from splitbrain.results.experiment.record import ArmRecord, ExperimentRecord, Judged, Spread
from splitbrain.results.schema import load

EXPERIMENT = """\
question = "Which timeout gives the lower latency?"
measure = "p99-ms"
claim = "A short timeout causes failures."
workload = "register"
on = "sim"
time-limit = 8
faults = "killed.jsonl"
seeds = [1, 2]

[[arm]]
name = "hasty"
options = { op-timeout = 0.1 }

[[arm]]
name = "patient"
options = { op-timeout = 3 }

[[holds]]
arm = "hasty"
figure = "failed"
at-least = 2
of = "patient"
"""
KILLED = """\
{"time_ns":3000000000,"f":"start-kill","targets":["leader"],"id":"a"}
{"time_ns":5000000000,"f":"stop-kill","id":"a"}
"""


@pytest.fixture
def write(tmp_path):
    (tmp_path / "killed.jsonl").write_text(KILLED)

    def to(text):
        path = tmp_path / "some.toml"
        path.write_text(text)
        return path

    return to


def splitbrain(*words):
    return CliRunner().invoke(main, [str(word) for word in words])


SECOND_ARM = EXPERIMENT[EXPERIMENT.index('[[arm]]\nname = "pat') : EXPERIMENT.index("[[holds")]


@pytest.mark.parametrize(
    ("old", "new", "line", "message"),
    [
        (SECOND_ARM, "", 10, "needs at least two arms"),
        ("op-timeout = 3", "op-timeout = 0.1", 14, "same settings as arm 'hasty' at line 10"),
        ('of = "patient"', 'of = "patent"', 18, "unknown arm 'patent'; did you mean patient?"),
        ('of = "patient"', 'of = "hasty"', 18, "'hasty' is compared with itself"),
        ("at-least = 2", "at-least = 2\nat-most = 1", 18, "at-least (2) is greater than at-most (1)"),
        ("at-least = 2", "", 18, "this entry sets no limit; add at-most or at-least"),
        ("op-timeout = 3", "op-timeuot = 3", 16, "unknown option 'op-timeuot'"),
        ("op-timeout = 3", "op-timeout = -3", 16, "op-timeout"),
        ("op-timeout = 3 }", "op-timeout = 3 }\nseeds = 3", 17, "seeds must be the same for all"),
        ("time-limit = 8", "time-limit = 5", 6, "is 5 s, but the fault schedule lasts until 5 s"),
        ('"p99-ms"', '"p98-ms"', 2, "unknown figure 'p98-ms'; did you mean p99-ms"),
        ('question =', 'qestion =', 1, "unknown key 'qestion'; did you mean question"),
        ('claim = "A short timeout causes failures."', "", 18, "claim and holds must be used together"),
        ('on = "sim"', 'on = ["sim", "local"]', 5, "on: an arm takes a single value"),
        ('name = "patient"', 'name = "hasty"', 14, "this name is already used on line 10"),
    ],
)  # fmt: skip
def test_an_error_is_reported_with_its_line_number(old, new, line, message, write):
    path = write(EXPERIMENT.replace(old, new, 1))
    result = splitbrain("experiment", path)
    assert result.exit_code == 2, result.output
    assert f"{path}:{line}: " in result.stderr
    assert message in result.stderr


def test_the_order_of_arms_rotates_with_each_seed(write):
    plan = plan_of(read_experiment(write(EXPERIMENT), Catalogs()))
    assert [(turn.seed, turn.scenario) for turn in plan.turns] == [
        (1, 0),
        (1, 1),
        (2, 1),
        (2, 0),
    ]


def test_an_experiment_writes_its_record_page_and_claims(write, tmp_path):
    claims = tmp_path / "claims.md"
    words = ["--results-dir", tmp_path / "store", "--claims", claims, "--json", "--jobs", 1]
    result = splitbrain("experiment", write(EXPERIMENT), *words)
    assert result.exit_code == 0, result.output
    record = json.loads(result.stdout)
    schema = load("experiment")
    for definition in schema["$defs"].values():
        definition["additionalProperties"] = False
    Draft202012Validator(schema).validate(record)
    directory = Path(record["directory"])
    assert json.loads((directory / "experiment.json").read_text()) == record
    hasty, patient = record["arms"]
    assert hasty["differs"] == {"op-timeout": "0.1"}
    assert hasty["figures"]["failed"]["least"] > patient["figures"]["failed"]["most"]
    assert 0.5 < hasty["figures"]["outage-s"]["median"] < 4
    assert {"halved-s", "recovery-s"} <= patient["figures"].keys()
    assert record["judged"]["outcome"] == "holds"
    run = hasty["runs"][0]["directory"]
    assert splitbrain("check", run).exit_code == 0, (
        "an experiment's runs can be checked like any other run"
    )
    page = (directory / "index.html").read_text()
    assert Path(run).relative_to(directory).as_posix() + "/report.html" in page
    page = claims.read_text()
    assert '| [A short timeout causes failures.](#some) | *holds* | "hasty" had ' in page
    assert "`splitbrain experiment " in page


def record_of(name, claim, outcome="refuted"):
    limits = {"conditions": (("x", (1,)),), "found": ("| why",)}
    evaluation = Judged(claim=claim, outcome=outcome, words="| why", **limits)
    arms = (ArmRecord(name="a|b", status="passed", figures={"tries": Spread(2, 1, 3)}),)
    return ExperimentRecord(
        name=name,
        file=f"{name}.toml",
        finished=True,
        arms=arms,
        judged=evaluation,
        seeds=(1, 2),
    )


def test_updating_one_claim_keeps_the_others(tmp_path):
    page = tmp_path / "claims.md"
    nasty = "All](#two) | is <!-- splitbrain experiment x --> `so`"
    for record in (
        record_of("one", nasty),
        record_of("two", "No."),
        record_of("three", "Yes."),
    ):
        write_claims(page, record, shipped=["one.toml", "two.toml", "three.toml"])
    old_text = page.read_text()
    assert f"This page is generated by `splitbrain experiment --claims {page}`" in old_text
    write_claims(page, record_of("two", "No.", "holds"))
    changed = set(old_text.splitlines()) ^ set(page.read_text().splitlines())
    assert sorted(line for line in changed if not line.startswith("This page is")) == [
        (
            "**The claim holds.** The configuration \\| why. Measurements are medians of 2 "
            "runs with different seeds."
        ),
        "| [No.](#two) | *holds* | \\| why |",
        "| [No.](#two) | *refuted* | \\| why |",
    ]
    assert "experiment one.toml two.toml three.toml --claims" in page.read_text()


def test_an_unrelated_file_is_not_overwritten(write, tmp_path):
    notes = tmp_path / "notes.md"
    notes.write_text("# Claims of mine\n")
    result = splitbrain("experiment", write(EXPERIMENT), "--claims", notes)
    assert result.exit_code == 2
    assert "was not generated by splitbrain experiment" in result.stderr
    assert notes.read_text() == "# Claims of mine\n"


def test_an_unexpected_verdict_overrides_the_claim_in_the_headline():
    holds = Judged(claim="It is so.", outcome="holds", words="with all 2 seeds", conditions=())

    def arm(status, verdict):
        sentence = f"{verdict.upper()}: why"
        runs = [RunRecord(seed=n, verdict=v, exit_code=0, sentence=sentence) for n, v in
                enumerate(("valid", verdict))]  # fmt: skip
        return ArmRecord(name=status, status=status, runs=tuple(runs))

    arms = (arm("passed", "valid"), arm("unknown", "unknown"), arm("failed", "invalid"))
    record = ExperimentRecord(name="x", finished=True, arms=arms, judged=holds)
    assert headline(record) == ("invalid", "invalid", "failed, seed 1: why")
    record = msgspec.structs.replace(record, arms=arms[:2])
    assert headline(record) == ("unknown", "unknown", "unknown, seed 1: why")
    record = msgspec.structs.replace(record, arms=arms[:1])
    assert headline(record) == ("valid", "holds", "It is so. With all 2 seeds.")


@pytest.mark.parametrize("name", shipped("experiments"))
def test_bundled_experiments_load_and_are_short(name):
    experiment = read_experiment(Path(name), Catalogs())
    assert plan_of(experiment).seconds < 180
    assert len(experiment.seeds) >= 5
