"""Tests of the figures measured from small histories, and of how arms are compared."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from splitbrain.history.history import History
from splitbrain.history.op import NEMESIS, Op
from splitbrain.results.experiment.record import Condition, evaluate_claim, rank
from splitbrain.results.measurements import curves_of, figures_of, measure

SECOND = 1_000_000_000


def phase(name, at_s):
    return Op(
        process=NEMESIS,
        type="info",
        f="phase",
        value={"phase": name},
        time_ns=round(at_s * 1e9),
    )


def kill(verb, at_s):
    fields = {"process": NEMESIS, "type": "info", "f": f"{verb}-kill", "value": {"id": "a"}}
    return [
        Op(**fields, time_ns=round(at_s * 1e9)),
        Op(**fields, time_ns=round(at_s * 1e9) + 1),
    ]


def call(process, at_s, duration_ms, completion_type="ok"):
    time_ns = round(at_s * 1e9)
    fields = {"process": process, "f": "read", "key": 1}
    yield Op(**fields, type="invoke", time_ns=time_ns)
    if completion_type:
        yield Op(**fields, type=completion_type, time_ns=time_ns + round(duration_ms * 1e6))


def history(*events):
    return History(sorted(events, key=lambda op: op.time_ns))


def ten_per_second(first_s, last_s):
    """Generate ten operations per second. The first in each second takes 40 ms, the rest 4 ms."""
    return [
        op
        for number in range(round(first_s * 10), round(last_s * 10))
        for op in call(number, 1 + number / 10 + 0.01, 4 if number % 10 else 40)
    ]


def test_figures_of_a_run_with_an_outage():
    """In a main phase of 10 s, a node is down from 4 s to 6 s, and service resumes at 7 s."""
    events = [phase("main", 1), phase("heal", 11), *kill("start", 5), *kill("stop", 7)]
    events += ten_per_second(0, 4) + ten_per_second(7, 10)
    events += [
        *call(900, 5.5, 100, "fail"),
        *call(901, 5.6, 100, "info"),
        *call(902, 5.7, 0, ""),
    ]
    events += call(903, 11.5, 1)  # after the main phase, so no figure includes it
    sent_counts = [9] * 10 + [1] * 100 + [50]
    sent_counts[10 + 55] = 30
    load = {"kind": "load", "bucket_ms": 100, "counts": sent_counts}
    gauges = [{"kind": "gauge", "name": "stored-bytes", "value": value} for value in (1.0, 8.0)]
    figures = figures_of(measure(history(*events), [load, *gauges, {"node": "n1"}]))
    assert figures == {
        "throughput": 7.0,
        "p50-ms": 4.0,
        "p99-ms": 40.0,
        "failed": 1,
        "unknown": 2,
        "tries": pytest.approx(129 / 70, abs=1e-4),
        "peak-load": 300.0,
        "outage-s": pytest.approx(3.136, abs=1e-3),
        "kept": 0.0,
        "halved-s": 3.0,
        "recovery-s": pytest.approx(1.05),
        "gauge.stored-bytes": 8.0,
    }


def test_unmeasured_figures_are_omitted():
    quiet = history(phase("main", 0), *ten_per_second(0, 2), phase("heal", 4))
    assert (
        not {"tries", "peak-load", "recovery-s", "halved-s", "kept"}
        & figures_of(measure(quiet)).keys()
    )
    nothing = figures_of(measure(history(phase("main", 0), phase("heal", 4))))
    assert nothing == {"throughput": 0.0, "failed": 0, "unknown": 0, "outage-s": 4.0}
    assert figures_of(measure(History())) == {"failed": 0, "unknown": 0}


def test_requests_after_the_main_phase_do_not_count_as_load():
    load = {"kind": "load", "bucket_ms": 100, "counts": [*[2] * 40, 500, 500]}
    ended = history(phase("main", 0), *ten_per_second(0, 4), phase("heal", 4.05))
    assert figures_of(measure(ended, [load]))["peak-load"] == 20.0


@pytest.mark.parametrize("step_ms", [20, 100, 250])
def test_a_steady_load_is_a_flat_curve_for_any_step_size(step_ms):
    events = [phase("main", 0), phase("heal", 1)]
    measured = measure(
        history(*events), [{"kind": "load", "bucket_ms": 100, "counts": [40] * 10}]
    )
    curve = curves_of(measured, step_ms * 1_000_000, 1000 // step_ms)["load"]
    assert curve == pytest.approx([400.0] * len(curve))


def test_fraction_of_throughput_kept_under_faults():
    """The rate is 10/s without faults, 5/s during a 2 s fault, and 0 during a 1 s fault."""
    events = [phase("main", 1), phase("heal", 11), *kill("start", 5), *kill("stop", 7)]
    events += [
        *kill("start", 9),
        *kill("stop", 10),
        *ten_per_second(0, 4),
        *ten_per_second(6, 8),
    ]
    events += [op for number in range(10) for op in call(800 + number, 5.01 + number / 5, 4)]
    assert figures_of(measure(history(*events)))["kept"] == pytest.approx(1 / 3, abs=1e-4)


def test_recovery_lasts_until_the_end_if_service_never_resumes():
    events = [phase("main", 1), phase("heal", 11), *kill("start", 5), *kill("stop", 7)]
    figures = figures_of(measure(history(*events, *ten_per_second(0, 4))))
    assert figures["recovery-s"] == pytest.approx(4.0)


@given(st.lists(st.tuples(st.floats(0, 9), st.floats(0, 500)), max_size=60), st.integers(0, 20))
def test_figures_do_not_depend_on_when_the_test_began(calls, later_s):
    def figures(begin_s):
        events = [phase("main", begin_s), phase("heal", begin_s + 10)]
        events += [*kill("start", begin_s + 3), *kill("stop", begin_s + 5)]
        for process, (at_s, took_ms) in enumerate(calls):
            events += call(process, begin_s + at_s, took_ms)
        return figures_of(measure(history(*events)))

    later = figures(later_s)
    assert later == pytest.approx(figures(0), abs=1e-3)
    assert later.get("p50-ms", 0) <= later.get("p99-ms", 0)
    assert 0 <= later["outage-s"] <= 10


def arms(figure, **values):
    """Build figures by arm and seed from one list of values per arm. Seeds start at 1."""
    return {
        arm: {seed: {figure: value} for seed, value in enumerate(series, 1)}
        for arm, series in values.items()
    }


def test_arms_are_ranked_by_median_and_agreeing_seeds_are_listed():
    by_arm = arms("throughput", slow=[10, 11, 12], quick=[90, 95, 9], other=[92, 94, 99])
    ranking = rank(by_arm, "throughput", larger=True)
    assert ranking.order == (("other", "quick"), ("slow",)), "arms within 5% are tied"
    assert (ranking.agree, ranking.seeds) == ((1, 2), (1, 2, 3))
    assert rank(by_arm, "throughput", larger=False).order[0] == ("slow",)
    assert rank({**by_arm, "broken": {}}, "throughput", larger=True) is None


def limit(**fields):
    return Condition(
        **{"arm": "jitter", "figure": "peak-load", "at_most": 0.5, "of": "fixed"} | fields
    )


@pytest.mark.parametrize(
    ("jitter", "limits", "outcome", "words"),
    [
        ([40, 50], [limit()], "holds", "confirmed with all 2 seeds"),
        ([40, 60], [limit()], "holds if", "the run uses random seed 1 (only 1 of 2 seeds)"),
        ([60, 60], [limit()], "refuted",
         '"jitter" had 0.6 times the peak load of "fixed", but the claim requires at most 0.5'),
        ([60, 60], [limit(when="many"), limit(at_most=0.7, when="few")], "holds if", "few"),
        ([60, 60], [limit(figure="tries")], "undecided",
         "no seed produced all the figures that the claim needs"),
        ([60, 60], [limit(of="", at_most=60, at_least=60)], "holds", "confirmed with all 2 seeds"),
    ],
)  # fmt: skip
def test_a_claim_is_evaluated_for_each_seed(jitter, limits, outcome, words):
    evaluation = evaluate_claim(
        "Half.", limits, arms("peak-load", jitter=jitter, fixed=[100, 100])
    )
    assert (evaluation.outcome, evaluation.words) == (outcome, words)


def test_the_measured_value_is_reported_when_the_baseline_is_zero():
    failed = arms("failed", hasty=[114, 120, 107], patient=[0, 0, 0])
    more_failures = limit(arm="hasty", figure="failed", of="patient")
    assert evaluate_claim("x", [more_failures], failed).found == (
        '"hasty" had 114 failures, and "patient" had 0',
    )
    few_failures = limit(arm="patient", figure="failed", of="", at_most=1)
    assert evaluate_claim("x", [few_failures], failed).found == ('"patient" had 0 failures',)
