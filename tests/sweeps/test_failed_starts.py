"""Sweeps of a program that cannot start after a kill, or that only takes longer."""

import json
import re
import shutil
from pathlib import Path

import pytest

from tests.sweeps.test_sweeps import execute, run_tests

pytestmark = [pytest.mark.processes, pytest.mark.deep]

READY_S = 5
STACK = """
import splitbrain as sb
web = sb.Service(command="{{python}} restarts.py {{port}} {{data}} {}")
SYSTEMS = {{"app": sb.Stack({{"web": web}}, env={{"STARTS": "starts", "READY_S": "{}"}})}}
"""
KILL = "kill at before-request(web->files delete busy)#1"
TEST = f"""
from urllib.request import urlopen
import pytest
from stack import SYSTEMS

@pytest.fixture
def login(sweep):
    urlopen(sweep.url("web"))

@pytest.mark.sweep(SYSTEMS["app"], nemesis="kill", recovery_s=0.3, quiet_s=0.2, ready_s={READY_S})
def test_blind(sweep, login):
    sweep.act(lambda: urlopen(sweep.url("web"), b""))
"""


def prepare(directory, reaction):
    shutil.copy(Path(__file__).with_name("restarts.py"), directory)
    (directory / "stack.py").write_text(STACK.format(reaction, READY_S))
    (directory / "test_app.py").write_text(TEST)


def sweep(directory, reaction, *options):
    prepare(directory, reaction)
    act = "python3 -c \"import urllib.request as r; r.urlopen('{web}', b'')\""
    done = execute(
        directory,
        *("splitbrain", "sweep", "--load=stack.py", "--nemesis=kill", "--no-double", "--json"),
        *("--recovery-s=0.3", "--quiet-s=0.2", f"--ready-s={READY_S}", *options),
        f"--act={act}",
    )
    return json.loads(done.stdout)["sweep"]


def test_a_failed_start_is_a_lead_that_can_be_replayed_and_verified(tmp_path):
    record = sweep(tmp_path, "exits")
    (lead,) = record["leads"]
    assert (record["reason"], lead["harm"]) == ("no-check", "down")
    assert lead["text"] == 'web-1 cannot start (it logged "error: found a stale marker")'
    assert record["attempts"][-1]["faults"], "the sweep continues after the lead"

    found = (tmp_path / "store/latest").resolve()
    assert "down: web-1 cannot start" in execute(tmp_path, "splitbrain", "replay", found).stdout
    assert "PRESENT: program-down" in execute(tmp_path, "splitbrain", "verify", found).stdout
    (tmp_path / "fixed").touch()
    done = execute(tmp_path, "splitbrain", "verify", found, "--confidence=0.5")
    assert "GONE: program-down" in done.stdout


def test_a_failed_start_is_a_lead_even_if_the_time_runs_out_during_its_repetition(tmp_path):
    record = sweep(tmp_path, "exits", "--ready-s=600", "--minutes=0.7", "--fail-on=leads")
    (lead,) = record["leads"]
    assert (record["reason"], lead["harm"], lead["is_repeated"]) == ("budget", "down", False)


@pytest.mark.parametrize(
    ("reaction", "expected"),
    [
        ("hangs", "INVALID: .*waiting for the marker.*was running, but did not become ready"),
        ("flaps", "INVALID: web-1 cannot start.*kept exiting .* exit code 3"),
        ("slow", "(?!.*down:).*did not start in time in attempt"),
        ("comes-back", "(?!.*down:).*compared"),
        ("port", "UNKNOWN: after a kill, web-1 did not become ready again(?!.*down:)"),
    ],
)
def test_only_a_program_that_stays_down_is_a_lead(tmp_path, reaction, expected):
    quiet = "--quiet-s=1.5"  # longer than a process that flaps stays alive
    record = sweep(tmp_path, reaction, quiet, "--fail-on=leads", f"--attempt={KILL}")
    text = "\n".join([record["sentence"], *record["details"]])
    assert re.match(expected, text, re.DOTALL), text


@pytest.mark.parametrize(("reaction", "when"), [("exits", ""), ("migrates", " during startup")])
def test_a_program_that_stays_down_fails_a_test_that_does_not_notice(tmp_path, reaction, when):
    prepare(tmp_path, reaction)
    option = f"--splitbrain-attempt={KILL}{when}"
    text = run_tests(tmp_path, ["blind"], option, file="test_app.py")["blind"]
    expected = (
        f"failure INVALID: web-1 cannot start after a kill{when}\n.*web-1 logged: error: "
    )
    assert re.match(expected, text, re.DOTALL), text
