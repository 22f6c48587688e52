"""The brief form of a verdict counts its limits, and never hides one."""

import pytest

from splitbrain.results.sweeps import ControlRecord, Lead, StateRow, SweepRecord, sweep_text
from splitbrain.sweeps.planning.findings import SweepFindings
from splitbrain.sweeps.planning.plan import SweepPlan
from splitbrain.sweeps.planning.treatments import Treatment
from splitbrain.sweeps.remarks import COUNTED, Reason, Remark
from splitbrain.sweeps.settings import SweepSettings
from splitbrain.sweeps.verdicts.conclusion import conclude
from splitbrain.sweeps.verdicts.flags import PYTEST_FLAGS
from tests.sweeps.test_plan import call

ROW = StateRow(subject="db:orders", before="0", actual="2", expected="1")
LEAD = Lead(
    harm="duplicate",
    subject="db:orders",
    text="`orders` in db gained 2 rows instead of 1",
    cause="after a lost reply",
    rows=(ROW,) * 9,
    repeat_command="splitbrain sweep --attempt x",
    check="the text of the check",
    check_usage="add --check 'sh check.sh'",
)


def conclusion_of(**findings):
    settings = SweepSettings(depth="writes", faults=("lost-reply", "pause"))
    plan = SweepPlan(settings, (), ())
    calls = [call("COMMIT")]
    plan.add_recordings([calls, calls])
    passed = [plan.pop() for _ in range(len(plan))]
    for schedule in passed:
        plan.ledger.record_pass(schedule)
    findings = SweepFindings(passed=passed, attempts=4, elapsed_s=9, **findings)
    return conclude(findings, plan, settings, PYTEST_FLAGS)


def test_a_pass_counts_what_it_has_not_tested():
    conclusion = conclusion_of(
        killable={"db"},
        controls=[
            ControlRecord(damage="a skipped action", result="noticed"),
            ControlRecord(damage="a repeated action", result="missed", trace="a second row"),
        ],
        remarks=[
            Remark("assumed", "a minor condition", COUNTED),
            Remark("assumed", "the clock is right"),
        ],
    )
    assert conclusion.brief == [
        "  tested     1 lost reply at 1 call (4 attempts, 9 s)",
        "  checked    your check noticed 1 kind of deliberate damage",
        (
            "  untested   stalls (--splitbrain-depth calls); the other defaults (nemesis in the "
            "marker)"
        ),
        "             db was never killed (details with -v)",
        "  unchecked  your check missed a repeated action",
        "  assumed    the clock is right; 1 further condition",
        "  next       to try 1 more fault: --splitbrain-depth calls",
    ]
    assert "  assumed    a minor condition" in conclusion.full


def test_a_greater_depth_is_not_advised_for_faults_that_only_needed_more_time():
    settings = SweepSettings(depth="writes", faults=("lost-reply", "dropped-request", "pause"))
    plan = SweepPlan(settings, (), ())
    plan.add_recordings([[call("COMMIT")]] * 2)
    findings = SweepFindings(passed=[plan.pop()], obstacle=Reason("budget", "the time ran out"))
    text = "\n".join(conclude(findings, plan, settings, PYTEST_FLAGS).full)
    assert "1 planned attempt that did not run, including all with dropped-request" in text
    assert "untested   pause (--splitbrain-depth calls)" in text


@pytest.mark.parametrize("treatment", [each for each in Treatment if not each.gets_faults])
def test_the_full_form_names_the_link_of_every_call_without_faults(treatment):
    settings = SweepSettings(depth="writes", faults=("lost-reply",))
    plan = SweepPlan(settings, (), ())
    plan.add_recordings([[call("COMMIT"), call("COMMIT", callee="audit")]] * 2)
    plan.ledger.entries[-1].treatment = treatment
    findings = SweepFindings(passed=[plan.pop()])
    lines = conclude(findings, plan, settings, PYTEST_FLAGS).full
    assert sum("untested" in line and "-> audit" in line for line in lines) == 1


def test_a_verdict_states_how_late_a_timer_may_fire():
    settings = SweepSettings(faults=("pause",))
    plan = SweepPlan(settings, (), ())
    plan.add_recordings([[call("COMMIT")]] * 2)
    findings = SweepFindings(passed=[plan.pop()], has_active_programs=True)
    findings.timing.obstacle = "it needs ptrace"
    text = "\n".join(conclude(findings, plan, settings, PYTEST_FLAGS).full)
    assert "no timer fires later than 20 s after a fault, since idle time could not be" in text
    assert "timeouts are below 3 s (stall_s)" in text


def test_the_longest_verdict_keeps_each_kind_of_line(tmp_path):
    labels = ("untested", "unchecked", "assumed", "warning")
    conclusion = conclusion_of(
        leads=[LEAD] * 9,
        obstacle=Reason("budget", "the time ran out"),
        remarks=[Remark(label, f"{number:0100}") for label in labels for number in range(9)],
    )
    record = SweepRecord(name="", sentence=conclusion.sentence, failure=1, repeat_command="x")
    text = sweep_text(record, tmp_path, conclusion.brief)
    assert len(text.splitlines()) == 25
    for part in (*labels, LEAD.text, "more lines", "raise minutes", "--attempt x", "check.sh"):
        assert part in text
    assert LEAD.check not in text
    assert LEAD.check in "\n".join(conclusion.full)
