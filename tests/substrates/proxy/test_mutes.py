"""A muted poll is reported again as soon as it finds work, or is due for a fault."""

from splitbrain.substrates.proxy import HeldCall, Likeness, Mute, Trigger
from splitbrain.substrates.proxy.watch import CallWatch

EMPTY_POLL = Mute(
    link="a->b",
    signature="LPOP jobs",
    outcome="data",
    likeness=Likeness(requests=frozenset({"usual"}), replies=frozenset({"nothing"})),
)


def reported_sides(*, request="usual", reply="nothing", outcome="data", triggers=()):
    reports = []
    watch = CallWatch(reports.append, lambda *_: None)
    watch.set_mutes([EMPTY_POLL])
    watch.set_triggers(triggers)
    call = {
        "number": 1,
        "link": "a->b",
        "protocol": "redis",
        "signature": "LPOP jobs",
        "writes": True,
        "request_digests": (request,),
    }
    watch.offer(HeldCall(side="request", **call), None)
    watch.offer(HeldCall(side="reply", outcome=outcome, reply_digests=(reply,), **call), None)
    return [report.side for report in reports]


def test_only_a_poll_with_its_usual_request_and_reply_is_muted():
    assert reported_sides() == []
    assert reported_sides(reply="a job") == ["reply"]
    assert reported_sides(outcome="error") == ["reply"]
    assert reported_sides(request="another") == ["request", "reply"]


def test_a_poll_that_a_trigger_counts_is_not_muted():
    trigger = Trigger(id=1, links=frozenset({"a->b"}), side="request", signature="LPOP jobs")
    assert reported_sides(triggers=[trigger]) == ["request", "reply"]
