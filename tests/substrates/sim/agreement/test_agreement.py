"""Each program in ``stores.py`` gets the same verdict in the simulator and as a real process."""

import re
import shutil
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import pytest
from click.testing import CliRunner

import splitbrain as sb
from splitbrain.campaigns.hunt.tracking.counting import unknown_reason, warnings_of
from splitbrain.campaigns.shrink.search import Search
from splitbrain.cli import main
from splitbrain.results.runs import read_run
from splitbrain.runner.catalog import builtin, load
from splitbrain.runner.run import run
from splitbrain.substrates.lossy_disk.client import why_impossible

pytestmark = pytest.mark.processes

PLUGIN = Path(__file__).with_name("plugin.py")
CALM = "--time-limit 0.5 --rate 100 -o strict-nodes=true"
BUSY = "--time-limit 3 --rate 300 -o burst-size=6 -o keys=1 --concurrency 10"
POWER = "--time-limit 1.2 --rate 100 --nemesis power --nemesis-interval 0.6 -o keys=20"
VALID, INVALID, UNKNOWN = 0, 1, 3
LOSS = " on key "

CASES = {
    "WritesInC": (POWER, VALID, ""),
    "SyncsAnotherFile": (POWER, INVALID, LOSS),
    "Mapped": (POWER, VALID, ""),
    "FlushesAnotherPage": (POWER, INVALID, LOSS),
    "RenamesFromTemporary": (POWER, VALID, ""),
    "RenamesUnsyncedFile": (POWER, INVALID, LOSS),
    "RelativePath": (POWER, UNKNOWN, "store its data in node.data_dir"),
    "WithSideFiles": (POWER, VALID, ""),
    "FilePerKey": (CALM, VALID, ""),
    "RewritesWithoutLock": (BUSY, INVALID, "read"),
    "FailsInThread": (CALM, INVALID, "the store is not empty"),
    "FailsInTask": (CALM, INVALID, "the store is not empty"),
    "Sqlite": (POWER, VALID, ""),
    "SqliteWithContention": (CALM, VALID, ""),
    "SqliteWithoutSync": (POWER, INVALID, LOSS),
}
"""The settings, the exit code and a part of the output for each store."""


@pytest.fixture(autouse=True)
def _in_temporary_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def run_store(store, settings, *, on="sim", plugin=PLUGIN):
    words = (
        f"run register --system stores --on {on} --nodes 1 --seed 2 --concurrency 3 "
        f"-o min-response-fraction=0 -o store-class={store} {settings}"
    )
    return CliRunner().invoke(main, [*words.split(), "--load", str(plugin)])


@pytest.mark.deep_except(
    "*-sim",
    "Mapped-*",
    "RenamesUnsyncedFile-*",
    "RewritesWithoutLock-*",
    "FailsInThread-*",
    "Sqlite-*",
)
@pytest.mark.parametrize("on", ["sim", "local"])
@pytest.mark.parametrize("store", CASES)
def test_verdict(store, on):
    settings, exit_code, text = CASES[store]
    if on == "local" and settings == POWER and (reason := why_impossible()):
        pytest.skip(reason)
    result = run_store(store, settings, on=on)
    assert result.exit_code == exit_code, result.output
    assert text in result.output


@pytest.mark.parametrize(
    ("store", "verdict", "text"),
    [
        (
            "PartlyRelative",
            "unknown",
            "wrote ./slots, and reopened that data after a power loss",
        ),
        ("WithSideFiles", "valid", "wrote ./requests.log, ./settings, ./store.pid outside"),
    ],
)
def test_run_and_hunt_name_the_files_outside_the_data_directory(store, verdict, text):
    result = sb.run(
        "register", system="stores", on="sim", nodes=1, seed=1, time_limit=1.2, nemesis="power",
        nemesis_interval=0.6, options={"store-class": store}, load=[PLUGIN],
    )  # fmt: skip
    assert result.verdict == verdict, str(result)
    assert text in str(result)
    assert ("data directory" in unknown_reason(result, None)) == result.unknown
    assert text.partition(",")[0] in next(
        warnings_of(SimpleNamespace(value=result, observation=None))
    )


def test_logs_and_pdb_show_the_original_file_but_the_history_does_not(tmp_path):
    for project in (tmp_path / "first", tmp_path / "second checkout"):
        (project / "src").mkdir(parents=True)
        source = shutil.copy(PLUGIN.with_name("stores.py"), project / "src")
        plugin = shutil.copy(PLUGIN, project)
    first, run = tmp_path / "first", tmp_path / "store/latest"
    result = run_store("Crashing", CALM, plugin=first / "plugin.py")
    assert f'File "{first}/src/stores.py"' in (run / "logs/n1.log").read_text(), result.output

    shutil.rmtree(first)
    line = Path(source).read_text().partition("assert value < 0")[0].count("\n") + 1
    result = CliRunner().invoke(
        main,
        ["replay", str(run), "--load", plugin, "--pdb", "n1@0"],
        input=f"tbreak stores.py:{line}\ncontinue\ntbreak {source}:{line}\ncontinue\ncontinue\n",
    )
    assert result.output.count(f"> {source}({line})put()") == 2, result.output
    assert "identical to the stored one" in result.output, result.output


@pytest.mark.deep
def test_shrinking_names_the_lines_of_a_race():
    assert "shrink names its lines" in run_store("RewritesWithoutLock", BUSY).output
    spec = read_run(Path("store/latest")).spec
    run_test = partial(run, catalog=load([str(PLUGIN)], builtin()), store=None)
    search = Search(run_test(spec).kinds_in_order[0], run_test, float("inf"), None)
    search.repeat(spec)
    assert search.use_script()
    search.drop_stalls()
    output = str(search.run)
    race = r"race: on n1, thread \d+ was stopped at stores.py:\d+ in put while .*stores.py:\d+ in get"
    assert re.search(race, output), output


def test_a_valid_verdict_names_a_selected_site_that_no_longer_exists():
    result = run_store("FilePerKey", f"{CALM} -o sim-stalls=stores.py:gone+1")
    assert "no thread was stalled at stores.py:gone+1" in result.output
    assert run_store("FilePerKey", f"{CALM} -o sim-stalls=stores.py:41").exit_code == 2
