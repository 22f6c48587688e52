"""The headline of a hunt agrees with its exit code, and its brief form fits on one screen."""

from pathlib import Path

import pytest
from msgspec.structs import replace

from splitbrain.campaigns.hunt.outcomes.findings import HARNESS, HuntTotals, Tally
from splitbrain.campaigns.hunt.request import HuntRequest, HuntResult
from splitbrain.commands.hunt import Screen
from splitbrain.contracts.spec import TestSpec as Spec
from splitbrain.results.hunt_text import BYPASSED, NODES_UNUSED, OVERLOADED
from splitbrain.results.hunts import NOT_REACHED, Cause, Finding
from splitbrain.results.verdict_layout import Entry, Label


def finding(name="lost", kind="lost-write", checker="linearizable", **fields):
    return Finding(
        id=name,
        cause=Cause(kind, checker, "register"),
        spec=Spec(workload="register"),
        kinds=(kind,),
        sentence="INVALID: lost write on key 3",
        steps=("  1.000 s  process 1 wrote 5", "  2.000 s  process 2 read nil"),
        directory=f"runs/{name}",
        **fields,
    )


STUCK = replace(
    finding(kind="no-progress", checker="earned"),
    steps=(),
    details=("  detail     n2 never served again", "  tested     9 operations"),
)


def hunt(*findings, undecided=(), runs=10, failovers=0, **fields):
    totals = HuntTotals(
        runs=runs,
        failovers=failovers,
        undecided=dict.fromkeys(undecided, Tally(runs=1)),
        findings={each.key: each for each in findings},
    )
    result = HuntResult(own=totals, total=totals, seconds=1, interrupted=False, saved=True)
    return replace(result, **fields)


@pytest.fixture
def printed(capsys):
    def call(result, *, verbose=False):
        request = HuntRequest(directory=Path("store/hunt"))
        Screen(as_json=False, verbose=verbose).end(request, result, ())
        return capsys.readouterr().out

    return call


@pytest.mark.parametrize(
    ("result", "code", "text"),
    [
        (hunt(), 0, "no bug was found in 10 runs"),
        (hunt(undecided=["no-effect"]), 0, "1 of 10 runs had no verdict"),
        (hunt(undecided=["no-failover"], failovers=1), 0, "1 of 10 runs had no verdict"),
        (hunt(finding(), known=frozenset({"lost"})), 0, "1 known finding"),
        (hunt(finding(gone="today")), 0, "no longer occurred: lost"),
        (hunt(finding()), 1, "process 2 read nil"),
        (hunt(finding(), unsupported="the cluster broke"), 1, "the cluster broke"),
        (hunt(undecided=["no-failover"]), 3, "failover-seconds"),
        (hunt(undecided=[BYPASSED], failovers=1), 3, "use their addresses"),
        (hunt(undecided=["no-effect", NODES_UNUSED]), 3, f"no verdict: {NODES_UNUSED}"),
        (hunt(undecided=["vacuous"], runs=1), 3, "fix the errors that clients report"),
        (hunt(runs=0), 3, "raise --minutes"),
        (hunt(expects_faults=True), 3, "in which a fault took effect"),
        (hunt(unsettled=(finding(),)), 3, "splitbrain verify lost"),
        (hunt(unconfirmed=(finding(),)), 3, "splitbrain run runs/lost"),
        (hunt(client_crashes={"a client crashed": 1}), 3, "--client-program"),
        (hunt(STUCK), 3, "n2 never served again"),
        (hunt(finding(kind="KeyError", checker=HARNESS)), 4, "ended with an error"),
        (hunt(saved=False), 4, "could not be saved"),
    ],
)
def test_the_headline_agrees_with_the_exit_code(printed, result, code, text):
    output = printed(result)
    assert result.exit_code == code
    assert output.startswith({0: "VALID: ", 1: "INVALID: "}.get(code, "UNKNOWN: "))
    assert text in output
    assert ("\n  next " in output) == (code != 0)


def test_a_lost_scheduler_makes_a_hunt_without_findings_unknown(printed):
    assert printed(hunt(lost_scheduler=True)).startswith("UNKNOWN: ")


def test_many_findings_give_way_to_the_limits_and_verbose_lists_everything(printed):
    names = [f"name-{number}" for number in range(30)]
    result = hunt(
        *(finding(f"bug-{name}") for name in names),
        undecided=["no-effect", OVERLOADED, BYPASSED],
        unsettled=tuple(finding(f"earlier-{name}") for name in names),
        limits=tuple(Entry(Label.ASSUMED, f"assumption-{name}") for name in names),
        left_out={
            "workloads": {f"workload-{name}": NOT_REACHED for name in names},
            "faults": {f"fault-{name}": "unsupported" for name in names},
        },
    )
    brief, full = printed(result), printed(result, verbose=True)
    assert len(brief.splitlines()) <= 25
    for text in ("30 findings", "30 workloads", "30 kinds of fault", "3 of 10 runs", "assumed"):
        assert text in brief
    for prefix in ("bug", "earlier", "assumption", "workload", "fault"):
        assert f"{prefix}-name-29" not in brief
        assert all(f"{prefix}-{name}" in full for name in names)
