"""``splitbrain verify``, its pytest fixture, and ``run DIR`` on another build."""

import json
import runpy
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from msgspec.structs import replace

from splitbrain.campaigns.hunt.outcomes.findings import HuntTotals
from splitbrain.campaigns.hunt.tracking.records import Records
from splitbrain.campaigns.shrink.merged_tests import add_merged_tests
from splitbrain.campaigns.shrink.pytest_file import python_test
from splitbrain.campaigns.subjects import subject_of
from splitbrain.campaigns.verify import stored
from splitbrain.errors import HostError
from splitbrain.results.findings import decision
from splitbrain.results.findings.confidence import Counts
from splitbrain.results.findings.record import (
    FindingRecord,
    link_to,
    read_records,
    write_record,
)
from splitbrain.results.hunts import Cause, Finding
from splitbrain.runner.catalog import make_system
from tests.results.test_schema import strict_validator

PLUGIN = Path(__file__).with_name("forgetful_store.py").read_text()
TEST = "run register --load store.py --system forgetful --nodes 1 --concurrency 1 -o keys=1"
SIMULATION = f"{TEST} --on sim --time-limit 1 -o catch-up-seconds=0.1 --seed".split()
CLIENT = f"{sys.executable} -S {Path(__file__).with_name('stand_in_client.py')}"
SYSTEM_FILE = f"""
command = "{sys.executable} -m splitbrain.skeletons.stand_in {{address}} {{data}}"
client = "./client"
nodes = 1
[options]
"""


def build(name="store.py", bug="seed % 2 == 1", other="False"):
    text = PLUGIN.replace('"False"', repr(other)).replace('"seed % 2 == 1"', repr(bug))
    Path(name).write_text(text)
    return name


@pytest.fixture
def finding(invoke, monkeypatch):
    """A simulation that fails with seed 1. Every second seed fails."""
    monkeypatch.setattr(sys, "dont_write_bytecode", True)  # the plugin changes within a second
    monkeypatch.setattr(stored, "_SIMULATED_RUNS", 2)
    build()
    result = invoke(*SIMULATION, 1)
    assert result.exit_code == 1, result.output
    return Path("store/latest").resolve()


@pytest.fixture
def verify(invoke):
    def call(*arguments, code):
        result = invoke("verify", *arguments, "--json")
        assert result.exit_code == code, result.output
        output = json.loads(result.stdout)
        strict_validator("verify").validate(output)
        return output

    return call


def measure(directory, failed, tried, **fields):
    identity = subject_of(directory).record.identity
    write_record(
        directory, FindingRecord(identity=identity, rate=Counts(failed, tried), **fields)
    )


def test_impossible_records_are_rejected_with_the_name_of_their_file(invoke, finding):
    (finding / "loop").symlink_to("loop")
    rates = [(99, 4), (-1, 4), (-2, -1), (1, 10**18)]
    edits = [{"rate": {"failed": failed, "tried": tried}} for failed, tried in rates]
    edits += [{"shrunk": "a\0b"}, {"shrunk": "x" * 5000}, {"original": "loop"}, {"rate": 1}]
    identity = {"symptoms": subject_of(finding).record.identity.symptoms}
    contents = [json.dumps([{"identity": identity, **edit}]).encode() for edit in edits]
    for content in (*contents, b"", b'[{"identity": {"symptoms": ["\xff"]}}]', b"[" * 10_000):
        (finding / "findings.json").write_bytes(content)
        result = invoke("verify", "store/latest")
        assert result.exit_code == 2, content
        assert "findings.json" in result.output


def test_a_verification_before_the_fix_measures_the_rate_for_the_one_after_it(
    invoke, verify, finding
):
    files = {path: path.read_bytes() for path in finding.rglob("*") if path.is_file()}
    before = verify("store/latest", code=1)
    assert before["build"]["same_seed"] == "failed"
    assert before["recorded"] == {"failed": 1, "tried": 2}
    assert Path(before["build"]["report"]).is_file()
    assert verify("store/latest", "--runs", 2, code=1)["recorded"] == before["recorded"]

    build(bug="False")
    runs = set(finding.parent.iterdir())
    after = invoke("verify", "store/latest")
    assert after.exit_code == 0, after.output
    assert "did not occur in 9 runs (confidence 95%)" in after.stdout
    assert "the original seed passed; other seeds: 0 failed, 9 passed" in after.stdout
    assert set(finding.parent.iterdir()) == runs
    assert Path("store/latest").resolve() == finding
    assert [record.rate for record in read_records(finding)] == [Counts(1, 2)]
    assert all(path.read_bytes() == content for path, content in files.items())


