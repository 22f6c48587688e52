"""Decides from the calls of an attempt whether work may still be pending. It does no I/O."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from splitbrain.nemesis.triggers.call_actions import ERROR_FAULTS
from splitbrain.nemesis.triggers.call_points import Name
from splitbrain.sweeps.calls import CLIENT, CRASHES, GRACEFUL_STOP, OVERTAKE, Observed
from splitbrain.sweeps.observing.timing import Reaction, Timing
from splitbrain.sweeps.observing.traffic import is_confirmed


def work_in(calls: Sequence[Observed]) -> list[Observed]:
    """Return the possible writes that programs have made for the test."""
    return [
        call
        for call in calls
        if call.node != CLIENT and call.is_possible_write and not call.is_idle
    ]


def is_executed(call: Observed) -> bool:
    return call.outcome not in ("", "error") or is_confirmed(call)


def missing_work(calls: Sequence[Observed], timing: Timing) -> list[Name]:
    """Return the usual writes that their callees have not executed.

    A race fails no call, but may make a worker take another branch. Only their number counts then.
    """
    executed = Counter(call.name for call in calls if is_executed(call) and not call.is_idle)
    is_race = {call.fault for call in calls if call.fault} == {OVERTAKE}
    if is_race and sum(executed[name] for name in timing.work) >= timing.work.total():
        return []
    return list(timing.work - executed)


def is_unfinished(
    calls: Sequence[Observed], timing: Timing, late_calls: Sequence[Observed] = ()
) -> bool:
    """Whether a program has omitted a usual write, or has not repeated a failed call with success.

    A killed program has no memory of its failed call.

    Args:
        late_calls: those of a long wait, which omit the routines. If they show that the work has
            been resumed, it is assumed to have included its writes that are also routines.
    """
    settled = Counter[Name]()
    failed = set[Name]()
    for call in calls:
        if call.node == CLIENT or call.is_idle:
            continue
        if is_confirmed(call) or (call.fault in CRASHES and is_executed(call)):
            settled[call.name] += 1
            failed.discard(call.name)
        elif call.fault:
            failed.add(call.name)
    undone = failed.union(timing.work - settled)
    routines = {name for name, _ in timing.routines}
    distinctive = timing.work.keys() - routines
    if any(call.name in distinctive and is_confirmed(call) for call in late_calls):
        undone -= routines
    return bool(undone)


def reactions_in(calls: Sequence[Observed], timing: Timing) -> set[Reaction]:
    """Each may have set a timer, in a stored value or in memory. Only waiting shows that."""
    reactions = set[Reaction]()
    for call in calls:
        if call.node == CLIENT or not call.fault:
            continue
        if call.fault in (*CRASHES, GRACEFUL_STOP):
            reactions.add(Reaction("restart", call.name.caller))
        elif not is_confirmed(call):
            error = ERROR_FAULTS.get(call.fault)
            reactions.add(Reaction("failure", call.name, error.name if error else ""))
    writes = [call for call in work_in(calls) if call.kind not in timing.routines]
    for name, count in Counter(call.name for call in writes if call.has_effect).items():
        if name not in timing.names:
            reactions.add(Reaction("unusual write", name))
        elif count > timing.work[name] > 0:
            reactions.add(Reaction("repetition"))
    return reactions
