"""Decides from the recordings which servers get faults, and plans those between actions."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Final

from splitbrain.errors import RequestError
from splitbrain.sweeps.applications.application import SweptApplication
from splitbrain.sweeps.attempts.trace import AttemptTrace
from splitbrain.sweeps.calls import (
    CLIENT,
    DATA_LOSS,
    REPLICA_LAG,
    RESTARTS,
    SERVER_FAULTS,
    SERVER_RESTART,
    UNPARSED,
    ActionPoint,
    AttemptSchedule,
    FaultStep,
    Observed,
)
from splitbrain.sweeps.searching.trials import SweepTrials

_PUSHES: Final = ("notification", "message", "invalidate", "deliver")
_WATCHED: Final = "the test may subscribe there, or declares a transient queue"
_UNSUITABLE: Final = "it has several nodes, or may not keep its data"


def plan_server_faults(
    trials: SweepTrials, last: AttemptTrace, seen: Sequence[Observed]
) -> None:
    """``last`` is the latest recording, and ``seen`` has the calls of all."""
    application, targets, spared = (
        trials.application,
        trials.plan.targets,
        trials.findings.spared,
    )
    trials.habits.listeners = _listeners(last.all_calls)
    if trials.only is not None:
        _require_targets(trials.only, application)
    callees = {call.name.callee for call in last.calls if not call.is_file}
    servers = callees.intersection(trials.unkillable) - application.protected
    watched = _watched_by_test(seen) | _unparsed_preparations(last.early_calls)
    for name in sorted(servers):
        faults = _faults_of(application, name)
        if name in watched:
            for fault in (SERVER_RESTART, *RESTARTS.intersection(faults)):
                spared[fault, name] = _WATCHED
            continue
        if SERVER_RESTART not in faults:
            spared[SERVER_RESTART, name] = _UNSUITABLE
        targets.servers[name] = faults
    targets.primaries = {
        application.replicas[name].primary
        for name in servers.intersection(application.replicas)
    }
    preparations = (call for call in last.early_calls if call.is_observer)
    prepared = {call.name.callee for call in preparations if call.is_possible_write}
    steps = _steps_between_actions(targets.servers, len(last.actions), prepared)
    trials.plan.add_steps(step for step in steps if not _is_pointless(step, last))


def _is_pointless(step: FaultStep, recording: AttemptTrace) -> bool:
    """Whether a restart would precede the first use of a server that only the test calls."""
    server = step.point.name.callee
    earlier_calls = [
        *recording.early_calls,
        *(call for call in recording.calls if call.node != CLIENT),
    ]
    is_used = any(call.name.callee == server for call in earlier_calls)
    return step == FaultStep(SERVER_RESTART, ActionPoint.of(server, 1)) and not is_used


def _faults_of(application: SweptApplication, name: str) -> Collection[str]:
    if name in application.replicas:
        return (REPLICA_LAG,)
    return application.servers[name].faults if name in application.servers else ()


def _require_targets(schedule: AttemptSchedule, application: SweptApplication) -> None:
    for step in schedule.steps:
        name = step.point.name.callee
        if step.fault in SERVER_FAULTS and step.fault not in _faults_of(application, name):
            raise RequestError(f"invalid attempt '{step}': that fault cannot strike {name}")


def _listeners(calls: Sequence[Observed]) -> set[tuple[str, str]]:
    """Return the callers that wait for messages or poll for them, each with its server."""
    return {call.name[:2] for call in calls if call.is_poll or _is_pushed(call)}


def _is_pushed(call: Observed) -> bool:
    return call.name.signature.partition(" ")[0] in _PUSHES


def _watched_by_test(calls: Sequence[Observed]) -> set[str]:
    """Return the servers at which the test subscribes, or declares a transient queue.

    A restart would end that, and the test would blame the application for the missing messages.
    """
    servers = set()
    for call in calls:
        is_declaration = call.name.signature.startswith("queue.declare")
        is_transient = is_declaration and call.may_write and not call.writes
        if call.node == CLIENT and (is_transient or _is_pushed(call)):
            servers.add(call.name.callee)
    return servers


def _unparsed_preparations(early_calls: Sequence[Observed]) -> set[str]:
    """Return the servers at which the test may have subscribed, in a protocol that is not parsed."""
    return {
        call.name.callee
        for call in early_calls
        if call.node == CLIENT and call.protocol in UNPARSED
    }


def _steps_between_actions(
    servers: Mapping[str, Collection[str]], actions: int, prepared: Collection[str]
) -> Iterator[FaultStep]:
    """Restart each server before each action. Its data is lost only before the test stores any.

    Args:
        servers: the faults that can strike each server.
        prepared: the servers to which the test's preparations write.
    """
    for server, faults in servers.items():
        if SERVER_RESTART in faults:
            for action in range(1, actions + 1):
                yield FaultStep(SERVER_RESTART, ActionPoint.of(server, action))
        if DATA_LOSS in faults:
            yield FaultStep(DATA_LOSS, ActionPoint.of(server, 0 if server in prepared else 1))
