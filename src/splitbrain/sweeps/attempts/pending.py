"""Decides from the calls of an attempt whether work may still be pending. It does no I/O."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from splitbrain.nemesis.triggers.call_points import Name
from splitbrain.sweeps.calls import CLIENT, CRASHES, Observed
from splitbrain.sweeps.observing.timing import Timing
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
    """Return the usual writes that their callees have not executed."""
    executed = Counter(call.name for call in calls if is_executed(call) and not call.is_idle)
    return list(timing.work - executed)


def may_be_pending(
    calls: Sequence[Observed],
    timing: Timing,
    *,
    has_recovered: bool,
    late_calls: Sequence[Observed] = (),
) -> bool:
    """Whether a timer may still act on what a fault has left behind.

    That is ruled out if the programs have made all their usual writes, have repeated each failed
    call with success, and have stored nothing unusual, such as a retry. A killed program has no
    memory of its failed call.

    Args:
        has_recovered: whether a restart or a timer has finished the work, which explains unusual
            writes.
        late_calls: those of a long wait, which omit the routines. If they show that the work has
            been resumed, it is assumed to have included its writes that are also routines.
    """
    own = [call for call in calls if call.node != CLIENT and not call.is_idle]
    settled = Counter[Name]()
    failed = set[Name]()
    for call in own:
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
    if undone:
        return True
    unusual = [call for call in own if call.has_effect and call.name not in timing.names]
    return not has_recovered and any(call.kind not in timing.routines for call in unusual)
