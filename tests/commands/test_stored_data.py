"""Every command reads the results that earlier releases have stored.

Each archive in ``releases`` is a project in which the release of that commit ran, with its results
directory unchanged. Never regenerate one. To cover a new release, add an archive.

    8e768f62   the first drill: ``drill smoke.toml``
    129a0239   the first experiment: ``experiment keys.toml``
    b8c58942   the first hunt: ``hunt register --bug ack-on-append --first``
    1467624c   the first sweep: ``sweep --load stack.py``, which finds a double charge
    123e83cb   all of these, a hunt of a plugin's system, a sweep of a suite, and known findings

Only the hunts of 123e83cb used the current simulator, so only their runs repeat exactly.
"""

import json
import shutil
import subprocess
import sys
import tarfile
from pathlib import Path

import pytest
from starlette.testclient import TestClient

from splitbrain.campaigns.hunt.outcomes.findings import HuntTotals
from splitbrain.campaigns.hunt.tracking.records import Records
from splitbrain.results.findings.confidence import Counts
from splitbrain.results.findings.known import covers, read_known, related
from splitbrain.results.findings.lookup import read_findings
from splitbrain.results.serve.application import StoreViews, application
from splitbrain.results.serve.guards import Access
from splitbrain.results.store_index import StoreIndex
from splitbrain.substrates.tools.procfs import find_program

LATEST = "123e83cb"
DRILLS = ["8e768f62", LATEST]
EXPERIMENTS = ["129a0239", LATEST]
HUNTS = ["b8c58942", LATEST]
SWEEPS = ["1467624c", LATEST]
RELEASES = sorted({*DRILLS, *EXPERIMENTS, *HUNTS, *SWEEPS})
STORE = Path("store")
KNOWN = Path("splitbrain-known.toml")
PLUGIN_FINDING = "store/plugin-hunt/replicated-register-stale-read"
EXIT_CODES = {"valid": 0, "invalid": 1}


@pytest.fixture
def release() -> str:
    return LATEST


@pytest.fixture(autouse=True)
def _project(release, tmp_path, monkeypatch) -> None:
    archive = Path(__file__).with_name("releases") / f"{release}.tar.xz"
    with tarfile.open(archive) as files:
        files.extraction_filter = getattr(tarfile, "tar_filter", None)  # since Python 3.11.4
        files.extractall(tmp_path)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))


@pytest.fixture
def without_plugins(_project) -> None:
    for path in Path().rglob("*.py"):
        path.unlink()


@pytest.fixture
def succeed(invoke):
    """Run a command, require one of the exit codes, and return what it printed."""

    def call(*arguments, codes=(0,)) -> str:
        result = invoke(*arguments)
        assert result.exit_code in codes, result.output
        assert not isinstance(result.exception, Exception), result.exception
        return result.stdout

    return call


def directories_with(name: str, under: Path = STORE) -> list[Path]:
    directories = sorted(path.parent for path in under.rglob(name))
    assert directories
    return directories


def read_json(path: Path):
    return json.loads(path.read_text())


def only_finding():
    (finding,) = read_findings(STORE / "hunt")
    return finding


# --- all kinds ------------------------------------------------------------------------------------


@pytest.mark.parametrize("release", RELEASES)
def test_runs_keep_their_verdicts_and_get_reports(succeed):
    for run in directories_with("spec.json"):
        verdict = read_json(run / "result.json")["verdict"]
        loads = [f"--load={path}" for path in read_json(run / "spec.json").get("load", ())]
        succeed("report", run, *loads, "--output", "report.html")
        assert verdict.upper() in Path("report.html").read_text()
        succeed("check", run, *loads, codes=[EXIT_CODES[verdict]])


@pytest.mark.parametrize("release", RELEASES)
@pytest.mark.usefixtures("without_plugins")
def test_serve_shows_every_entry(tmp_path):
    index = StoreIndex(tmp_path / STORE, cache=tmp_path / "cache")
    views = StoreViews(tmp_path / STORE, index)
    client = TestClient(application(views, Access()), base_url="http://127.0.0.1")
    assert client.get("/").status_code == 200
    for kind in ("drill", "experiment", "hunt", "sweep", "spec"):
        for file in STORE.rglob(f"{kind}.json"):
            path = file.parent.relative_to(STORE).as_posix()
            assert client.get(f"/runs/{path}").status_code == 200, path
            if kind != "spec" or not path.startswith("sweep/"):
                entry = index.entry(path)
                assert entry.verdict, entry
                assert not entry.problem


@pytest.mark.parametrize(
    ("release", "record"),
    [
        *((release, "drill.json") for release in DRILLS),
        *((release, "experiment.json") for release in EXPERIMENTS),
        *((release, "sweep.json") for release in SWEEPS),
    ],
)
@pytest.mark.usefixtures("without_plugins")
def test_prune_removes_an_older_copy(succeed, record):
    (directory,) = directories_with(record)
    older = shutil.copytree(
        directory, directory.with_name("20200101T000000.000"), symlinks=True
    )
    succeed("prune", "--keep-runs", 1)
    assert directory.exists()
    assert not older.exists()


