"""Decide the transactions of a multi-register if no value is written to a register twice.

Linearizability of transactions is strict serializability.  With distinct values, each read identifies
its writer, so the isolation checker can decide it from the dependencies.  A search over the states
would be exponential in the number of clients.
"""

from __future__ import annotations

from itertools import count
from typing import Any, Final

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.isolation.checker import RwRegisterChecker
from splitbrain.checkers.linearizable.model import Model
from splitbrain.checkers.linearizable.prepare import Call, Calls, Outcome, events_of
from splitbrain.checkers.linearizable.sequential_object import ANY
from splitbrain.checkers.verdict import INVALID, VALID
from splitbrain.history.history import History
from splitbrain.history.op import Op

ENGINE: Final = "transactions"

_Versions = dict[tuple[Any, Any], int | None]
"""A number for each pair of a register and a value, or None for an initial value."""


def check_transactions(calls: Calls, model: Model, budget: Budget) -> Outcome | None:
    """Return the outcome, or None if a value repeats or the budget runs out."""
    versions = _versions(calls, model)
    if versions is None:
        return None
    events, call_of_event = _history(calls, versions)
    if not events:
        return None
    result = RwRegisterChecker("strict-serializable").check(History(events), {}, budget)
    if result.verdict == VALID:
        return Outcome(verdict=VALID, engine=ENGINE, needed=_needed(calls), explored=len(calls))
    if result.verdict != INVALID:
        return None
    blamed = {call_of_event[index].number for index in result.anomalies[0].ops}
    return Outcome(
        verdict=INVALID,
        engine=ENGINE,
        blamed=tuple(sorted(blamed)),
        reason="no order of the transactions agrees with real time and with their reads",
        explored=len(calls),
    )


def _versions(calls: Calls, model: Model) -> _Versions | None:
    """Number the values, or return None if one is written twice or is also the initial value."""
    versions: _Versions = {}
    written = set()
    for call in calls:
        for f, register, value in call.action[1]:
            if value is ANY:
                continue
            version = register, value
            if version not in versions:
                read = "txn", (("r", register, value),), ANY
                is_initial = model.step(model.init(), read) is not None
                versions[version] = None if is_initial else len(versions)
            if f == "w":
                if version in written or versions[version] is None:
                    return None
                written.add(version)
    return versions


def _history(calls: Calls, versions: _Versions) -> tuple[list[Op], list[Call]]:
    """Return the calls as events of ``rw-register``, and the call of each event.

    Processes are assigned again, because a coarse clock makes the calls of one client overlap.
    """
    registers: dict[Any, int] = {}
    events: list[Op] = []
    call_of_event: list[Call] = []
    new_processes = count()
    idle_processes: list[int] = []
    process_of: dict[int, int] = {}
    for is_end, call in events_of(calls):
        micros = [
            [f, registers.setdefault(register, len(registers)), versions[register, value]]
            for f, register, value in call.action[1]
            if value is not ANY
        ]
        if not micros or (is_end and call.crashed):
            continue
        if is_end:
            process = process_of.pop(call.number)
            idle_processes.append(process)
            event = Op(index=len(events), process=process, type="ok", f="txn", value=micros)
        else:
            process = idle_processes.pop() if idle_processes else next(new_processes)
            process_of[call.number] = process
            request = [[f, key, None if f == "r" else value] for f, key, value in micros]
            event = Op(
                index=len(events), process=process, type="invoke", f="txn", value=request
            )
        events.append(event)
        call_of_event.append(call)
    return events, call_of_event


def _needed(calls: Calls) -> tuple[int, ...]:
    """Return the indeterminate calls of which a value was read."""
    reads = {micro[1:] for call in calls for micro in call.action[1] if micro[0] == "r"}
    return tuple(
        call.number
        for call in calls
        if call.crashed
        and any(micro[0] == "w" and micro[1:] in reads for micro in call.action[1])
    )
