"""The attempts that a sweep plans, and the verdict of one attempt, against simple oracles."""

import itertools
from dataclasses import replace

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.runs.attempts import AttemptChecker
from splitbrain.errors import RequestError
from splitbrain.history.history import History
from splitbrain.history.op import NEMESIS, Op
from splitbrain.nemesis.triggers.call_actions import ERROR_FAULTS
from splitbrain.nemesis.triggers.call_points import CallPoint, Name
from splitbrain.sweeps.calls import (
    FAULT_SIDES,
    GRACEFUL_STOP,
    ActionPoint,
    AttemptSchedule,
    FaultStep,
    Observed,
    RaceChoice,
)
from splitbrain.sweeps.observing.idle import IdleCalls
from splitbrain.sweeps.planning import decisions
from splitbrain.sweeps.planning.findings import SweepFindings
from splitbrain.sweeps.planning.gaps import unswept_gap, unswept_writes
from splitbrain.sweeps.planning.ledger import CallEntry
from splitbrain.sweeps.planning.plan import SweepPlan
from splitbrain.sweeps.planning.treatments import CallOrigin
from splitbrain.sweeps.settings import SweepSettings
from splitbrain.sweeps.verdicts.conclusion import conclude
from splitbrain.sweeps.verdicts.flags import COMMAND_FLAGS

GENERAL_FAULTS = {
    *("lost-reply", "kill", "dropped-request", "late-request"),
    *("pause", "partition", "silent-partition"),
}


def call(signature, occurrence=1, *, caller="web", callee="db", **fields):
    name = Name(caller, callee, signature)
    return Observed(
        name=name,
        node=f"{caller}-1",
        target="db-1",
        protocol="postgres",
        writes=signature.startswith("COMMIT"),
        sent_ns=0,
        outcome="data",
        before=CallPoint("before", name, "", occurrence, "is_startup" in fields),
        after=CallPoint("after", name, "data", occurrence, "is_startup" in fields),
        **fields,
    )


def test_every_call_gets_every_fault_or_a_reason_and_writes_come_first():
    stable = [
        call("POLL", is_idle=True, is_poll=True),
        *(call("SELECT", occurrence) for occurrence in range(1, 9)),
        call("COMMIT"),
        call("COMMIT", caller="bank"),
    ]
    plan = SweepPlan(SweepSettings(), protected=["bank"], unkillable=[])
    recordings = [stable, [*stable, call("ONCE")]]
    plan.add_recordings(recordings)
    for calls in recordings:
        plan.account(AttemptSchedule(), calls)
    steps = [schedule.steps[0] for schedule in plan.remaining]

    assert [(step.fault, step.point.name.signature) for step in steps[:2]] == [
        ("lost-reply", "COMMIT"),
        ("kill", "COMMIT"),
    ]
    assert steps[-1].point.name.signature == "POLL"
    rows = [entry.row for entry in plan.ledger.entries]
    for position, row in enumerate(rows):
        faults = {step.fault for step in steps if position in plan.describe(step).calls}
        assert faults - {GRACEFUL_STOP} == (set() if row.skipped else GENERAL_FAULTS)
    stops = {
        str(step.point): plan.depth_of(AttemptSchedule((step,)))
        for step in steps
        if step.fault == GRACEFUL_STOP
    }
    assert stops == {
        "before-request(web->db COMMIT)#1": 0,
        "before-request(web->db SELECT)#1": 1,
        "after-request(web->db POLL => data)#1": 1,
    }
    skipped = [(row.caller, row.shape, row.count) for row in rows if row.skipped]
    assert skipped == [("web", "SELECT", 2), ("bank", "COMMIT", 1), ("web", "ONCE", 1)]


def test_the_blocking_read_that_delivers_a_job_gets_a_graceful_stop_at_its_reply():
    pop = replace(call("BLPOP jobs", may_write=True), before=None)
    plan = SweepPlan(SweepSettings(faults=(GRACEFUL_STOP,), depth="writes"), (), ())
    plan.add_recordings([[pop]] * 2)
    assert plan.pop() == AttemptSchedule.parse([f"graceful-stop at {pop.after}"])


