"""Fail points: named steps at which a node can be halted as if it had been killed.

    points = FailPoints(env, STORE_POINTS)
    if points.armed:                    # keeps hot code fast while nothing is armed
        points.reach("before-apply")

The control socket accepts these verbs. Add the prefix ``pd-`` to address a PD member.

    failpoint-arm   {point, [after]}    halt the node the ``after``-th time that it reaches the
                                        point from now on (default 1); 0 disarms the point
    failpoint-list  {}                  {"armed": {point: hits left}, "come": {point: hits}}

A halted node runs no code past the fail point. A simulated node dies immediately. A real process
hangs, as if stopped by SIGSTOP, until it is killed. Data that the node has already written is kept.
Armed points are held in memory, so a restart disarms them.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from splitbrain.env import Env
from splitbrain.errors import NodeHalted, UnknownName

STORE_POINTS: Mapping[str, str] = {
    "before-propose": "the leader is about to append a raw write to its log",
    "after-propose": "the leader has appended a raw write to its in-memory log",
    "prewrite-decided": "a prewrite has passed all checks but is not in the log yet",
    "prewrite-applied": "a prewrite has been applied but not yet acknowledged",
    "commit-decided": "a commit has found its locks but is not in the log yet",
    "commit-applied": "a commit has been applied but not yet acknowledged",
    "before-append": "entries or a vote are about to be written to disk",
    "after-append": "entries or a vote have been written but not yet synced",
    "after-persist": "entries or a vote are durable, but no message has been sent yet",
    "before-apply": "entries have been committed but not yet applied",
    "after-apply": "committed entries have been applied and acknowledged",
    "before-answer": "a raw write has been applied but not yet acknowledged",
    "became-leader": "a peer has won an election but has not sent any message yet",
    "before-compact": "a log is about to be replaced by a snapshot",
    "after-compact": "a log has been replaced by a snapshot, which may not be durable yet",
    "before-snapshot-send": "a snapshot is about to be sent to a peer",
    "before-snapshot-apply": "a snapshot received from a peer is about to replace the local state",
    "after-snapshot-apply": "a snapshot received from a peer has replaced the local state",
    "before-split-apply": "a region is about to be split",
    "after-split-apply": "a region has been split, and the new regions exist in memory",
    "before-conf-apply": "a membership change is about to be applied",
    "after-conf-apply": "a membership change has been applied",
}
"""The fail points of a store, each with the state that the store is in at that point."""

PD_POINTS: Mapping[str, str] = {
    "pd-before-append": "entries or a vote are about to be written to disk",
    "pd-after-persist": "entries or a vote are durable, but no message has been sent yet",
    "pd-before-apply": "a committed command is about to be applied",
    "pd-after-apply": "a committed command has been applied and acknowledged",
    "pd-became-leader": "a member has become the leader but has not served any request yet",
    "pd-before-window": "the upper bound for timestamps is about to be appended to the log",
    "pd-window-saved": "a new upper bound for timestamps is durable, but has not been used yet",
    "pd-before-timestamp": "timestamps have been reserved but not yet returned to the client",
    "pd-before-step": "an operator's next step is about to be sent to a region's leader",
}
"""The fail points of a PD member, each with the state that the member is in at that point."""


class FailPoints:
    """The fail points of one store or one PD member.

    Attributes:
        armed: for each armed point, the number of hits left until the node halts. Usually empty.
    """

    def __init__(self, env: Env, points: Mapping[str, str]) -> None:
        self.armed: dict[str, int] = {}
        self._env = env
        self._points = points
        self._counts: dict[str, int] = {}

    def reach(self, point: str) -> None:
        """Record that the node has reached ``point``.

        Raises:
            NodeHalted: the point is armed, and the node must stop now.
        """
        remaining = self.armed.get(point)
        if remaining is None:
            return
        self._counts[point] = self._counts.get(point, 0) + 1
        if remaining > 1:
            self.armed[point] = remaining - 1
            return
        self._env.event("fail-point", point=point)
        self._env.log(f"halting at fail point {point}")
        raise NodeHalted(point)

    def control(self, verb: str, arguments: Mapping[str, Any]) -> Mapping[str, Any]:
        """Handle a control socket verb.

        Raises:
            ValueError: the point is unknown, or ``after`` is invalid.
        """
        if verb == "failpoint-arm":
            point, after = str(arguments.get("point", "")), int(arguments.get("after", 1))
            if point not in self._points:
                raise ValueError(str(UnknownName("fail point", point, self._points)))
            if after < 0:
                raise ValueError(
                    f"invalid value {after} for the argument 'after' of the failpoint-arm "
                    "command: must not be negative"
                )
            if after:
                self.armed[point] = after
            else:
                self.armed.pop(point, None)
        return {"armed": dict(self.armed), "come": dict(self._counts)}