# --- drills and experiments -----------------------------------------------------------------------


@pytest.mark.parametrize("release", sorted({*DRILLS, *EXPERIMENTS}))
def test_runs_are_compared_and_exported(succeed):
    first, second, *_ = directories_with("spec.json")
    succeed("compare", first, second, "--html", "comparison.html", codes=(0, 1))
    assert second.name in Path("comparison.html").read_text()
    succeed("export", first, "--format", "edn", "--output", "history.edn")
    assert ":invoke" in Path("history.edn").read_text()


@pytest.mark.parametrize("release", DRILLS)
def test_a_stored_option_applies_under_its_current_name(succeed):
    run = directories_with("spec.json", STORE / "drills")[0]
    assert read_json(run / "spec.json")["options"]["answered-share"] == 0.5
    output = json.loads(succeed("check", run, "--json", codes=(0, 1)))
    assert 0.5 in output["checkers"]["earned"]["stats"]["thresholds"].values()


@pytest.mark.parametrize("release", DRILLS)
def test_a_drill_has_a_trend_and_its_runs_are_replayed(succeed):
    assert "Failing since" in succeed("trends", "smoke")
    output = succeed("replay", directories_with("spec.json", STORE / "drills")[0], codes=[1])
    assert "older version of the simulator" in output


def test_a_new_simulation_is_not_mistaken_for_an_old_one(succeed):
    succeed("run", directories_with("spec.json", STORE / "drills")[0], codes=(0, 1, 3))
    run = STORE / "latest"
    assert "identical" in succeed("replay", run)
    fields = read_json(run / "spec.json")
    (run / "spec.json").write_text(json.dumps({**fields, "seed": 99}))
    assert "two replays match each other" in succeed("replay", run, codes=[1])


def test_an_old_simulation_is_shrunk_with_another_seed_if_its_own_passes(succeed):
    run = directories_with("spec.json", STORE / "drills")[-1]
    (run / "spec.json").write_text(json.dumps({**read_json(run / "spec.json"), "seed": 4}))
    succeed("run", run)
    succeed("shrink", run, "--minutes", "5s")


@pytest.mark.parametrize("release", DRILLS)
def test_the_next_drill_repeats_the_failing_seeds_and_links_to_the_stored_one(succeed):
    (earlier,) = directories_with("drill.json")
    Path("smoke.toml").write_text(
        '[[scenario]]\nname = "buggy"\nworkload = "register"\non = "sim"\nnodes = 1\n'
        "rate = 20\ntime-limit = 1\nseeds = [1]\n"
    )
    succeed("drill", "smoke.toml", "--jobs", 1)
    latest = STORE / "drills/smoke/latest"
    runs = directories_with("spec.json", latest.resolve())
    assert {read_json(run / "spec.json")["seed"] for run in runs} == {1, 2, 3}
    assert earlier.name in (latest / "index.html").read_text()


# --- hunts ----------------------------------------------------------------------------------------


@pytest.mark.parametrize("release", HUNTS)
def test_a_finding_keeps_its_rate_and_name_when_the_hunt_is_rewritten():
    finding = only_finding()
    assert finding.id
    assert finding.rate == Counts(1, 1)
    assert Path(finding.directory, "spec.json").is_file()
    records = Records(STORE / "hunt")
    assert records.read().findings == {finding.id: finding}
    records.add(HuntTotals())
    assert only_finding() == finding
    assert {"failed", "tried"}.isdisjoint(read_json(records.file)["findings"][finding.id])


@pytest.mark.parametrize("release", HUNTS)
def test_a_finding_is_accepted_and_exported(succeed):
    finding = only_finding()
    succeed("known", finding.id, "--known", "new.toml")
    (entry,) = read_known(Path("new.toml"))
    assert (entry.id, entry.symptoms[0]) == (finding.id, finding.symptom)
    succeed("export", finding.id, "--output", "finding.tar.gz")
    with tarfile.open("finding.tar.gz") as archive:
        assert any(name.endswith("history.jsonl") for name in archive.getnames())


@pytest.mark.parametrize("release", ["b8c58942"])
def test_the_finding_of_an_older_simulator_is_never_gone(succeed):
    output = succeed("verify", only_finding().id, "--confidence", 0.6, codes=[3])
    assert "an older simulator recorded it" in output


def test_a_finding_is_verified_and_shrunk(succeed):
    finding = only_finding()
    verdict = succeed("verify", finding.id, "--runs", 1, codes=[1])
    assert "PRESENT" in verdict
    succeed("shrink", finding.id, "--minutes", "1s")