def test_the_first_depth_has_a_rejection_and_a_lost_notification_but_no_other_errors():
    statuses = ("429", "500", "503", "504")
    calls = [
        replace(call("POST /", may_write=True, errors=statuses), protocol="http"),
        call("UPDATE", errors=("deadlock",)),
        replace(call("INSERT", errors=("read-only",)), outcome="error"),
        replace(call("notification jobs"), before=None),
    ]
    plan = SweepPlan(SweepSettings(), (), ())
    plan.add_recordings([calls] * 2)
    depths = {schedule.steps[0]: plan.depth_of(schedule) for schedule in plan.remaining}

    assert depths["lost-reply", calls[-1].after] == 0
    assert {
        step.fault: depth for step, depth in depths.items() if step.fault in ERROR_FAULTS
    } == {
        **dict.fromkeys(
            ERROR_FAULTS.keys() - {"serialization-failure", "read-only", "cut-reply"}, 1
        ),
        "error-reply": 0,
        "rejected-request": 0,
    }


def test_the_verdict_names_a_chosen_fault_that_its_depth_never_injects():
    settings = SweepSettings(faults=("lost-reply", "deadlock"), depth="writes")
    plan = SweepPlan(settings, (), ())
    plan.add_recordings([[call("UPDATE", errors=("deadlock",)), call("COMMIT")]] * 2)
    passed = [plan.pop() for _ in range(len(plan))]

    conclusion = conclude(SweepFindings(passed=passed), plan, settings, COMMAND_FLAGS)
    line = "  untested   deadlock (--depth calls)"
    assert line in conclusion.full


def test_a_caller_is_killed_between_a_message_without_a_reply_and_its_next_call():
    acknowledgment = replace(call("ack", has_reply=False), after=None, outcome="")
    read, other = call("SELECT"), call("SELECT", caller="other")
    plan = SweepPlan(SweepSettings(faults=("kill",)), (), ())
    plan.add_recordings([[acknowledgment, read, other]] * 2)

    points = {
        AttemptSchedule.parse(schedule.texts).steps[0].point for schedule in plan.remaining
    }
    assert points == {acknowledgment.before, read.before, read.after, other.after}


@given(st.lists(st.sampled_from(["write", "rename", "sync", "COMMIT", "SELECT"]), max_size=5))
def test_the_first_depth_kills_a_program_on_both_sides_of_each_write(kinds):
    calls, states, wanted, state = [], {}, set(), 0
    for position, kind in enumerate(kinds):
        made = call(kind, kinds[: position + 1].count(kind), replied_ns=2 * position + 1)
        made.sent_ns = 2 * position
        made.writes = made.may_write = kind not in ("sync", "SELECT")
        if kind.islower():
            made.target, made.protocol = "files", "file"
        calls.append(made)
        states[made.before] = state
        state += kind != "sync"
        states[made.after] = state
        if made.may_write:
            wanted |= {state - 1, state}
    plan = SweepPlan(SweepSettings(faults=("kill",), depth="writes"), (), ())
    plan.add_recordings([calls] * 2)

    points = [plan.pop().steps[0].point for _ in range(len(plan))]
    assert {states[point] for point in points} == wanted
    at_files = [states[point] for point in points if point.name.signature.islower()]
    assert len(at_files) == len(set(at_files))


@pytest.mark.parametrize("origin", CallOrigin)
def test_a_missed_call_gets_a_reason_and_is_a_gap_only_after_more_tries(origin):
    unique = decisions.Resemblance(is_idle=False, has_idle_kind=False, has_struck_twin=False)
    for signature in ("SELECT", "COMMIT"):
        entry = CallEntry(call(signature), origin=origin, is_optional=True)
        treatment = decisions.missed(entry, unique, entry.depth)
        is_required = signature == "COMMIT" and origin in (CallOrigin.TEST, CallOrigin.RECOVERY)

        assert not treatment.gets_faults
        assert treatment.is_gap == decisions.is_rare(entry) == is_required


def test_calls_that_the_recordings_lack_get_faults():
    late, losing = call("COMMIT[late]"), call("INSERT of no rows")
    plan = SweepPlan(SweepSettings(faults=("dropped-request",)), (), ())
    plan.add_recordings([[]] * 2)
    plan.add_first_calls([late])
    plan.account(AttemptSchedule(order="AB"), [losing])

    assert set(plan.remaining) == {
        AttemptSchedule((FaultStep("dropped-request", late.before),)),
        AttemptSchedule((FaultStep("dropped-request", losing.before),), "AB"),
    }