def test_a_change_that_only_moves_the_bug_to_other_seeds_is_no_fix(verify, finding):
    output = verify(finding, "--load", build("moved.py", bug="seed == 4"), code=1)
    assert (output["build"]["same_seed"], output["build"]["passed"]) == ("passed", 2)


def test_the_old_build_supplies_the_rate(verify, finding):
    new, old = build("new.py", bug="False"), build("old.py", bug="True")
    output = verify(finding, "--load", new, "--old-load", old, code=0)
    assert output["rate"] == output["recorded"] == {"failed": 2, "tried": 2}
    assert output["build"]["passed"] == 3
    output = verify(finding, "--load", new, "--old-load", new, code=3)
    assert output["reason"] == "old-build-passes"


def test_another_finding_counts_neither_way(verify, finding):
    measure(finding, 5, 5)
    build(bug="False", other="seed % 2 == 0")
    runs = verify(finding, code=0)["build"]
    assert (runs["passed"], runs["other"]) == (3, 3)
    assert sum(other["runs"] for other in runs["other_findings"]) >= 3
    assert all(Path(other["report"]).is_file() for other in runs["other_findings"])


def test_the_rate_of_a_changed_test_or_in_a_read_only_run_is_not_saved(
    verify, finding, monkeypatch
):
    assert verify(finding, "-o", "keys=2", code=1)["recorded"] is None

    def fail(*_):
        raise HostError("read-only")

    monkeypatch.setattr(stored, "write_record", fail)  # permissions do not restrict root
    assert verify(finding, code=1)["recorded"] is None
    assert not read_records(finding)


def test_a_shrunk_run_is_repeated_if_it_has_a_rate(invoke, verify, finding):
    invoke(*SIMULATION, 3)
    shrunk = Path("store/latest").resolve()
    measure(finding, 1, 2, shrunk=str(shrunk))
    assert verify(finding, code=1)["test"] == str(finding)
    measure(shrunk, 2, 2)
    assert verify(finding, code=1)["test"] == str(shrunk)
    assert verify(finding, "--original", code=1)["test"] == str(finding)


@pytest.fixture
def shrunk(invoke, finding):
    """A short run that is recorded as shrunk from ``finding``, and fails with every seed."""
    invoke(*SIMULATION, 101)
    shrunk = Path("store/latest").resolve()
    measure(finding, 0, 0, shrunk=link_to(shrunk, finding))
    measure(shrunk, 5, 5, original=link_to(finding, shrunk))
    return shrunk


def test_gone_requires_passes_of_the_original_test(invoke, verify, finding, shrunk):
    Path("store").rename("moved")
    finding, shrunk = (Path("moved/register", run.name) for run in (finding, shrunk))
    build(bug="seed == 4")
    output = verify(shrunk, code=1)
    assert output["summary"].endswith("occurred again in the original test")
    assert (output["build"]["passed"], output["original"]["passed"]) == (3, 2)
    assert verify(shrunk, "--original", code=1)["test"] == str(finding)

    build(bug="False")
    output = verify(finding, "--old-load", build("old.py", bug="seed > 100"), code=0)
    assert (output["test"], output["original"]["passed"]) == (str(shrunk), 3)

    shutil.rmtree(finding)
    assert f"original no longer exists: {finding}" in invoke("verify", shrunk).stdout
    assert invoke("verify", shrunk, "--original").exit_code == 2


@pytest.mark.parametrize(
    ("bug", "other", "code"),
    [("False", "seed < 100", 3), ("False", "seed > 100", 3), ("seed == 2", "seed > 100", 1)],
)
def test_both_tests_must_decide_unless_one_fails(verify, shrunk, monkeypatch, bug, other, code):
    monkeypatch.setattr(decision, "UNDECIDED_MAX", 2)
    build(bug=bug, other=other)
    assert verify(shrunk, code=code)["reason"] == ("undecided" if code == 3 else None)


