"""Whatever fails under plain pytest fails in a sweep, and `replay` repeats the failure."""

import json
import os
import re
import shutil
import signal
import subprocess
import sys
from pathlib import Path
from xml.etree import ElementTree

import pytest

from splitbrain.substrates.tools.procfs import find_program

pytestmark = [
    pytest.mark.processes,
    pytest.mark.skipif(
        not find_program("redis-server"), reason="requires Redis: apt install redis-server"
    ),
]

EXPECTED = {
    "invalid": "failure INVALID: .* after a lost reply",
    "unknown": "failure UNKNOWN: after a lost reply",
    "timeout": "failure Timeout",
    "failure": r"failure \[XPASS\(strict\)\]",
    "xfail": "skipped",
    "valid": "$",
}


@pytest.fixture
def project(tmp_path):
    pytest.importorskip("pytest_check")
    pytest.importorskip("redis")
    shutil.copy(Path(__file__).with_name("outcomes.py"), tmp_path)
    return tmp_path


def execute(directory, program, *arguments, **variables):
    done = subprocess.run(
        [Path(sys.executable).with_name(program), *arguments],
        cwd=directory,
        env={**os.environ, **variables},
        capture_output=True,
        text=True,
        check=False,
    )
    print(done.stdout, done.stderr)
    return done


def outcomes(directory, *options, **variables):
    """Return each test's last failure in the JUnit file, or else its skip, or else ""."""
    execute(directory, "pytest", "outcomes.py", "--junitxml=junit.xml", *options, **variables)
    texts = {}
    for case in ElementTree.parse(directory / "junit.xml").iter("testcase"):
        name = case.get("name").removeprefix("test_")
        texts.setdefault(name, "")
        for child in case:
            if child.tag in ("failure", "error") or (
                child.tag == "skipped" and not texts[name]
            ):
                texts[name] = f"{child.tag} {child.text}"
    assert texts
    return texts


@pytest.mark.parametrize(
    "selection",
    [
        "sub_test or soft_assertion_before or invalid_teardown or xfail_known or new_instance",
        pytest.param("", marks=pytest.mark.deep),
    ],
)
def test_each_way_to_fail_after_a_fault_gives_its_verdict(project, selection):
    for name, text in outcomes(project, "-k", selection).items():
        assert re.match(EXPECTED[name.partition("_")[0]], text), (name, text)


@pytest.mark.deep
def test_what_fails_under_plain_pytest_fails_even_if_unknown_is_skipped(project):
    def failed(texts):
        return {name for name, text in texts.items() if text.startswith(("failure", "error"))}

    plain = outcomes(project, "-n2", PLAIN="1")
    swept = outcomes(project, "-n2", "--splitbrain-unknown=skip", WRONG="always")
    assert failed(plain) == {name for name in plain if not name.startswith(("valid", "xfail"))}
    assert failed(swept) == failed(plain)


@pytest.mark.deep
def test_subtests_are_shown_once(project):
    output = execute(project, "pytest", "-v", "outcomes.py::test_invalid_subtest").stdout
    assert "2 failed, 1 subtests passed" in output


@pytest.mark.deep
@pytest.mark.parametrize("option", ["--setup-only", "--setup-plan"])
def test_fixtures_can_be_listed(project, option):
    done = execute(project, "pytest", "outcomes.py::test_invalid_teardown", option)
    assert done.returncode == 0
    assert done.stdout.count("SETUP    F errors") == 1
    assert not [path for path in project.glob("store/sweep/*/sweep.json") if is_valid(path)]


def is_valid(path):
    return json.loads(path.read_text())["verdict"] == "valid"


@pytest.mark.deep
@pytest.mark.parametrize("kind", [signal.SIGINT, signal.SIGTERM])
def test_an_interrupted_sweep_prints_its_verdict(project, kind):
    (project / "test_signal.py").write_text(
        "import os\nfrom outcomes import goes_wrong, pytestmark\n"
        f"def test_signal(sweep):\n    if goes_wrong(sweep): os.kill(os.getpid(), {kind:d})\n"
    )
    done = execute(project, "pytest", "test_signal.py")
    assert done.returncode == pytest.ExitCode.INTERRUPTED
    assert re.search("UNKNOWN: the sweep was interrupted.*\n  report  ", done.stdout, re.DOTALL)


def test_replay_repeats_a_failure_from_another_directory(project, tmp_path_factory):
    elsewhere = tmp_path_factory.mktemp("elsewhere")
    test = "outcomes.py::TestCase::test_invalid_assertion"
    execute(project, "pytest", test, "-x", "-o", "console_output_style=count")
    done = execute(elsewhere, "splitbrain", "replay", project / "store/latest", "--json")
    assert (done.returncode, json.loads(done.stdout)["verdict"]) == (1, "invalid")
    assert done.stderr.startswith(
        f"repeat  splitbrain pytest {test} -o console_output_style=count '--"
    )


