"""Renamed flags, list kinds and options: both names work, and only the standard one is shown."""

from __future__ import annotations

import json
import re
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


def test_plugin_option_takes_precedence_over_a_standard_name(invoke):
    Path("mine.py").write_text("OPTIONS = {'attempts': 'A setting of the plugin.'}\n")
    args = ("--load", "mine.py", "-o", "attempts=many", "-o", "tries=2")
    assert stored_options(invoke, *args) == {"attempts": "many", "tries": 2}
    rows = json.loads(invoke("list", "options", "--json", "--load", "mine.py").stdout)[
        "options"
    ]
    owners = {row["name"]: row["owner"] for row in rows}
    assert owners["attempts"] == "plugins" != owners["tries"]


@pytest.mark.parametrize("flag", ["--results-dir", "--store"])
def test_both_flags_select_the_results_directory(flag, invoke):
    invoke("run", "register", "--on", "sim", "--nodes", 1, "--time-limit", 1, flag, "elsewhere")
    assert Path("elsewhere/latest/result.json").exists()


def test_both_arguments_select_the_results_directory(tmp_path):
    for name in ("results_dir", "store"):
        result = splitbrain.run("register", **{name: tmp_path / name}, **SHORT)
        assert result.directory.is_relative_to(tmp_path / name)
    with pytest.raises(RequestError, match="'store' is an older name for 'results_dir'"):
        splitbrain.run("register", results_dir=None, store=None)


@pytest.mark.parametrize("name", ["guarantee", "promise"])
def test_both_names_select_the_queue_guarantee(name, invoke):
    calls = [("enqueue", 1, 1), ("drain", None, [1, 1])]
    events = [
        {"process": 0, "type": type_, "f": f, "value": value}
        for f, argument, result in calls
        for type_, value in (("invoke", argument), ("ok", result))
    ]
    Path("h.json").write_text(json.dumps(events))
    command = ("check", "h.json", f"--{name}", "exactly-once", "--model")
    assert invoke(*command, "total-queue").exit_code == 1
    assert "--guarantee does not apply" in invoke(*command, "fifo-queue").stderr
    result = splitbrain.check("h.json", model="total-queue", **{name: "exactly-once"})
    assert result.verdict == "invalid"


@pytest.mark.parametrize(
    ("old", "new"),
    [("nemeses", "faults"), ("places", "coverage-points"), ("moments", "trigger-points")],
)
def test_old_list_kind_keeps_its_output_and_json_key(old, new, invoke):
    assert invoke("list", old).stdout == invoke("list", new).stdout != ""
    old_rows, new_rows = (json.loads(invoke("list", k, "--json").stdout)[k] for k in (old, new))
    assert old_rows == new_rows


@pytest.mark.parametrize("command", ["run", "check", "list"])
def test_help_hides_the_old_names(command, invoke):
    text = invoke(command, "--help").stdout
    assert not re.search(r"--store\b|--promise|nemeses|places|moments", text)


@pytest.mark.parametrize(
    ("own", "name"),
    [
        ("other", "min-response-fraction"),
        ("min-response-fraction", "answered-share"),
    ],
)
def test_a_shrunk_test_uses_standard_names_unless_its_plugin_has_them(own, name, tmp_path):
    plugin = tmp_path / "mine.py"
    plugin.write_text(f"OPTIONS = {{{own!r}: 'A setting of the plugin.'}}\n")
    run = splitbrain.run(
        "register",
        load=str(plugin),
        options={"answered-share": 0.5},
        results_dir=tmp_path,
        **SHORT,
    )
    catalog = load(run.spec.load, builtin())
    with_test(SimpleNamespace(spec=run.spec), "bug", catalog, run, failed=1, tried=1)
    assert f'"{name}": 0.5' in (run.directory / "test_no_bug.py").read_text()
