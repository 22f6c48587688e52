"""The verdicts of runs on Kubernetes, from handwritten histories."""

import pytest

from splitbrain.checkers.bands import POD_GONE, REJECTED, fault_bands
from splitbrain.checkers.budget import Budget
from splitbrain.checkers.compose import compose
from splitbrain.checkers.runs.earned import Earned, Expectation
from splitbrain.checkers.runs.pod_events import PodsChecker
from splitbrain.checkers.verdict import Anomaly, Result
from splitbrain.contracts.spec import ScheduledFault, TestSpec
from splitbrain.history.history import History
from splitbrain.history.op import NEMESIS, Op
from splitbrain.results.bands import bands_of, describe
from splitbrain.results.verdict_text import verdict_text

SECOND = 10**9
SPEC = TestSpec(workload="register", substrate="kubernetes", nodes=("a", "b", "c"))
GONE = {"target": "a", "effective": True, "observed": POD_GONE}
SPARED = {"target": "b", "masked": REJECTED, "observed": "needs 3 healthy pods"}


def nemesis(at_s, f, **value):
    return Op(process=NEMESIS, type="info", f=f, value=value, time_ns=at_s * SECOND)


def event(kind, **fields):
    return nemesis(50, "pod-event", kind=kind, text=f"text of {kind}", **fields)


def gap(begin_s, end_s):
    return event("gap", fault="p10", begin_ns=begin_s * SECOND, end_ns=end_s * SECOND)


def partition(at_s, **parameters):
    parameters["cut"] = [list(link) for link in ("ab", "ba", "ac", "ca")]
    proof = [{"target": "a->API server", "effective": True}]
    start = nemesis(at_s, "start-partition", id=f"p{at_s}", parameters=parameters, proof=proof)
    stop = nemesis(at_s + 10, "stop-partition", id=f"p{at_s}")
    return [start, start, stop, stop]


def removal(fault, *proof, at_s=10):
    targets = [each["target"] for each in proof]
    return [
        nemesis(at_s, f"start-{fault}"),
        nemesis(at_s + 1, f"start-{fault}", targets=targets, proof=proof, over=True),
    ]


def verdict(*ops, **expected):
    writes = [
        Op(process=0, type=kind, f="write", value=at_s, time_ns=at_s * SECOND)
        for at_s in (5, 90)
        for kind in ("invoke", "ok")
    ]
    ops = [
        *ops,
        *writes,
        nemesis(80, "phase", phase="final"),
        nemesis(99, "phase", phase="end"),
    ]
    history = History(sorted(ops, key=lambda op: op.time_ns))
    earned = Earned(Expectation(functions=("write",), concurrency=1, **expected))
    result = compose({"pods": PodsChecker(), "earned": earned}).check(history, {}, Budget())
    return result.reason, " ".join(str(verdict_text(result, history, SPEC)).split())


@pytest.mark.parametrize(
    ("op", "reason", "phrase"),
    [
        (event("stuck", log=["no such member"]), "pod-stuck", "its log shows: no such member"),
        (event("unclear-exit"), "pod-exit", "memory limit"),
        (event("joined"), "pod-joined", "narrow --selector"),
        (event("rival-leaders"), "pod-leaders", "split brain"),
        (event("novel"), "pod-event", "text of novel"),
        (event("gap"), "pod-event", "needs begin_ns"),
        (event("restart"), None, "detail 1 container was restarted"),
        (event("early-restart"), None, "before the fault ended"),
        (event("back-off"), None, "the kubelet's back-off"),
        (event("replaced"), None, "1 pod was replaced"),
        (event("removed"), None, "other than splitbrain"),
        (event("unclean-stop"), None, "ended by an error"),
        (event("replaced", emptied=["wal"]), None, "new pods start with empty wal"),
        (event("unselected"), None, "unchecked text of unselected"),
        (event("indirect"), None, "assumed text of indirect"),
    ],
)
def test_every_event_is_accounted_for(op, reason, phrase):
    found, text = verdict(op)
    assert found == reason
    assert phrase in text


def test_a_play_states_that_its_killed_pod_came_back_early():
    def play(begin_s):
        return (
            nemesis(begin_s, "sequence-step", sequence="lagging", variant=0),
            nemesis(begin_s + 10, "sequence-step", sequence="lagging", problem=""),
        )

    for begin_s, overlaps in ((30, False), (45, True), (60, False)):
        _, text = verdict(*play(begin_s), event("early-restart"), sequences=("lagging",))
        assert ("untested the steps that need a killed pod to stay down" in text) == overlaps


def test_one_injection_must_be_mostly_free_of_gaps():
    reason, text = verdict(*partition(10), gap(11, 15), gap(12, 15))
    assert reason is None
    assert "2 gaps of up to 4.00 s" in text
    assert "source NAT" in text
    escaped = [*partition(10), gap(11, 14), gap(15, 18)]
    assert verdict(*escaped)[0] == "pod-gap"
    assert verdict(*escaped, *partition(30))[0] is None


@pytest.mark.parametrize("request_", ["faults", "scheduled"])
def test_rejected_eviction_is_not_a_fault(request_):
    rejected, expected = removal("evict", SPARED), {request_: ("evict",)}
    assert not fault_bands(History(rejected))
    assert not bands_of(History(rejected), [ScheduledFault(time_ns=0, f="start-evict")])
    _, text = verdict(*rejected, **expected)
    assert text.startswith("UNKNOWN: a disruption budget rejected every eviction")

    partial = removal("evict", GONE, SPARED, at_s=20)
    reason, text = verdict(*rejected, *partial, **expected)
    assert reason is None
    assert "with 1 eviction " in text
    assert "2 evictions were rejected" in text
    assert describe(*bands_of(History(partial))) == "a was evicted"


def test_deletion_needs_an_earlier_write_unless_it_is_a_plugins_fault():
    assert "before the last pod deletion" in verdict(*removal("delete", GONE, at_s=1))[1]
    reason, text = verdict(*removal("delete", {**GONE, "observed": "no file"}, at_s=1))
    assert reason is None
    assert "with 1 delete " in text


@pytest.mark.parametrize(
    ("pods", "ending"),
    [
        (["a"], "the other nodes and from the API server"),
        (["b"], "(b also lost the API server)"),
        ([], "(all pods still reached the API server)"),
    ],
)
def test_partition_names_the_pods_without_the_api_server(pods, ending):
    (band,) = bands_of(History(partition(10, without_api_server=pods)))
    assert describe(band, SPEC.nodes).endswith(ending)


@pytest.mark.parametrize("word", ["valid", "invalid", "unknown"])
def test_every_verdict_states_whether_a_failover_happened(word):
    anomaly = Anomaly(kind="lost-write", explanation="lost")
    result = Result(verdict=word, summary="", anomalies=(anomaly,))
    phrases = {"": "reported no leader", "a": "no failover from a", "ab": "1 failover: a -> b"}
    for leaders, phrase in phrases.items():
        events = [{"kind": "test-start"}]
        events += [{"kind": "leader", "node": node, "time_ns": 0} for node in leaders]
        assert phrase in str(verdict_text(result, spec=SPEC, events=events))