def test_present_names_the_finding_and_not_a_more_harmful_one(invoke, verify):
    build(bug="False", other="True")
    invoke(*SIMULATION, 1)
    first = subject_of(Path("store/latest")).damage
    build("both.py", bug="True", other="True")
    output = verify("store/latest", "--load", "both.py", "--runs", 1, code=1)
    name = output["summary"].split()[1]
    assert name in first.symptoms
    assert name.replace("-", " ") in output["build"]["summary"]


def test_a_merged_finding_is_gone_only_if_all_of_its_tests_pass(invoke, verify, finding):
    build(bug="False", other="True")
    invoke(*SIMULATION, 101)
    runs = {"first": finding, "second": Path("store/latest").resolve()}
    findings = {}
    for name, run in runs.items():
        measure(run, 5, 5)
        subject = subject_of(run)
        findings[name] = Finding(
            id=name,
            cause=Cause(subject.damage.symptoms[0], "linearizable", "register"),
            spec=subject.run.spec,
            directory=f"store/hunt/runs/register/{run.name}",
            merged_into="first" if name == "second" else "",
        )
    Records(Path("store/hunt")).add(HuntTotals(findings=findings))
    Path("store/hunt/runs").symlink_to("..")

    build(bug="False", other="seed > 100")
    output = verify("first", code=1)
    assert runs["second"].name in output["summary"]
    assert [test["verdict"] for test in output["tests"]] == ["gone", "present"]
    build(bug="False", other="seed < 100")
    assert "another symptom" in verify("first", code=1)["summary"]
    build(bug="False")
    assert verify("second", code=0)["summary"].startswith("GONE: all 2 tests")

    path, calls = Path("test_first.py"), []
    path.write_text("def test_first(splitbrain_verify): ...\n")
    for _ in range(2):
        add_merged_tests(path, [findings["second"]], lambda _: subject.catalog)
    runpy.run_path(str(path))["test_no_second"](lambda _, **it: calls.append(it["seed"]))
    assert (calls, path.read_text().count("def test_")) == ([101], 2)

    shutil.rmtree(runs["second"])
    assert verify("first", code=3)["reason"] == "missing-test"


def test_an_unpacked_archive_reports_that_it_uses_its_own_plugin(invoke, finding):
    (finding / "summary.md").touch()
    assert "using the copy" not in invoke("verify", finding).output
    Path("store.py").unlink()
    assert "using the copy that was packed" in invoke("verify", finding).output


def test_shrinking_links_each_run_to_the_first_one(invoke, finding):
    runs = [finding]
    for _ in range(2):
        assert invoke("shrink", "store/latest", "--minutes", "1ms").exit_code == 0
        runs.append(Path("store/latest").resolve())
    records = [read_records(run)[0] for run in runs]
    links = [f"../{run.name}" for run in runs]
    assert [record.shrunk for record in records] == [*links[1:], ""]
    assert [record.original for record in records] == ["", links[0], links[0]]

    calls = []
    (path,) = runs[-1].glob("test_*.py")
    runpy.run_path(str(path))[path.stem](lambda _, **arguments: calls.append(arguments))
    small, original = calls
    assert Counts(*small["failure_rate"]) == records[-1].rate
    assert (original["passes"], original["seed"], original["time_limit"]) == (3, 1, 1)


@pytest.mark.parametrize(
    ("flags", "code", "bisect_code"),
    [
        ("--load broken.py", 2, 125),
        ("--load unstartable.py", 4, 125),
        ("--load fixed.py --minutes 1ms", 3, 125),
        ("--load missing.py", 2, 128),
        ("-o kyes=1", 2, 128),
        ("--old keys=many", 2, 128),
        ("--kind none", 2, 128),
        ("--confidence 95", 2, 128),
        ("--unknown-flag", 2, 128),
    ],
)
def test_a_bisection_skips_broken_builds_and_ends_at_a_malformed_request(
    invoke, finding, flags, code, bisect_code
):
    build("fixed.py", bug="False")
    Path("broken.py").write_text("def")
    Path("unstartable.py").write_text(PLUGIN.replace("Store(self.spec.seed)", "1 / 0"))
    assert invoke("verify", finding, *flags.split()).exit_code == code
    assert invoke("verify", finding, *flags.split(), "--bisect").exit_code == bisect_code