@given(
    calls=st.lists(
        st.tuples(st.sampled_from(["SELECT", "COMMIT", "CALL"]), st.booleans()), max_size=6
    ),
    faults=st.sets(st.sampled_from(sorted(GENERAL_FAULTS)), min_size=1),
)
def test_the_depths_divide_the_attempts_and_every_possible_write_is_in_the_first(calls, faults):
    test, startup = [], []
    for number, (verb, is_startup) in enumerate(calls):
        fields = {"is_startup": True} if is_startup else {}
        observed = call(f"{verb} {number}", may_write=verb != "SELECT", **fields)
        (startup if is_startup else test).append(observed)

    def attempts(depth):
        plan = SweepPlan(SweepSettings.of({"faults": faults, "depth": depth}), (), ())
        plan.add_recordings([test] * 2)
        plan.add_startups([startup] * 2)
        return [plan.pop().steps[0] for _ in range(len(plan))]

    writes, all_calls, full = map(attempts, ["writes", "calls", "full"])
    assert writes == all_calls[: len(writes)]
    assert all_calls == full[: len(all_calls)]
    assert all_calls == [step for step in full if not step.point.is_startup]
    assert {step.point.name for step in writes} == {
        each.name for each in test if each.may_write
    }
    damaging = faults & {"lost-reply", "kill", "dropped-request"}
    if damaging and writes:
        per_write = len(damaging) + ("kill" in faults)  # a kill has two sides
        assert len(writes) == per_write * sum(each.may_write for each in test)


def test_a_write_that_load_may_have_caused_is_sampled_until_it_occurs_alone():
    timer = call("COMMIT[timer]")
    plan = SweepPlan(SweepSettings(), (), ())
    plan.add_recordings([[]] * 2)

    plan.account(AttemptSchedule(), [timer], is_parallel=True)
    assert {each.steps[0].fault for each in plan.remaining} == {"lost-reply", "dropped-request"}
    assert not unswept_writes(plan.ledger, IdleCalls(), plan.depth)

    plan.account(AttemptSchedule(), [timer])
    assert {each.steps[0].fault for each in plan.remaining} == {*GENERAL_FAULTS, GRACEFUL_STOP}
    assert unswept_writes(plan.ledger, IdleCalls(), plan.depth) == [timer]


def struck(observed):
    return replace(observed, fault="any")


def test_only_calls_that_a_fault_causes_get_a_second_fault():
    plan = SweepPlan(SweepSettings(faults=("lost-reply",)), (), ())
    plan.add_recordings([[call("SELECT"), call("COMMIT")]] * 2)
    first, _ = plan.pop(), plan.pop()
    retried = [call("SELECT"), struck(call("COMMIT")), call("SELECT", 2), call("COMMIT", 2)]
    plan.add_recovery(first, retried)
    plan.add_recovery(first, retried)

    assert plan.remaining == [
        AttemptSchedule((*first.steps, FaultStep("lost-reply", retried[-1].after)))
    ]
    plan.add_recovery(plan.pop(), [*retried, call("COMMIT[other]")])
    assert not plan.remaining


def test_a_new_write_of_the_recovery_that_got_no_fault_makes_the_verdict_unknown():
    settings = SweepSettings(faults=("lost-reply",))
    plan = SweepPlan(settings, (), ())
    plan.add_recordings([[call("COMMIT")]] * 2)
    repair = call("COMMIT[repair]")
    plan.add_recovery(plan.pop(), [struck(call("COMMIT")), repair])

    assert repair in unswept_writes(plan.ledger, IdleCalls(), plan.depth)
    findings = SweepFindings(gaps=[unswept_gap([repair])])
    conclusion = conclude(findings, plan, settings, COMMAND_FLAGS)
    assert conclusion.verdict == "unknown"
    assert "COMMIT[repair]" in conclusion.sentence


def test_recovery_code_gets_faults_before_and_after_the_job_has_had_its_effect():
    claim, note, charge = (
        call("COMMIT[claim]"),
        call("COMMIT[note]"),
        call("COMMIT", callee="bank"),
    )
    requeue = call("COMMIT[requeue]")
    plan = SweepPlan(SweepSettings(faults=("kill",)), (), ())
    plan.add_recordings([[claim, note, charge]] * 2)
    while len(plan):
        plan.pop()
    for calls in ([claim, note, charge], [claim], [claim, note]):
        plan.add_recovery(
            AttemptSchedule((FaultStep("kill", calls[-1].after),)),
            [*calls[:-1], struck(calls[-1]), requeue],
        )

    points = [[step.point for step in schedule.steps] for schedule in plan.remaining]
    assert points == [
        [first.after, second]
        for first in (charge, claim)
        for second in (requeue.after, requeue.before)
    ]


def test_each_step_of_a_startup_gets_faults_and_so_does_its_repair():
    steps = [call("COMMIT", occurrence, is_startup=True) for occurrence in (1, 2)]
    repair = call("COMMIT[repair]", is_startup=True)
    plan = SweepPlan(SweepSettings(faults=("kill",)), (), ())
    plan.add_startups([steps] * 3)
    plan.add_recovery(plan.pop(), [struck(steps[0]), repair, steps[1]])

    points = [[step.point for step in schedule.steps] for schedule in plan.remaining]
    assert points == [[steps[0].after, repair.after], [steps[1].after]]
    plan.add_recovery(AttemptSchedule((FaultStep("late-request", steps[1].before),)), steps[:1])
    assert len(plan) == 2


