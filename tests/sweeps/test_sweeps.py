"""Sweeps of real servers and programs, through pytest and through the command."""

import json
import os
import re
import shlex
import shutil
import subprocess
import sys
from pathlib import Path
from xml.etree import ElementTree

import pytest

from splitbrain.nemesis.triggers.call_actions import ERROR_FAULTS
from splitbrain.substrates.tools.procfs import find_program, processes, read_process

pytestmark = [
    pytest.mark.processes,
    pytest.mark.skipif(
        not (find_program("redis-server") and find_program("postgres")),
        reason="requires Redis and PostgreSQL: apt install redis-server postgresql",
    ),
]


@pytest.fixture
def project(tmp_path):
    for name in ("scenarios.py", "parallel.py", "services.py"):
        shutil.copy(Path(__file__).with_name(name), tmp_path)
    (tmp_path / "signs").mkdir()
    (tmp_path / "pytest.ini").write_text("[pytest]\nsplitbrain_writable = signs")
    (tmp_path / "stack.py").write_text(
        'import splitbrain as sb\nSYSTEMS = {"s": sb.Stack({"cache": sb.Service("redis")})}'
    )
    return tmp_path


def execute(directory, program, *arguments):
    argv = [Path(sys.executable).with_name(program), *arguments]
    done = subprocess.run(argv, cwd=directory, capture_output=True, text=True, check=False)
    print(done.stdout, done.stderr)
    return done


def run_tests(directory, names, *options, file="scenarios.py"):
    """Return the outcome of each test in the JUnit file, followed by its full text."""
    tests = [f"{file}::test_{name}" for name in names]
    execute(directory, "pytest", *tests, "-v", "--junitxml=junit.xml", *options)
    texts = {}
    for case in ElementTree.parse(directory / "junit.xml").iter("testcase"):
        problems = [f"{it.tag} {it.text}" for it in case if it.tag != "properties"]
        verdicts = [it.get("value") for it in case.iterfind(".//*[@name='splitbrain_sweep']")]
        texts[case.get("name").removeprefix("test_")] = "\n".join(problems or verdicts)
    return texts


def require(directory, expected, *options, **keywords):
    texts = run_tests(directory, expected, *options, **keywords)
    assert texts.keys() == expected.keys()
    for name, pattern in expected.items():
        assert re.match(pattern, texts[name], re.DOTALL), (name, texts[name])
    return texts


@pytest.mark.deep
def test_each_kind_of_verdict_under_xdist(project):
    expected = {
        "retried_increment": "failure INVALID: the test failed after a lost reply\n.*INCRBY visits",
        "single_increment": "VALID: the test passed with 7 faults at 1 call\n",
        "wrong_without_faults": "failure INVALID: the test failed without any fault",
        "broken_action": "failure UNKNOWN: without any fault, the test raised ZeroDivisionError",
        "no_call": "failure UNKNOWN: the test's actions caused no call",
        "no_time": "failure UNKNOWN: the time ran out before the first fault",
        "vanishing_call": "failure UNKNOWN: the fault lost-reply found no call",
        "flaky": "failure UNKNOWN: .* but passed when the attempt was repeated",
        "slow_recovery": "VALID: .*untested +dropped-request, .* data-loss .nemesis",
        "false_condition": "failure INVALID: .*the check returned 0",
        "skips_after_a_fault": "failure UNKNOWN: .*the test skipped itself",
        "fails_before_acting": "failure UNKNOWN: without any fault, the test raised",
        "only_asserts_in_action": "VALID: .*unchecked +an assertion .*warning +the test has no check",
        "one_error": "VALID: .*warning +1 attempt ended with an error",
        "leaked_state": "failure UNKNOWN: only the first attempt made .* INCRBY b, so state",
        "probing_script": "VALID: ",
        "leaked_script": "failure UNKNOWN: only the first attempt made .* EVAL, so state",
        "rare_write": "failure UNKNOWN: the call client->cache INCRBY b may write, but got no",
        "write_after_the_action": "failure UNKNOWN: the test's process made .* INCRBY b after",
        "excluded": "VALID: .*1 call .* exclude selects.*no call matched exclude 'client->db'",
        "client_keeps_the_gil": "VALID: .* 8 faults at 2 calls.*restarts at cache .the test keeps",
        "skipped": "skipped",
        "broken_service": "failure splitbrain: .*broken-1",
    }
    require(project, expected, "-n2")


