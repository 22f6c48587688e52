"""Renamed options: the old names are rejected, and stored specs are upgraded."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

import splitbrain
from splitbrain.campaigns.hunt.outcomes.findings import HuntTotals, Tally
from splitbrain.campaigns.hunt.tracking.records import Records
from splitbrain.contracts.spec import TestSpec
from splitbrain.errors import RequestError
from splitbrain.results.legacy.specs import RENAMED_OPTIONS
from splitbrain.results.runs import read_spec, write_spec
from splitbrain.runner.catalog import builtin


@pytest.mark.parametrize(("old", "new"), RENAMED_OPTIONS.items())
def test_an_old_name_is_rejected(old, new, invoke, one_line):
    assert new in builtin().options
    assert f"did you mean {new}?" in one_line(invoke("run", "append", "-o", f"{old}=1"))


@pytest.mark.parametrize(
    ("fields", "options"),
    [
        ({}, {"attempts": 2, "port": 1}),
        ({"load": ["mine.py"]}, {"attempts": 2, "port": 1}),
        ({"load": ["mine.py"], "shadowed_options": ["port", "tries"]}, {"tries": 2}),
        ({"load": ["mine.py"], "workload": "mine"}, {"tries": 2, "port": 1}),
    ],
)
def test_a_stored_option_is_renamed_unless_a_plugin_owns_it(fields, options, tmp_path):
    stored = {"tries": 2, "port": 1}
    old = {"workload": "kv", "options": stored, "file_options": stored, **fields}
    (tmp_path / "spec.json").write_text(json.dumps(old))
    spec = read_spec(tmp_path / "spec.json")
    assert spec.options == spec.file_options == options
    records = Records(tmp_path)
    records.file.write_text(json.dumps({"format": 1, "places": {"a": {"worlds": [old]}}}))
    assert records.read().places["a"].configurations == (spec,)


def test_a_plugin_may_use_an_old_name_in_a_new_test(tmp_path):
    spec = TestSpec(workload="kv", load=("mine.py",), options={"tries": 2, "attempts": 3})
    write_spec(tmp_path, spec)
    assert read_spec(tmp_path / "spec.json") == spec
    Records(tmp_path).add(HuntTotals(places={"a": Tally(configurations=(spec,))}))
    assert Records(tmp_path).read().places["a"].configurations == (spec,)


def test_guarantee_selects_the_queue_guarantee(invoke):
    calls = [("enqueue", 1, 1), ("drain", None, [1, 1])]
    events = [
        {"process": 0, "type": type_, "f": f, "value": value}
        for f, argument, result in calls
        for type_, value in (("invoke", argument), ("ok", result))
    ]
    Path("h.json").write_text(json.dumps(events))
    command = ("check", "h.json", "--guarantee", "exactly-once", "--model")
    assert invoke(*command, "total-queue").exit_code == 1
    assert "--guarantee does not apply" in invoke(*command, "fifo-queue").stderr
    result = splitbrain.check("h.json", model="total-queue", guarantee="exactly-once")
    assert result.verdict == "invalid"
    with pytest.raises(RequestError, match="unknown argument 'promise'"):
        splitbrain.check("h.json", model="total-queue", promise="exactly-once")