def test_a_call_that_is_retried_is_delayed_first():
    calls = [call("COMMIT[a]"), call("COMMIT[b]")]
    plan = SweepPlan(SweepSettings(faults=("lost-reply", "late-request"), max_faults=1), (), ())
    plan.add_recordings([calls] * 2)
    plan.add_recovery(plan.pop(), [struck(calls[0])])
    plan.add_recovery(plan.pop(), [calls[0], struck(calls[1]), call("COMMIT[b]", 2)])

    assert [it.steps[0].point for it in plan.remaining] == [calls[1].before, calls[0].before]


def test_idle_calls_follow_all_calls_of_the_action_but_keep_their_depth():
    calls = [call("COMMIT[poll]", is_idle=True, is_in_action=True, may_write=True)]
    calls += [call("SELECT"), call("COMMIT")]

    def order(depth):
        plan = SweepPlan(SweepSettings(faults=("lost-reply", "pause"), depth=depth), (), ())
        plan.add_recordings([calls] * 2)
        plan.add_startups([[call("COMMIT[start]", is_startup=True)]] * 2)
        return [plan.pop().steps[0].point.name.signature for _ in range(len(plan))]

    assert order("writes") == ["COMMIT", "COMMIT[poll]"]
    runs = [signature for signature, _ in itertools.groupby(order("full"))]
    assert runs == ["COMMIT", "SELECT", "COMMIT[poll]", "COMMIT[start]"]


def test_the_calls_that_double_a_plan_are_named_and_tried_last():
    plan = SweepPlan(SweepSettings(faults=("lost-reply",)), (), ())
    plan.add_recordings([[call("SELECT", occurrence) for occurrence in range(1, 5)]] * 2)
    plan.announce()
    noise = [call("COMMIT[noise]", occurrence) for occurrence in range(1, 4)]
    plan.account(AttemptSchedule(), [call("COMMIT[late]"), *noise[:2]])
    assert not plan.growth.describe()

    plan.account(AttemptSchedule(), noise)
    order = [plan.pop().steps[0].point.name.signature for _ in range(len(plan))]
    assert order == ["COMMIT[late]", *["SELECT"] * 4, *["COMMIT[noise]"] * 3]
    assert plan.growth.describe().startswith(
        "the plan grew from 4 to 8 attempts, so those added at web->db COMMIT[noise] (+3) were"
    )


def preemptions(order):
    return sum(
        a != b and a in order[n + 1 :] for n, (a, b) in enumerate(itertools.pairwise(order))
    )


@given(st.lists(st.integers(1, 3), min_size=2, max_size=3), st.integers(1, 3))
def test_a_race_tries_each_order_within_the_limit_once_and_fewest_preemptions_first(
    lengths, limit
):
    steps = "".join(letter * count for letter, count in zip("ABC", lengths, strict=False))

    def execute(prefix):
        left, order, choices = list(steps), "", []
        while left:
            enabled = "".join(dict.fromkeys(left))
            previous = order[-1:] if order[-1:] in enabled else ""
            chosen = previous or enabled[0]
            if len(enabled) > 1:
                chosen = prefix[len(choices) :][:1] or chosen
                choices.append(RaceChoice(chosen, enabled, previous))
            left.remove(chosen)
            order += chosen
        plan.add_orders(prefix, choices)
        return order

    def all_orders(left):
        rests = ((it, left.replace(it, "", 1)) for it in set(left))
        return {it + rest for it, others in rests for rest in all_orders(others)} or {""}

    plan = SweepPlan(SweepSettings(preemptions=limit), (), ())
    tried = [execute("")]
    while len(plan):
        tried.append(execute(plan.pop().order))

    possible = all_orders(steps)
    assert sorted(tried) == sorted(it for it in possible if preemptions(it) <= limit)
    assert list(map(preemptions, tried)) == sorted(map(preemptions, tried))
    assert plan.has_more_orders == (len(tried) < len(possible))


@given(
    st.text(st.characters(categories=("L", "P", "S", "N")) | st.just(" "), min_size=1),
    st.sampled_from(list(FAULT_SIDES)),
)
def test_the_text_of_a_schedule_gives_the_same_schedule(signature, fault):
    observed = call(signature)
    point = observed.after if FAULT_SIDES[fault] == "after" else observed.before
    points = point._replace(is_startup=True), point._replace(skips_idle=True), point
    if fault == "data-loss":
        points = ActionPoint.of("db", 0), ActionPoint.of("cache-a", 12)
    steps = tuple(FaultStep(fault, each) for each in points)
    for schedule in (AttemptSchedule(steps), AttemptSchedule(order="ABA"), AttemptSchedule()):
        assert AttemptSchedule.parse(schedule.texts) == schedule