@pytest.mark.deep
def test_verify_repeats_the_failed_attempt_until_it_is_fixed(project, tmp_path_factory):
    execute(project, "pytest", "outcomes.py::TestCase::test_invalid_assertion")
    sweep, elsewhere = (project / "store/latest").resolve(), tmp_path_factory.mktemp("other")
    assert execute(elsewhere, "splitbrain", "verify", sweep / "runs/1").returncode == 2
    assert execute(elsewhere, "splitbrain", "verify", sweep, "-o", "a=b").returncode == 2
    done = execute(elsewhere, "splitbrain", "verify", sweep, "--json")
    assert done.returncode == 1
    assert (elsewhere / json.loads(done.stdout)["build"]["report"]).is_file()
    source = project / "outcomes.py"
    source.write_text(source.read_text().replace("assert not goes_wrong(", "goes_wrong("))
    assert execute(elsewhere, "splitbrain", "verify", sweep).returncode == 0
    assert len(list(elsewhere.glob("store/sweep/2*"))) == 1
    source.write_text("def")
    assert execute(elsewhere, "splitbrain", "verify", sweep, "--bisect").returncode == 125


@pytest.mark.deep
def test_replay_gives_the_exit_code_of_any_attempt(project):
    execute(project, "pytest", "outcomes.py::TestCase::test_unknown_error")
    sweep = (project / "store/latest").resolve()
    record = json.loads((sweep / "sweep.json").read_text())
    del record["command"], record["working_directory"]  # as in older sweeps
    (sweep / "sweep.json").write_text(json.dumps(record))
    assert execute(project, "splitbrain", "replay", sweep).returncode == 3
    assert execute(project, "splitbrain", "replay", sweep / "runs/1").returncode == 0
    assert "no failure" in execute(project, "splitbrain", "replay", "store/latest").stderr
    assert execute(project / "store", "splitbrain", "replay", sweep).returncode == 4


@pytest.mark.deep
def test_replay_repeats_an_attempt_of_the_command(project, tmp_path_factory):
    (project / "stack.py").write_text(
        'import splitbrain as sb\nSYSTEMS = {"s": sb.Stack({"cache": sb.Service("redis")})}'
    )
    action = "redis-cli -e -p {cache.port} -a {cache.password} incr n"
    check = "sh -c 'test $SPLITBRAIN_ACT = ok'"
    flags = ("--load=stack.py", "--recovery-s=0.1", "--act", action, "--check", check)
    assert execute(project, "splitbrain", "sweep", *flags).returncode == 1
    sweep, elsewhere = (project / "store/latest").resolve(), tmp_path_factory.mktemp("other")
    assert execute(elsewhere, "splitbrain", "replay", sweep).returncode == 1
    done = execute(elsewhere, "splitbrain", "replay", sweep / "runs/2", "--results-dir=new")
    assert done.returncode == 0
    assert is_valid(elsewhere / "new/latest/sweep.json")
    assert execute(elsewhere, "splitbrain", "verify", sweep).returncode == 1


@pytest.mark.deep
def test_django_rolls_back_and_reports_each_attempt(project, tmp_path_factory):
    # In the shared environment, the plugin would add its fixtures to every test.
    packages = tmp_path_factory.mktemp("django")
    pip = (sys.executable, "-m", "pip", "install", "--no-compile", "--target", packages)
    subprocess.run((*pip, "django>=5,<6", "pytest-django>=4,<5"), check=True)
    (project / "settings.py").write_text(
        'DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3"}}\n'
        'INSTALLED_APPS = ["django.contrib.contenttypes", "django.contrib.auth"]\n'
    )
    (project / "outcomes.py").rename(project / "shared.py")
    (project / "outcomes.py").write_text(DJANGO)
    texts = outcomes(project, "--ds=settings", "-o", "pythonpath=.", PYTHONPATH=str(packages))
    for name, text in texts.items():
        assert re.match(EXPECTED[name.partition("_")[0]], text), (name, text)


DJANGO = """
import django.test
import pytest
from django.contrib.auth.models import Group
from shared import goes_wrong, pytestmark

class TestGroups(django.test.TestCase):
    @pytest.fixture(autouse=True)
    def _use_sweep(self, sweep):
        self.sweep = sweep

    def test_invalid_assertion(self):
        self.assertFalse(goes_wrong(self.sweep))

    def test_valid_rollback(self):
        goes_wrong(self.sweep)
        Group.objects.create(name="unique")
"""