@pytest.mark.deep
def test_load_and_shared_state_do_not_change_the_verdict_of_parallel_attempts(project):
    expected = {
        "correct": "VALID: the test passed with 20 faults at 3 calls\n.*2 at once",
        "bug_that_a_copy_finds": "failure INVALID: .*INCRBY b +the reply was lost.*",
        "reordered_parameters[a]": "VALID: .*2 at once",
        "copy_crashes": "VALID: the test passed with 2 faults .*a copy was stopped",
        "copy_blocks_the_sweep": "VALID: the test passed with 4 faults .*could not run beside",
        "own_file": "VALID: .*2 at once",
        "shared_port": r"VALID: .*one at a time, because the copies would share the port \d+",
    }
    require(project, expected, "-Werror", file="parallel.py")
    # A neighbor that waits to run alone would keep out the copy for which this test waits.
    expected = {"fails_only_in_a_copy": r"VALID: .*attempt \d passed only when repeated alone"}
    require(project, expected, "-n2", file="parallel.py")
    assert not [each for each in processes() if str(project) in working_directory(each.pid)]


def working_directory(pid):
    try:
        return os.readlink(f"/proc/{pid}/cwd")
    except OSError:
        return ""


def test_a_verdict_names_its_depth_and_counts_what_lies_beyond(project):
    expected = {
        "bug_at_a_read": "VALID: .*tested +the depth writes\n.*calls would add 11 .*-depth calls\n",
        "only_reads": "VALID: the test passed with 6 faults at 1 call\n.*tested +the depth calls\n",
    }
    require(project, expected, "--splitbrain-depth=writes", file="parallel.py")

    done = execute(project, "pytest", "parallel.py", "-k", "bug_at_a_read or interrupted")
    assert "INVALID: the test failed after a " in done.stdout
    assert re.search(
        "UNKNOWN: the sweep was interrupted\n"
        ".*to accept the part that has passed: --splitbrain-depth writes\n.*  report +/",
        done.stdout,
        re.DOTALL,
    )
    assert re.search(
        r"the plan, by depth\n  detail +depth writes: 3 attempts, about \d+ s\n", done.stderr
    )


@pytest.mark.deep
def test_races_find_lost_updates_and_pass_with_locks(project):
    expected = {
        "lost_update": "failure INVALID: the test failed in a race\n  detail +A: .*\n +B: ",
        "row_lock": r"VALID: the test passed in ([4-9]|\d\d) orders",
        "no_mutex": "failure INVALID: the test failed in a race\n",
        "mutex": r"VALID: the test passed in \d orders",
    }
    require(project, expected, "-n2")


def test_a_double_charge_is_found_without_storing_values_and_can_be_repeated(project):
    evidence = (
        "failure INVALID: charged_once failed after a lost reply\n"
        r"  fault +worker -> bank +POST /orders/\? +the reply was lost\n"
        r"  detail +worker -> bank +POST /orders/\? +200\n.*charges = 2"
        r".*untested +\d+ further attempts, because the sweep stopped at its first failure"
    )
    text = require(project, {"double_charge": evidence})["double_charge"]
    stored = [path for path in project.glob("store/sweep/*/**/*.json*") if path.is_file()]
    assert stored
    assert not [path for path in stored if "/4711" in path.read_text()]

    done = execute(project, *shlex.split(re.search("to repeat this attempt: (.*)", text)[1]))
    assert done.returncode == 1
    assert "INVALID: charged_once failed after a lost reply" in done.stdout
    assert "(3 attempts, " in done.stdout


@pytest.mark.deep
def test_programs_are_killed_and_paused_at_their_calls(project):
    expected = {
        "lost_order": "failure INVALID: charged_once failed after a kill\n.*POST /orders/. +worker-1",
        "paused_shop": r"VALID: the test passed with \d faults at",
    }
    require(project, expected, "-n2")