@pytest.mark.parametrize(
    "settings",
    [
        {"fault": []},
        {"faults": ["crash"]},
        {"minutes": "5"},
        {"quiet_s": 0},
        {"max_faults": 1.5},
        {"exclude": ["web->db GET k => data"]},
    ],
    ids=str,
)
def test_invalid_settings_are_rejected(settings):
    with pytest.raises(RequestError, match=r"fault|minutes|quiet_s|exclude"):
        SweepSettings.of(settings)


EVENTS = {
    "passed": (0, "ok", "check", {"name": "c"}),
    "failed": (0, "fail", "check", {"name": "c"}),
    "raised": (0, "info", "check", {"name": "c"}),
    "unknown action": (1, "info", "act", {"name": "a"}),
    "fault": (NEMESIS, "info", "start-kill", {"fault": "kill", "proof": [{"effective": True}]}),
    "idle fault": (NEMESIS, "info", "start-kill", {"fault": "kill", "proof": [{}]}),
    "action": (1, "ok", "act", {"name": "a"}),
    "early fault": (NEMESIS, "info", "start-kill", {"parameters": {"at": "p during startup"}}),
    "unprepared": (NEMESIS, "info", "failed-preparation", {"call": "c"}),
    "missed": (NEMESIS, "info", "missed", {"text": "t"}),
    "exit": (NEMESIS, "info", "program-exit", {"node": "n"}),
    "crash loop": (NEMESIS, "info", "program-unhealthy", {"node": "n"}),
    "damage": (NEMESIS, "info", "program-unhealthy", {"node": "n", "damaged": True}),
}


@given(st.lists(st.sampled_from(list(EVENTS)), max_size=5))
@example(["early fault", "unknown action"])
@example(["early fault", "fault", "unknown action"])
@example(["raised", "damage"])
def test_only_a_failed_check_is_invalid_and_every_other_problem_is_unknown(names):
    ops = []
    for process, kind, f, value in map(EVENTS.get, names):
        if process != NEMESIS:
            ops.append(Op(index=len(ops), process=process, type="invoke", f=f, value=value))
        ops.append(Op(index=len(ops), process=process, type=kind, f=f, value=value, error="e"))
    before_faults = itertools.takewhile(lambda name: "fault" not in name, names)
    is_doubtful = {"raised", "idle fault", "missed", "crash loop", "damage"} & {*names} or (
        "exit" in before_faults
    )
    if {it for it in names if it.endswith(("fault", "action"))} == {
        "early fault",
        "unknown action",
    }:
        is_doubtful = True
    has_failed = "failed" in names or {"raised", "damage"} <= {*names}
    expected = "invalid" if has_failed else "unknown" if is_doubtful else "valid"
    expected = "unknown" if "unprepared" in names else expected
    assert AttemptChecker().check(History(ops), {}, Budget()).verdict == expected


def planned_faults(calls, **settings):
    plan = SweepPlan(SweepSettings.of({"depth": "writes", **settings}), (), ())
    plan.add_recordings([calls, calls])
    return [plan.pop().steps[0] for _ in range(len(plan))]


def test_a_long_series_is_sampled_at_the_first_depth():
    calls = [
        call(
            "COMMIT", n, request_digests=(str(n), str(n), *["rare" if n == 77 else "usual"] * 3)
        )
        for n in range(1, 301)
    ]
    struck = {step.point.occurrence for step in planned_faults(calls)}
    assert struck == {1, 2, 3, 4, 5, 8, 16, 32, 64, 77, 128, 256, 300}


@pytest.mark.parametrize(
    ("fault", "errors", "nemesis", "is_planned"),
    [
        ("redelivery", ("lost-ack",), "all", False),
        ("redelivery", ("lost-ack",), "all,redelivery", True),
        ("sqlite-busy", ("busy",), "all", False),
        ("sqlite-busy", ("busy",), "sqlite-busy", True),
        ("sqlite-busy", ("busy", "contended"), "all", True),
    ],
)
def test_a_fault_that_needs_an_outsider_must_be_named(fault, errors, nemesis, is_planned):
    calls = [call("COMMIT", n, errors=errors) for n in (1, 2)]
    assert (
        fault in {step.fault for step in planned_faults(calls, nemesis=nemesis)}
    ) == is_planned
