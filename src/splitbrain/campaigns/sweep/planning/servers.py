"""Chooses the faults of servers that strike between actions, and the servers that they spare.

It does no I/O.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence

from splitbrain.campaigns.sweep.calls import (
    CLIENT,
    DATA_LOSS,
    SERVER_RESTART,
    ActionPoint,
    FaultStep,
    Observed,
)

_PUSHES = ("notification", "message", "invalidate", "deliver")


def listeners(calls: Sequence[Observed]) -> set[tuple[str, str]]:
    """Return the callers that wait for messages or poll for them, each with its server."""
    return {call.name[:2] for call in calls if call.is_poll or _is_pushed(call)}


def _is_pushed(call: Observed) -> bool:
    return call.name.signature.partition(" ")[0] in _PUSHES


def watched_by_test(calls: Sequence[Observed]) -> set[str]:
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


def steps_between_actions(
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