@pytest.mark.deep
def test_faults_reach_a_startup_but_not_the_setup_that_follows_it(project):
    expected = {
        "half_seeded": "failure INVALID: the test failed after a kill during startup\n.*SETNX",
        "seeded": "VALID: .*3 struck during startup",
        "no_subscription": "failure INVALID: .* a partition during startup\n.*queue +connect",
    }
    require(project, expected, "-n2")


@pytest.mark.deep
def test_a_startup_that_was_not_checked_is_reported(project):
    expected = {
        "without_startup": "VALID: .*untested +3 calls .*during startup",
        "crash_loop": "failure INVALID: web-1 cannot start after a kill during startup",
        "failed_preparation": "failure UNKNOWN: .*RENAME count.* failed before the test's first",
    }
    require(project, expected)


@pytest.mark.deep
def test_a_correct_application_passes_with_every_fault(project):
    require(project, {"correct_shop": "VALID: .*kills.*partitions.*worker -> bank: "})


@pytest.mark.parametrize(
    ("action", "verdict", "code"),
    [("set n 1", "valid", 0), ("incr n || $0 incr n", "invalid", 1)],
)
def test_the_command_sweeps_programs_in_any_language(project, action, verdict, code):
    client = "'redis-cli -e -p {cache.port} -a {cache.password} --no-auth-warning'"
    check = "case $SPLITBRAIN_ACT,$($0 get n) in *,1|unknown,) ;; *) exit 1;; esac"
    done = execute(
        project,
        "splitbrain",
        *("sweep", "--load", "stack.py", "--stall-s", "0.2", "--recovery-s", "0.2", "--json"),
        *("--act", f"sh -c '$0 {action}' {client}", "--check", f"sh -c '{check}' {client}"),
    )
    assert (json.loads(done.stdout)["verdict"], done.returncode) == (verdict, code)
    record = json.loads((project / "store/latest/sweep.json").read_text())
    struck = {fault["fault"] for each in record["attempts"] for fault in each.get("faults", ())}
    for_programs = {"callee-kill", "graceful-stop", "redelivery", "replica-lag", "sqlite-busy"}
    for_programs |= {"outage", "overtake"}
    applicable = set(record["faults"]) - {*for_programs, *ERROR_FAULTS} | {"read-only"}
    assert struck == ({"lost-reply"} if code else applicable)


def test_the_command_estimates_its_cost_and_starts_copies(project):
    client = "redis-cli -e -p {cache.port} -a {cache.password} --no-auth-warning"
    meeting = """
        if [ $SPLITBRAIN_ACT = ok ]; then exit; fi
        if [ "$SPLITBRAIN_COPY" ]; then touch signs/copy; fi
        until [ -f signs/copy ]; do sleep 0.1; done
    """
    (project / "check.sh").write_text(meeting)
    arguments = "sweep", "--load=stack.py", f"--act={client} set n 1", "--check=sh check.sh"

    done = execute(project, "splitbrain", *arguments, "--dry-run")
    assert done.returncode == 0
    assert re.search(
        r"writes: 4 attempts.*calls: 10 attempts.*\(3 attempts, ", done.stdout, re.DOTALL
    )

    done = execute(
        project,
        "splitbrain",
        *arguments,
        "--jobs=2",
        "--depth=writes",
        "--json",
        "--writable=signs",
    )
    record = json.loads(done.stdout)["sweep"]
    assert (record["verdict"], record["depth"], record["jobs"]) == ("valid", "writes", 2)
    assert {attempt["depth"] for attempt in record["remaining"]} == {"calls"}
    runs = {path.name for path in project.glob("store/latest/runs/*")}
    assert runs == {str(attempt["number"]) for attempt in record["attempts"]}


def test_a_sweep_that_was_killed_leaves_nothing_to_heal(project, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(project / "state"))
    action = "sh -c 'echo $$ >signs/pid; kill -KILL $PPID; exec sleep 100'"
    flags = ("--load=stack.py", "--act", action, "--check=true", "--writable=signs")
    assert execute(project, "splitbrain", "sweep", *flags).returncode == 137
    assert not read_process(int((project / "signs/pid").read_text()))
    assert os.listdir(project / "state/splitbrain/runs") == []
