"""Draws the plays of ``composed-faults``. All times are in election timeouts.

Replication is safe because any two majorities share a node. A composition therefore moves the
cluster through majorities that share as few nodes as possible, restarts the shared nodes, and
makes each move before the cluster has finished the previous one.

The draws depend on the speed of the links. On slow links, a strike can fall between two messages of
an election or a log repair. On fast links, a new leader acknowledges writes while the old one still
responds, so those plays concentrate on outages that an old leader notices late.

A play has these parts:

    transition  A failover, a restart, a catch-up, a leader transfer or a membership change. Some
                followers may already be behind.
    conditions  Fast or slow links, slow disks, and late messages.
    strikes     One to five. Each takes the leader or some followers out of the majority, and lets
                the previous ones back. It may also compact the logs, restart the nodes that belong
                to both majorities, or interrupt a further transfer.
    their kind  An isolation, a one-way or partial cut, late replies, a crash, a restart in
                isolation, or a pause. The target of a transfer may be paused until the leader has
                abandoned that transfer.
    their time  During an election, when a new leader is reported, a few message delays later, while
                disks stall, or at the acknowledgment of a write.
    probes      Reads and writes through the majority, followed at once by reads through the other
                nodes. A deposed leader also receives writes.

At the end, the play reads through the nodes that it struck last. If the system supports
``transfer``, it makes each of them the leader first.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Final, Literal, TypeVar

import msgspec
from msgspec.structs import replace

from splitbrain.env.random import Stream

T = TypeVar("T", bound=str)

Transition = Literal["failover", "restart", "catch-up", "transfer", "membership"]
Outage = Literal[
    "isolate",
    "crash",
    "pause",
    "pause-isolated",
    "restart-isolated",
    "deafen",
    "mute",
    "late-replies",
    "bridge",
]
"""How nodes leave the majority.

