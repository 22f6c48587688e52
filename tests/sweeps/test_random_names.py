"""Random names that look like words must not enlarge the plan, or hide other calls."""

import json
import shlex
import shutil
import sys
from pathlib import Path

import pytest

from splitbrain.sweeps.calls import NO_FAULTS, AttemptSchedule, FaultStep
from splitbrain.sweeps.observing.random_names import NameComparison
from splitbrain.sweeps.planning.plan import SweepPlan
from splitbrain.sweeps.settings import SweepSettings
from tests.sweeps.test_plan import call, struck

STACK = """
import splitbrain as sb
web = sb.Service(command="{python} -S scribbler.py {port} {data} %s", passive=True)
SYSTEMS = {"shop": sb.Stack({"web": web})}
"""
CLIENT = """
import random, sys
from urllib.request import urlopen

_, step, url = sys.argv
token = "".join(random.choices("ghiklmnoprstuvyz", k=5))
urlopen(f"{url}/orders/{token}", b"" if step == "act" else None)
"""


@pytest.mark.parametrize(
    ("attempts", "later", "masked"),
    [
        (["SET k:qeta", "SET k:zumo", "SET k:?"], "SET k:lira", "SET k:?"),
        (["SET k-qeta-?", "SET k-?", "SET k-?"], "SET k-lira-?", "SET k-?"),
        (["PUT /ann", "PUT /carol", "PUT /bo"], "PUT /dave", "PUT /?"),
        (["write t-qeta.x", "write ?.x", "write t-zumo.x"], "write t-lira.x", "write ?.x"),
        # Another length, a word that has recurred, a choice of two, and an additional call
        (["PUT /qeta", "PUT /zumo", "PUT /?"], "PUT /recover", None),
        (["PUT /qeta,PUT /list", "PUT /zumo,PUT /list", "PUT /?"], "PUT /list", None),
        (["PUT /sell", "PUT /rent", "PUT /rent"], "PUT /sell", None),
        (["PUT /?", "PUT /?,PUT /tidy", "PUT /?"], "PUT /tidy", None),
    ],
)
def test_a_word_is_masked_only_where_attempts_have_shown_it_to_vary(attempts, later, masked):
    comparison = NameComparison(None)
    callee = "files" if later.startswith("write") else "db"
    for signatures in attempts:
        comparison.add(NO_FAULTS, [call(each, callee=callee) for each in signatures.split(",")])
    assert comparison.random_names().mask(later) == (masked or later)


def test_a_random_name_in_recovery_code_gets_its_second_faults_under_the_masked_name():
    commit = call("COMMIT")
    plan, comparison = (
        SweepPlan(SweepSettings(faults=("lost-reply",)), (), ()),
        NameComparison(None),
    )
    plan.add_recordings([[commit]] * 2)
    first = plan.pop()
    plan.ledger.record_pass(first)
    for number, word in enumerate(["qeta", "zumo", "lira"]):
        assert not plan.withdraw_renamed(comparison.random_names())
        recovery = (call(f"COMMIT[undo_{each}]", follows_fault=True) for each in (word, "last"))
        calls = [struck(commit), *recovery]
        comparison.add(first, calls)
        if not number:
            plan.add_recovery(first, calls)

    assert plan.withdraw_renamed(comparison.random_names()) == [first]
    open_calls = [entry.call.name for entry in plan.ledger.open_entries]
    assert open_calls == [calls[2].name]
    second = FaultStep("lost-reply", calls[2].after)
    assert plan.remaining == [AttemptSchedule((*first.steps, second))]


def sweep(tool, habit, *flags):
    shutil.copy(Path(__file__).with_name("scribbler.py"), tool.directory)
    (tool.directory / "stack.py").write_text(STACK % habit)
    (tool.directory / "client.py").write_text(CLIENT)
    client = f"{shlex.quote(sys.executable)} -S client.py"
    completed = tool.call(
        *("sweep", "--load=stack.py", "--faults=kill", "--depth=writes", "--recovery-s=0.1"),
        *(f"--act={client} act {{web}}", f"--check={client} check {{web}}"),
        *("--no-controls", "--json", *flags),
    )
    return json.loads(completed.stdout)["sweep"]


@pytest.mark.processes
@pytest.mark.deep
@pytest.mark.parametrize("jobs", [1, 2])
def test_random_files_directories_and_urls_get_each_fault_once(tool, jobs):
    result = sweep(tool, "rarely", f"--jobs={jobs}")
    assert result["verdict"] == "valid"
    assert "the test passed with 9 faults at 7 calls" in result["sentence"]


@pytest.mark.processes
@pytest.mark.deep
def test_a_failure_at_a_random_name_can_be_repeated(tool):
    result = sweep(tool, "lossy")
    assert result["verdict"] == "invalid"
    attempt = "kill at before-request(web->files rename count.? to count)#1"
    assert shlex.split(result["repeat_command"])[-1] == attempt
    assert sweep(tool, "lossy", "--attempt", attempt)["verdict"] == "invalid"