@pytest.mark.parametrize("release", HUNTS)
def test_a_hunt_resumes_with_its_finding(succeed):
    finding = only_finding()
    runs = Records(STORE / "hunt").read().runs
    KNOWN.unlink(missing_ok=True)
    hunt = ["hunt", "register", "--bug", "ack-on-append", "--first", "--no-shrink"]
    succeed(*hunt, "--jobs", 1, "--seed", 1, codes=[1])
    totals = Records(STORE / "hunt").read()
    assert totals.runs > runs
    assert totals.findings[finding.id].first_seen == finding.first_seen
    assert finding.id in (STORE / "hunt/index.html").read_text()


def test_the_runs_of_a_hunt_repeat_exactly(succeed):
    for run in directories_with("spec.json", STORE / "hunt"):
        assert "identical" in succeed("replay", run)


@pytest.mark.parametrize(
    ("version", "message"), [(5, "lost write"), (4, "no longer supported")]
)
def test_a_generated_regression_test_still_fails(version, message):
    (path,) = STORE.glob("hunt/runs/*/*/test_no_lost_write.py")
    path.write_text(path.read_text().replace('"sim-version": 5', f'"sim-version": {version}'))
    command = [sys.executable, "-m", "pytest", "--tb=short", path]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 1, done.stdout + done.stderr
    assert message in done.stdout


def test_the_known_findings_still_cover_their_finding():
    pattern = only_finding().pattern
    assert covers(related(read_known(KNOWN), "minitikv", pattern, ["partition"]), pattern)


def test_a_finding_of_a_plugin_is_verified(succeed):
    assert "PRESENT" in succeed("verify", PLUGIN_FINDING, "--runs", 1, codes=[1])


@pytest.mark.usefixtures("without_plugins")
def test_a_finding_of_a_plugin_is_read_without_the_plugin(succeed):
    (run,) = directories_with("spec.json", STORE / "plugin-hunt")
    succeed("known", PLUGIN_FINDING)
    succeed("export", PLUGIN_FINDING, "--output", "finding.tar.gz")
    succeed("compare", run, only_finding().directory)
    succeed("check", run / "history.jsonl", "--model", "register", codes=[1])
    succeed("report", run)
    report = (run / "report.html").read_text()
    assert "stale read on key 0" in report
    assert "missing plugin" in report


def test_a_report_requires_a_plugin_that_exists(invoke):
    (run,) = directories_with("spec.json", STORE / "plugin-hunt")
    result = invoke("report", run)
    assert result.exit_code == 2
    assert "--load replicated_register.py" in result.stderr


# --- sweeps ---------------------------------------------------------------------------------------


@pytest.mark.parametrize("release", SWEEPS)
@pytest.mark.usefixtures("without_plugins")
def test_a_sweep_is_read_without_its_application(succeed):
    (sweep,) = directories_with("sweep.json")
    assert "the check failed after a lost reply" in succeed("check", sweep, codes=[1])
    (sweep / "report.html").unlink()
    succeed("report", sweep)
    assert "POST /charges" in (sweep / "report.html").read_text()
    succeed("check", sweep / "runs/4", codes=[1])
    succeed("report", sweep / "runs/4")
    succeed("export", sweep / "runs/4", "--format", "edn", "--output", "history.edn")


@pytest.mark.parametrize("release", SWEEPS)
@pytest.mark.parametrize("command", ["replay", "verify"])
@pytest.mark.processes
@pytest.mark.skipif(not shutil.which("curl"), reason="curl is not installed")
def test_the_failure_of_a_sweep_recurs(tool, command):
    (sweep,) = directories_with("sweep.json")
    child = tool.start(command, sweep)
    output = "".join(child.communicate())
    assert child.returncode == 1, output


@pytest.mark.usefixtures("without_plugins")
def test_a_finding_of_a_suite_is_accepted_as_it_was(succeed):
    succeed("known", "shop-order", "--known", "new.toml")
    assert [*read_known(Path("new.toml"))] == [read_known(KNOWN)[1]]


@pytest.mark.usefixtures("without_plugins")
def test_a_finding_of_a_suite_without_a_record_must_be_found_again_for_verify(invoke):
    result = invoke("verify", "shop-order")
    assert result.exit_code == 2
    assert "Run the sweep again" in result.output


@pytest.mark.processes
@pytest.mark.skipif(not find_program("redis-server"), reason="redis-server is not installed")
def test_a_known_finding_of_a_suite_recurs_and_is_still_accepted():
    (finding,) = read_json(STORE / "suite/latest/suite.json")["findings"]
    command = f"{sys.executable} -m {finding['failures'][0]['command']}"
    done = subprocess.run(command, shell=True, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    (repeated,) = read_json(STORE / "latest/sweep.json")["findings"]
    assert (repeated["id"], repeated["is_known"]) == ("shop-order", True)