``deafen`` cuts the links to them, and ``mute`` the links from them. ``late-replies`` first delays
the messages to them, and then mutes them. ``bridge`` leaves them connected to some nodes.
``restart-isolated`` leaves them with only what they recover from their own disks.
"""
Target = Literal["leader", "followers", "successor", "none"]
Side = Literal["one", "minority", "half", "larger half"]
"""How many nodes leave. During a membership change, even the larger half may not be a quorum."""
Anchor = Literal["start", "leader", "acknowledgment"]
"""The event from which a strike is timed: the previous step, a reported leader, or a write."""

FAULTS: Final = (
    *("partition", "one-way", "crash", "pause", "transfer", "membership"),
    *("compact", "delay", "stale-messages", "disk-slow"),
)
"""The faults that compositions use if the test supports them."""

_NEEDS: Final[Mapping[str, tuple[str, ...]]] = {
    "restart": ("crash",),
    "transfer": ("transfer",),
    "membership": ("membership",),
    "isolate": ("partition",),
    "crash": ("crash",),
    "pause": ("pause",),
    "pause-isolated": ("pause", "partition"),
    "restart-isolated": ("crash", "partition"),
    "deafen": ("partition", "one-way"),
    "mute": ("partition", "one-way"),
    "late-replies": ("partition", "one-way", "delay"),
    "bridge": ("partition",),
    "stalled": ("crash", "disk-slow"),
}
_TRANSITIONS: Final[Mapping[Transition, float]] = {
    "failover": 7,
    "restart": 3,
    "catch-up": 3,
    "transfer": 4,
    "membership": 1,
}
_LARGE_CLUSTER: Final = 4
_LARGE_MEMBERSHIP_WEIGHT: Final = 11
"""From this size on, the old and the new members can have majorities with no node in common."""
_SLOW_OUTAGES: Final[Mapping[Outage, float]] = {
    "isolate": 20,
    "crash": 3,
    "pause": 1,
    "restart-isolated": 2,
    "deafen": 1,
    "mute": 1,
    "bridge": 0.5,
}
_FAST_OUTAGES: Final[Mapping[Outage, float]] = {
    "isolate": 8,
    "crash": 2,
    "pause": 1,
    "pause-isolated": 4,
    "restart-isolated": 2,
    "deafen": 1,
    "mute": 1,
    "late-replies": 4,
    "bridge": 1,
}
_LAG_OUTAGES: Final[Mapping[Outage, float]] = {
    "isolate": 8,
    "crash": 2,
    "pause": 1,
    "deafen": 1,
}
_LAG_SHARES: Final[Mapping[Transition, float]] = {
    "failover": 0.55,
    "restart": 0.4,
    "catch-up": 1.0,
    "transfer": 0.5,
    "membership": 0.15,
}
_HOPS: Final = (0.0, 0.05)
_PLAIN_SHARE: Final = 0.3
"""The share of the plays on slow links that only depose one leader after another."""
_FAST_HOP: Final = 0.01
_LAST_SYNC: Final = 0.08
"""A sync that outlasts a round trip by this much is incomplete if a node acknowledged too early."""
_STALL: Final = 0.5
"""Disks that stall for this long fall behind what the next heartbeat announces."""
_HOP_COUNTS: Final = (0.5, 1.5, 2.5, 2.5, 3.5, 4.5, 4.5, 5.5, 6.5, 8.5)
_COMMIT_HOPS: Final = 2.5
"""By this time, the leader has committed an entry, but its followers have not learned that."""
_MEMBERSHIP_STEPS: Final = (0.0, 0.0, 0.0, 0.5, 0.5, 0.5, 1.0, 2.5)
"""A membership change has several steps, with pauses between them."""
_LEARNER_TIMES: Final = (0.1, 0.6, 0.6, 0.6, 0.6, 1.1, 1.7, 2.2)
"""Between those steps, some members have no vote."""


class Lag(msgspec.Struct, frozen=True):
    """Followers are out of the majority before the transition, and miss these writes."""

    outage: Outage
    writes: int
    compacts: bool


class Strike(msgspec.Struct, frozen=True, kw_only=True):
    """A fault inside a transition. It ends the previous outage, and so starts the next transition.

    Attributes:
        transfers: whether the leader begins a transfer at the anchor. Without a delay, the outage
            comes first, so that it certainly precedes the transfer's first message.
        delay: the time after the anchor.
        probe_writes: the writes after which the other nodes are read, before an acknowledgment
            starts the strike. With 0, they are not read.
        writes_before: the writes that are in flight during the delay.
        target: the nodes that leave the majority. With ``none``, only the nodes that have just
            returned restart, if there are any. ``successor`` is the target of a transfer.
        compacts: whether the nodes compact their logs just before the strike.
        restarts: whether the nodes that belong to both majorities crash and restart.
        sync: the delay of each sync on those nodes until then, or 0.
        writes_after: the writes that are sent to a leader that has left.
        lingers: whether followers stay out for long enough to hold an election of their own.
    """

    anchor: Anchor
    transfers: bool = False
    delay: float
    probe_writes: int
    writes_before: int
    target: Target
    side: Side
    outage: Outage
    compacts: bool
    restarts: bool
    sync: float
    writes_after: int
    lingers: bool


class Composition(msgspec.Struct, frozen=True, kw_only=True):
    """One play.

    Attributes:
        hop: the delay of every message, or 0.
        lateness: how late some messages, or copies of them, arrive, or 0.
        sync: the delay of every sync on some of the nodes, or 0.
        strikes: for a failover, a restart or a transfer, the first one starts the transition.
        last_writes: the writes that a deposed leader receives as it returns at the end.
        restarts_suspect: whether a node that was out restarts before its data is read.
    """

    transition: Transition
    hop: float
    lateness: float = 0.0
    sync: float = 0.0
    lag: Lag | None = None
    strikes: tuple[Strike, ...]
    last_writes: int = 0
    restarts_suspect: bool = False


def draw_composition(stream: Stream, faults: Collection[str], nodes: int) -> Composition:
    """Draw a play for a cluster of this size that supports these ``FAULTS``.

    >>> from splitbrain.env.random import Random
    >>> play = draw_composition(Random(1).stream("play"), {"pause"}, 3)
    >>> {strike.outage for strike in play.strikes}, play.hop
    ({'pause'}, 0.0)
    """
    return _Draws(stream, faults).composition(nodes)


class _Draws:
    def __init__(self, stream: Stream, faults: Collection[str]) -> None:
        self._stream = stream
        self._faults = faults
        self._hop = stream.choice(_HOPS) if "delay" in faults else 0.0
        self._is_changing_members = False

    def composition(self, nodes: int) -> Composition:
        stream = self._stream
        weights = dict(_TRANSITIONS)
        if self._hop and self._sometimes("partition", _PLAIN_SHARE):
            return self._plain_failovers()
        if nodes >= _LARGE_CLUSTER:
            weights["membership"] = _LARGE_MEMBERSHIP_WEIGHT
        transition = self._supported(weights)
        self._is_changing_members = transition == "membership"
        lag = None
        if stream.random() < _LAG_SHARES[transition]:
            outage = self._supported(_LAG_OUTAGES)
            writes = stream.choice((2, 6, 12) if transition == "catch-up" else (0, 0, 2, 6))
            if not (writes or self._hop) and self._sometimes("partition", 0.5):
                outage = "bridge"
            compacts = self._sometimes("compact", 0.6 if transition == "catch-up" else 0.25)
            lag = Lag(outage, writes, compacts)
        further = stream.choice((0, 0, 1, 2) if transition == "membership" else (1, 2, 2, 3, 4))
        strikes = [self._first_strike(transition, lag)]
        if transition == "transfer" and not strikes[0].delay:
            lag = None  # the leader would never learn that its successor has caught up
        for _ in range(further):
            strikes.append(self._later_strike(strikes[-1]))
        has_late_messages = self._sometimes("stale-messages", 0.25)
        return Composition(
            transition=transition,
            hop=self._hop,
            lateness=stream.choice((0.3, 1.0, 3.0)) if has_late_messages else 0.0,
            sync=stream.choice((0.1, 0.2)) if self._sometimes("disk-slow", 0.15) else 0.0,
            lag=lag,
            strikes=tuple(strikes),
            last_writes=stream.choice((0, 2)),
            restarts_suspect=self._sometimes("crash", 0.3),
        )

    def _plain_failovers(self) -> Composition:
        """Draw a long history of conflicting logs, which any other fault would probably cut short."""
        strikes = [self._strike("start", 0.0)]
        for _ in range(self._stream.choice((2, 3, 4))):
            strikes.append(self._later_strike(strikes[-1], is_plain=True))
        plain = {
            "target": "leader",
            "side": "minority",
            "outage": "isolate",
            "compacts": False,
            "writes_after": 4,
        }
        return Composition(
            transition="failover",
            hop=self._hop,
            strikes=tuple(replace(strike, **plain) for strike in strikes),
        )

    def _first_strike(self, transition: Transition, lag: Lag | None) -> Strike:
        stream = self._stream
        if transition == "transfer":
            return self._strike_in_transfer("start")
        if transition == "membership":
            return self._strike_in_membership_change()
        may_stall = transition != "failover" and "crash" in self._faults
        if may_stall and self._sometimes("disk-slow", 0.5 if transition == "catch-up" else 0.3):
            return self._strike_at_stalled_disks("start")
        if transition == "catch-up":  # it begins with the next heartbeat
            return self._strike("start", round(stream.uniform(0.0, 0.4), 2) + self._hops())
        if lag and not lag.writes and not self._hop and stream.random() < 0.6:
            strike = self._strike("start", 0.0)  # the followers that were out can be elected
            strike = replace(strike, restarts=self._sometimes("crash", 0.6), target="leader")
        elif stream.random() < 0.2:
            strike = self._strike("start", self._hops())
        else:
            strike = replace(self._strike("acknowledgment", 0.0), probe_writes=0)
        if transition == "failover":
            return replace(strike, target="leader")
        target: Target = stream.weighted({"leader": 3, "followers": 3, "none": 1})
        return replace(strike, target=target, restarts=True)

    def _strike_in_membership_change(self) -> Strike:
        """Divide the nodes so that each side is a quorum by some count of the members.

        On slow links, the leader keeps the remaining members, and the others may miss the commit of
        a step. On fast links, it keeps the departing members, which must no longer count.
        """
        stream = self._stream
        side: Side
        if self._hop:
            side = "half"
            offset = _COMMIT_HOPS * self._hop if stream.random() < 0.7 else self._hops()
            delay = stream.choice(_MEMBERSHIP_STEPS) + offset
        else:
            side = "larger half"
            delay = stream.choice(_LEARNER_TIMES)
        strike = self._strike("start", delay)
        return replace(
            strike,
            target="leader",
            side=side,
            outage=self._supported(_SLOW_OUTAGES),
            compacts=strike.compacts and not self._hop,
            writes_after=3,
        )

    def _strike_in_transfer(self, anchor: Anchor) -> Strike:
        strike = replace(self._strike(anchor, self._hops()), transfers=True, compacts=False)
        at_once = replace(strike, delay=0.0, side="one", restarts=False)
        if self._sometimes("pause", 0.2 if self._hop else 0.45):
            # The successor handles the request after the leader has abandoned the transfer.
            return replace(at_once, target="successor", outage="pause")
        if self._sometimes("one-way", 0.2 if self._hop else 0.7):
            # A leader that can still send completes its transfer, but does not learn the outcome.
            return replace(at_once, target="leader", outage="deafen")
        return strike

    def _later_strike(self, previous: Strike, *, is_plain: bool = False) -> Strike:
        # A leader that was cut off at once leaves its successor a log to repair.
        has_repair = previous.anchor == "leader" and not previous.delay
        is_divided = self._is_changing_members and previous.target == "leader"
        if is_divided and self._stream.random() < 0.7:
            return replace(self._strike("acknowledgment", 0.0), probe_writes=2)  # both may lead
        if previous.target == "successor":
            return self._strike_after_failed_transfer()
        if not self._hop:
            weights = {"acknowledged": 16.0, "stalled": 2}
        elif has_repair:
            weights = {"elected": 1, "repairing": 12, "acknowledged": 5}
        else:
            weights = {"elected": 10, "repairing": 4, "acknowledged": 4, "stalled": 1}
        if is_plain:
            weights = {"repairing": 5, "elected": 1} if has_repair else {"elected": 1}
        else:
            weights |= {"electing": 1, "transfer": 2}
        phase = self._supported(weights)
        if phase == "transfer":
            return self._strike_in_transfer("leader")
        if phase == "electing":
            return self._strike("start", round(self._stream.uniform(1.0, 2.0), 2))
        if phase == "stalled":
            return self._strike_at_stalled_disks("leader")
        if phase == "acknowledged":
            return self._strike("acknowledgment", 0.0)
        return self._strike("leader", self._hops() if phase == "repairing" else 0.0)

    def _strike_after_failed_transfer(self) -> Strike:
        """Let the successor return with either a complete log or an outdated one."""
        if self._hop or self._stream.random() < 0.4:
            return replace(self._strike("acknowledgment", 0.0), probe_writes=2)
        strike = self._strike("start", 0.0)
        outage = self._supported(_SLOW_OUTAGES)
        return replace(strike, target="leader", outage=outage, restarts=False)

    def _strike_at_stalled_disks(self, anchor: Anchor) -> Strike:
        strike = self._strike(anchor, _STALL + self._hops())
        target: Target = self._stream.weighted({"leader": 1, "followers": 2, "none": 3})
        sync = round(strike.delay * self._stream.choice((0.6, 1.5, 1.5)), 3)
        return replace(strike, target=target, restarts=True, sync=sync, writes_before=2)

    def _strike(self, anchor: Anchor, delay: float) -> Strike:
        stream = self._stream
        follower_weight = 5 if anchor == "acknowledgment" else 1.5
        target: Target = stream.weighted(
            {"leader": 16, "followers": follower_weight, "none": 0.5}
        )
        share = {"leader": 0.35, "followers": 0.9, "none": 1.0}[target]
        restarts = self._sometimes("crash", share)
        slows_disks = anchor == "acknowledgment" and self._sometimes("disk-slow", 0.8)
        return Strike(
            anchor=anchor,
            delay=delay,
            probe_writes=stream.choice((0, 1, 3) if self._hop else (2, 3)),
            writes_before=stream.choice((0, 0, 2)),
            target="leader" if target == "none" and not restarts else target,
            side=stream.weighted({"one": 1, "minority": 6, "half": 2}),
            outage=self._supported(_SLOW_OUTAGES if self._hop else _FAST_OUTAGES),
            compacts=self._sometimes("compact", 0.35 if restarts else 0.1),
            restarts=restarts,
            sync=2 * self._hop + _LAST_SYNC if slows_disks else 0.0,
            # Pending writes occupy the clients that will probe a deposed leader.
            writes_after=stream.choice((0, 2, 4, 5) if self._hop else (0, 0, 0, 2, 4)),
            lingers=stream.random() < 0.4,
        )

    def _hops(self) -> float:
        return self._stream.choice(_HOP_COUNTS) * (self._hop or _FAST_HOP)

    def _sometimes(self, fault: str, share: float) -> bool:
        return self._stream.random() < share and fault in self._faults

    def _supported(self, weights: Mapping[T, float]) -> T:
        possible = {
            name: weight
            for name, weight in weights.items()
            if all(fault in self._faults for fault in _NEEDS.get(name, ()))
        }
        return self._stream.weighted(possible)