def test_the_generated_test_fails_only_for_its_finding(finding):
    subject = subject_of(finding)
    spec, identity = subject.run.spec, subject.record.identity
    verdict = 'INVALID: lost write\n  3.070 s  process 6 wrote """a\\n"""'
    system = make_system(spec, subject.catalog)
    text = python_test(spec, system, "lost-write", verdict, identity=identity)
    assert "95% confidence once 19 further seeds have passed" in text
    rare = python_test(spec, system, "lost-write", verdict, rate=Counts(0, 5))
    assert "once 114 further seeds" in rare
    assert "failure_rate=(0, 5)" in rare
    original = replace(spec, seed=20)
    text = python_test(
        spec,
        system,
        "lost-write",
        verdict,
        rate=Counts(5, 5),
        identity=identity,
        original=original,
    )
    builds = {
        "FAILED test_present": build("a.py"),
        "FAILED test_moved": build("b.py", bug="seed == 2"),
        "FAILED test_only_original": build("f.py", bug="seed == 23"),
        "PASSED test_gone": build("c.py", bug="False", other="seed == 2"),
        "SKIPPED test_hidden": build("d.py", bug="False", other="True"),
        "FAILED test_unknown": "e.py",
    }
    Path("e.py").write_text(
        PLUGIN.replace("await asyncio.sleep(0.01)", "raise sb.Definite('down')")
    )
    Path("conftest.py").write_text(
        "from splitbrain.results.findings import decision\ndecision.UNDECIDED_MAX = 2"
    )
    Path("test_generated.py").write_text(
        "\n".join(
            text.replace("test_no_lost_write", name.split()[1]).replace("store.py", file)
            for name, file in builds.items()
        )
    )
    command = [
        sys.executable,
        "-m",
        "pytest",
        "-v",
        "-p",
        "no:cacheprovider",
        "test_generated.py",
    ]
    output = subprocess.run(command, capture_output=True, text=True, check=False).stdout
    for outcome, name in map(str.split, builds):
        assert f"::{name} {outcome}" in output, output
    assert "0 showed another finding and 2 were unknown" in output


def write_system(directory, mistake="", options=""):
    directory.mkdir(exist_ok=True)
    (directory / "splitbrain.toml").write_text(SYSTEM_FILE + options)
    (directory / "client").write_text(f"#!/bin/sh\nexec {CLIENT} {mistake}\n")
    (directory / "client").chmod(0o755)


@pytest.fixture
def real_finding(invoke, tmp_path, monkeypatch):
    """A failed run of the system file in ``old``, which is no longer the working directory."""
    old = tmp_path / "old"
    write_system(old, "strings", "keys = 1\nattempts = 1\nop-timeout = '5s'")
    monkeypatch.chdir(old)
    test = "run register --load splitbrain.toml --time-limit 1 --concurrency 2 --seed 1"
    assert (
        invoke(*test.split(), "-o", "op-timeout=6", "-o", "catch-up-seconds=0.1").exit_code == 1
    )
    finding = Path("store/latest").resolve()
    monkeypatch.chdir(tmp_path)
    return finding


@pytest.mark.processes
def test_a_changed_system_file_takes_effect_in_any_directory(invoke, real_finding):
    def options(*flags):
        result = invoke("run", real_finding, *flags, "--dry-run", "--json")
        output = json.loads(result.stdout)
        stored_options = output.get("spec", output)["options"]
        return [stored_options.get(name) for name in ("keys", "attempts", "op-timeout")]

    assert options() == [1, 1, 6]
    write_system(Path("old"), "strings", "keys = 2\nop-timeout = '7s'")
    assert options() == [2, None, 6]
    assert options("-o", "keys=3", "-o", "op-timeout=500ms") == [3, None, 0.5]


@pytest.mark.deep
@pytest.mark.processes
def test_another_system_file_is_verified_on_real_nodes(invoke, verify, real_finding):
    finding, new = real_finding, Path("new")
    write_system(new)
    assert verify(finding, "--runs", 2, code=1)["recorded"] == {"failed": 2, "tried": 2}
    output = verify(finding, "--load", "new/splitbrain.toml", code=0)
    assert output["build"]["passed"] == 3
    (new / "client").unlink()
    assert (
        invoke("verify", finding, "--load", "new/splitbrain.toml", "--bisect").exit_code == 125
    )
