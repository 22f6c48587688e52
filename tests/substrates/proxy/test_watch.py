"""Which calls the proxy reports, and for how long it holds them."""

import asyncio
import time
from types import SimpleNamespace

from splitbrain.substrates.proxy import HeldCall, Likeness, Mute, Trigger
from splitbrain.substrates.proxy.client import Proxies
from splitbrain.substrates.proxy.watch import CallWatch

POP = {
    "number": 1,
    "link": "a->b",
    "protocol": "redis",
    "signature": "LPOP jobs",
    "writes": True,
}
AT_POP = Trigger(id=1, links=frozenset({"a->b"}), side="request", signature="LPOP jobs")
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
    call = {**POP, "request_digests": (request,)}
    watch.offer(HeldCall(side="request", **call), None)
    watch.offer(HeldCall(side="reply", outcome=outcome, reply_digests=(reply,), **call), None)
    return [report.side for report in reports]


def test_only_a_poll_with_its_usual_request_and_reply_is_muted():
    assert reported_sides() == []
    assert reported_sides(reply="a job") == ["reply"]
    assert reported_sides(outcome="error") == ["reply"]
    assert reported_sides(request="another") == ["request", "reply"]


def test_a_poll_that_a_trigger_counts_is_not_muted():
    assert reported_sides(triggers=[AT_POP]) == ["request", "reply"]


def test_a_confirmed_hold_ends_unless_it_is_renewed(monkeypatch):
    monkeypatch.setattr("splitbrain.substrates.proxy.watch.CONFIRMED_HOLD_S", 0.01)

    async def hold_and_fall_silent():
        is_released = asyncio.Event()
        watch = CallWatch(lambda _: None, lambda *_: None)
        watch.set_triggers([AT_POP])
        gate = SimpleNamespace(release=is_released.set)
        assert watch.offer(HeldCall(side="request", **POP), gate)
        watch.keep(1, "request")
        await asyncio.wait_for(is_released.wait(), 30)

    asyncio.run(hold_and_fall_silent())


def test_a_client_that_could_not_renew_a_hold_knows_that_it_may_be_lost(monkeypatch):
    monkeypatch.setattr("splitbrain.substrates.proxy.client.CONFIRMED_HOLD_S", 1.05)

    async def hold_while_blocked():
        process = SimpleNamespace(reader=asyncio.StreamReader(), write=lambda _: None)
        proxies = Proxies(process, "")
        call = HeldCall(side="request", state="held", time_ns=time.monotonic_ns(), **POP)
        assert proxies.keep(call)
        time.sleep(0.1)  # noqa: ASYNC251
        assert not proxies.has_lost_hold
        proxies.release(call)
        return proxies.has_lost_hold

    assert asyncio.run(hold_while_blocked())
