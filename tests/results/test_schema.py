"""The published schemas match the current types and the files that splitbrain writes."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import msgspec
import pytest
from click.testing import CliRunner
from jsonschema import Draft202012Validator, ValidationError

from splitbrain.cli import main
from splitbrain.results.schema import SCHEMAS, load, text_of

ROOT = Path(__file__).resolve().parents[2]
SHIPPED = ROOT / "src" / "splitbrain" / "results" / "schemas"


@pytest.mark.parametrize("name", SCHEMAS)
def test_schema_files_are_up_to_date(name: str, request: pytest.FixtureRequest) -> None:
    Draft202012Validator.check_schema(json.loads(text_of(name)))
    path = SHIPPED / f"{name}.schema.json"
    if request.config.getoption("--rewrite"):
        path.write_text(text_of(name))
    assert path.read_text() == text_of(name), (
        "run pytest --rewrite, and describe the change in CHANGELOG.md"
    )


@pytest.mark.parametrize("name", SCHEMAS)
def test_every_field_is_described(name: str) -> None:
    for title, definition in load(name)["$defs"].items():
        undescribed = [
            key for key, inner in definition["properties"].items() if "description" not in inner
        ]
        if title not in (
            "DrillOutput",
            "ScenarioRecord",
            "RunRecord",
            "Cause",
            "ScriptedOperation",
            "StoreEntry",
            "TestSpec",
        ):  # these have fields that need no description
            assert not undescribed, title


def strict_validator(name: str) -> Draft202012Validator:
    """Return a validator that also rejects fields that are not in the schema."""
    schema = load(name)
    for definition in schema["$defs"].values():
        definition["additionalProperties"] = False
    return Draft202012Validator(schema)


def run_command(*arguments: object) -> tuple[int, Any]:
    result = CliRunner().invoke(main, [str(word) for word in arguments])
    return result.exit_code, json.loads(result.stdout)


RUNS = {
    "valid": [
        "--nemesis",
        "partition,kill",
        "--nemesis-interval",
        1,
        "--time-limit",
        15,
        "--topology",
        "3dc",
    ],
    "invalid": [
        "--bug",
        "ack-on-append",
        "--nemesis",
        "partition",
        "--nemesis-interval",
        1,
        "--time-limit",
        20,
    ],
    "unknown": ["--nemesis", "partition", "--nemesis-interval", 60, "--time-limit", 3],
}


@pytest.mark.parametrize("verdict", RUNS)
@pytest.mark.causes
def test_outputs_of_real_runs_match_the_schemas(verdict: str, tmp_path: Path) -> None:
    arguments = [
        "--on",
        "sim",
        "--rate",
        20,
        "--seed",
        1,
        "--results-dir",
        tmp_path,
        "--json",
        *RUNS[verdict],
    ]
    _, output = run_command("run", "register", *arguments)
    assert output["verdict"] == verdict
    strict_validator("verdict").validate(output)
    result = json.loads((Path(output["run"]) / "result.json").read_text())
    strict_validator("result").validate(result)
    assert result["verdict"] == verdict
    assert ("sites" in result) == ("--topology" in arguments)
    _, checked_output = run_command("check", output["run"], "--json")
    assert checked_output["path"] == output["run"]
    strict_validator("verdict").validate(checked_output)


def test_multiple_results_and_errors_match_the_schema(tmp_path: Path) -> None:
    history = tmp_path / "h.jsonl"
    history.write_text(
        '{"index":0,"time_ns":0,"process":0,"type":"invoke","f":"read","value":null}\n'
    )
    arguments = ["check", history, tmp_path / "nowhere", "--model", "register", "--json"]
    result = CliRunner().invoke(main, [str(word) for word in arguments])
    output = json.loads(result.stdout)
    assert [entry["verdict"] for entry in output["results"]] == ["unknown", "error"]
    strict_validator("verdict").validate(output)
    _, error_output = run_command("run", "no-such-workload", "--json")
    strict_validator("verdict").validate(error_output)


DRILL = """
[defaults]
workload = "register"
on = "sim"
time-limit = 3
[[scenario]]
name = "fine"
accept = { lost = 0 }
[[scenario]]
name = "not found"
expect = "invalid"
"""


def test_drill_outputs_match_the_schemas(tmp_path: Path) -> None:
    file = tmp_path / "d.toml"
    file.write_text(DRILL)
    code, output = run_command("drill", file, "--results-dir", tmp_path / "store", "--json")
    assert (code, output["exit"]) == (1, 1)
    strict_validator("drill").validate(output)
    record = json.loads((Path(output["directory"]) / "drill.json").read_text())
    strict_validator("drill").validate(record)
    file.write_text(DRILL + "\nsurprise = 1\n")
    _, error_output = run_command("drill", file, "--json")
    strict_validator("verdict").validate(error_output)
    assert error_output["problems"][0]["line"] == 13


def test_invalid_results_are_rejected() -> None:
    for document in (
        {},
        {"verdict": "fine", "summary": ""},
        {"verdict": "valid", "summary": 1},
        [],
    ):
        with pytest.raises(ValidationError):
            Draft202012Validator(load("result")).validate(document)


def test_unknown_fields_are_allowed() -> None:
    Draft202012Validator(load("result")).validate(
        msgspec.json.decode(b'{"verdict": "valid", "summary": "", "later": 1}')
    )
