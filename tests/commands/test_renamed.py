"""Renamed options: both names work, and only the standard one is shown."""

from __future__ import annotations

import json
from pathlib import Path
from types import SimpleNamespace

import pytest

import splitbrain
from splitbrain.campaigns.drill.matrix import Catalogs, read_drill
from splitbrain.campaigns.shrink.execution import with_test
from splitbrain.contracts.option import STANDARD_NAMES
from splitbrain.errors import RequestError
from splitbrain.runner.catalog import builtin, load

SHORT = {"on": "sim", "nodes": 1, "time_limit": 1, "seed": 1}
VALUES = {
    "answered-share": 0.5,
    "moments": 0.5,
    "promise": "eventual",
    "retry-tries": 2,
    "tries": 2,
}


def stored_options(invoke, *args):
    result = invoke("run", "append", "--on", "sim", "--check", "none", "--dry-run", *args)
    assert result.exit_code == 0, result.output
    options = json.loads(result.stdout)["options"]
    del options["check"]
    return options


@pytest.mark.parametrize(("key", "name"), STANDARD_NAMES.items())
def test_option_is_stored_under_its_old_key(key, name, invoke, one_line):
    old, new = (f"--option={each}={VALUES[key]}" for each in (key, name))
    assert stored_options(invoke, old) == stored_options(invoke, new) == {key: VALUES[key]}
    assert f"'{key}' is an older name for '{name}'" in one_line(
        invoke("run", "append", old, new)
    )
    assert f"x for option {name}: " in one_line(invoke("run", "append", "-o", f"{key}=x"))


def test_option_listing_shows_only_standard_names(invoke):
    names = {
        row["name"] for row in json.loads(invoke("list", "options", "--json").stdout)["options"]
    }
    assert names >= set(STANDARD_NAMES.values())
    assert names.isdisjoint(STANDARD_NAMES)


@pytest.mark.parametrize("name", ["attempts", "tries"])
def test_both_option_names_work_in_python_and_in_drills(name, tmp_path):
    result = splitbrain.run("register", options={name: 2}, results_dir=None, **SHORT)
    assert result.spec.options["tries"] == 2
    assert " --option attempts=2 " in result.repeat_command
    drill = tmp_path / "drill.toml"
    drill.write_text(f'[[scenario]]\nname = "a"\nworkload = "register"\noptions.{name} = 2\n')
    assert read_drill(drill, Catalogs()).scenarios[0].spec.options["tries"] == 2
    for inherited in ("attempts", "tries"):
        drill.write_text(
            f"[defaults]\noptions.{inherited} = 5\n"
            f'[[scenario]]\nname = "a"\nworkload = "register"\noptions.{name} = 2\n'
        )
        assert read_drill(drill, Catalogs()).scenarios[0].spec.options["tries"] == 2


def test_hunt_accepts_a_standard_option_name(invoke, one_line):
    result = invoke("hunt", "register", "-o", "attempts=0")
    assert "invalid value 0 for option attempts" in one_line(result)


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


def test_a_shrunk_test_uses_standard_names(tmp_path):
    plugin = tmp_path / "mine.py"
    plugin.write_text("OPTIONS = {'other': 'A setting of the plugin.'}\n")
    run = splitbrain.run(
        "register",
        load=str(plugin),
        options={"answered-share": 0.5},
        results_dir=tmp_path,
        **SHORT,
    )
    catalog = load(run.spec.load, builtin())
    with_test(SimpleNamespace(spec=run.spec), "bug", catalog, run, failed=1, tried=1)
    assert '"min-response-fraction": 0.5' in (run.directory / "test_no_bug.py").read_text()
