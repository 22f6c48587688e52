"""The failover logic for PostgreSQL and MySQL, as pure functions without I/O.

**Controller.** A single controller runs next to the clients. Links between nodes may be cut, but
the controller can reach every running node. ``decide`` derives its orders from the state of the
servers (``ServerStatus``).

**Failure detection.** With ``n`` servers, a commit is acknowledged once ``n // 2`` standbys have
it, which together with the primary is a majority. The primary is considered lost if, for
``patience_s``, it has not responded or has had too few streaming standbys to acknowledge a commit.

**Fencing.** Standbys are ordered to stop streaming until ``n - n // 2`` of them have done so. The
remaining ones are too few for the old primary to acknowledge another commit, whatever its state.

**Promotion.** The fenced standby with the longest log is promoted. Each of their logs is a prefix
of the old primary's, so the longest contains all the others. Every acknowledged commit is on at
least one of them, because ``n // 2 + 1`` servers have it.

**Rejoining.** The fenced standbys follow the new primary. Any other server may have commits that
the new primary does not, so its data is replaced with a fresh copy as soon as it can connect.

Asynchronous replication uses the same procedure without its guarantees. A commit waits for no
standby, and a primary is considered lost only if it does not respond.

**Planned switchover.** The primary shuts down cleanly, which sends its remaining log to the
standbys, and restarts as a standby. Only then are the others fenced and one server promoted, so
there are never two primaries. The old primary's log takes part in the comparison, so no commit is
lost even with asynchronous replication: if every standby is behind, the old primary is promoted
again. If the old primary does not return in time, the usual failover follows.
"""

from __future__ import annotations

from collections.abc import Mapping

import msgspec

_START_S = 60.0
"""How long the first primary may take to start, even on a slow disk."""
_FIRST_DEADLINE_FACTOR = 3.0
"""A new primary's deadline as a multiple of ``patience_s``, because its standbys must connect first."""


class Group(msgspec.Struct, frozen=True, kw_only=True):
    """The configuration of the servers.

    >>> group = Group(nodes=("n1", "n2", "n3", "n4", "n5"))
    >>> group.standbys_needed, group.read_quorum
    (2, 3)

    Attributes:
        fails_over: whether a lost primary is replaced. Otherwise it resumes its role when it returns.
    """

    nodes: tuple[str, ...]
    synchronous: bool = True
    patience_s: float = 1.0
    fails_over: bool = True

    @property
    def standbys_needed(self) -> int:
        """The number of standbys that must have a commit before it is acknowledged."""
        return len(self.nodes) // 2

    @property
    def read_quorum(self) -> int:
        """The number of servers that is guaranteed to include one with each acknowledged commit."""
        return len(self.nodes) - self.standbys_needed


class ServerStatus(msgspec.Struct, frozen=True, kw_only=True):
    """The state that a server reported after executing its latest order.

    Attributes:
        copy: the number of its copy of the data.
        standby: it does not accept writes.
        follows: the node from which it was ordered to stream, if any.
        receives: it is currently streaming from that node.
        oldest: the oldest log segment that it still has.
        reached: the segment at the end of its log.
        end: the end of its log, if it is a standby that follows no node. None until the position is
            final.
        standbys: the number of standbys that stream from it.
    """

    copy: int
    standby: bool
    follows: str = ""
    receives: bool = False
    oldest: int = 0
    reached: int = 0
    end: int | None = None
    standbys: int = 0


class Switchover(msgspec.Struct, frozen=True):
    """A planned switchover to the node ``to``, which is abandoned at ``until_s``."""

    to: str
    until_s: float


class Lead(msgspec.Struct, frozen=True, kw_only=True):
    """The current primary, and the copies of the data that share its history.

    Attributes:
        copies: the current copy number of each node. Copies with an older number must not be used.
        newest: the highest copy number so far.
        until_s: the deadline after which the primary is considered lost.
        asking_s: when the controller began to collect the standbys' log positions for a failover.
        switchover: the planned switchover that is in progress.
    """

    leader: str
    copies: Mapping[str, int]
    newest: int
    until_s: float
    asking_s: float | None = None
    switchover: Switchover | None = None


class Follow(msgspec.Struct, frozen=True):
    """An order to stream from ``leader``, or to stop streaming if it is empty."""

    leader: str


class Promote(msgspec.Struct, frozen=True):
    """An order to become the primary."""


class Copy(msgspec.Struct, frozen=True):
    """An order to copy the data of ``leader`` and follow it, or to create a database if it is empty."""

    number: int
    leader: str


class Demote(msgspec.Struct, frozen=True):
    """An order to shut down cleanly and restart as a standby."""


Step = Follow | Promote | Copy | Demote


def begin(group: Group, now_s: float) -> tuple[Lead, Mapping[str, Step]]:
    """Return the initial state and orders: the first node is the primary, and the others copy it."""
    first, *others = group.nodes
    steps: dict[str, Step] = {first: Copy(0, "")}
    steps.update((name, Copy(1, first)) for name in others)
    lead = Lead(
        leader=first,
        copies={name: int(name != first) for name in group.nodes},
        newest=1,
        until_s=now_s + _START_S,
    )
    return lead, steps


def begin_switchover(
    group: Group, lead: Lead, statuses: Mapping[str, ServerStatus], to: str, now_s: float
) -> tuple[Lead, Mapping[str, Step]] | None:
    """Return the state and orders that begin a switchover, or None unless both servers are healthy."""
    primary, standby = statuses.get(lead.leader), statuses.get(to)
    if lead.switchover is not None or lead.asking_s is not None or now_s >= lead.until_s:
        return None
    if primary is None or primary.standby or standby is None or standby.copy != lead.copies[to]:
        return None
    if standby.follows != lead.leader or not standby.receives:
        return None
    # With asynchronous replication, only the old primary is certain to have every commit.
    wait_s = _FIRST_DEADLINE_FACTOR * group.patience_s if group.synchronous else _START_S
    lead = msgspec.structs.replace(lead, switchover=Switchover(to, now_s + wait_s))
    return lead, {lead.leader: Demote()}


def decide(
    group: Group, lead: Lead, statuses: Mapping[str, ServerStatus], now_s: float
) -> tuple[Lead, Mapping[str, Step]]:
    """Return the current primary and the next orders.

    ``statuses`` omits servers that do not respond, or that have not yet executed their last order.
    """
    valid_statuses = {
        name: status for name, status in statuses.items() if status.copy == lead.copies[name]
    }
    standbys = {name: status for name, status in valid_statuses.items() if status.standby}
    if lead.switchover is not None:
        if now_s < lead.switchover.until_s:
            return _switch_over(group, lead, lead.switchover.to, standbys, now_s)
        lead = msgspec.structs.replace(lead, switchover=None, asking_s=None)
    leader = valid_statuses.get(lead.leader)
    if leader is not None and leader.standby:  # it restarted, or is not promoted yet
        leader = None
    if not group.fails_over:
        if lead.leader in standbys:
            return lead, {lead.leader: Promote()}
        return _follow_leader(lead, leader, standbys)
    if leader is not None:
        lead = _extend_deadline(group, lead, leader, standbys, now_s)
    if now_s < lead.until_s or len(standbys) < group.read_quorum:
        return _follow_leader(lead, leader, standbys)
    ends = {name: status.end for name, status in standbys.items() if status.end is not None}
    asking_s = now_s if lead.asking_s is None else lead.asking_s
    lead = msgspec.structs.replace(lead, asking_s=asking_s)
    timed_out = now_s > asking_s + _FIRST_DEADLINE_FACTOR * group.patience_s
    if len(ends) < (group.read_quorum if timed_out else len(standbys)):
        return lead, {name: Follow("") for name, status in standbys.items() if status.follows}
    return _promote(group, lead, ends, now_s)


def _switch_over(
    group: Group, lead: Lead, to: str, standbys: Mapping[str, ServerStatus], now_s: float
) -> tuple[Lead, Mapping[str, Step]]:
    """Wait until the primary is a standby, fence all servers, and promote one with the whole log."""
    if lead.leader not in standbys:
        return lead, {}
    asking_s = now_s if lead.asking_s is None else lead.asking_s
    lead = msgspec.structs.replace(lead, asking_s=asking_s)
    ends = {name: status.end for name, status in standbys.items() if status.end is not None}
    needed = group.read_quorum if now_s > asking_s + group.patience_s else len(group.nodes)
    if lead.leader not in ends or len(ends) < needed:
        return lead, {name: Follow("") for name, status in standbys.items() if status.follows}
    # Among logs of the same length, the first is chosen.
    by_preference = sorted(ends, key=lambda name: (name != to, name == lead.leader))
    return _promote(group, lead, {name: ends[name] for name in by_preference}, now_s)


def _extend_deadline(
    group: Group,
    lead: Lead,
    leader: ServerStatus,
    standbys: Mapping[str, ServerStatus],
    now_s: float,
) -> Lead:
    """Extend the deadline of a responsive primary, unless too few standbys stream from it."""
    if not group.synchronous or leader.standbys >= group.standbys_needed:
        until_s = now_s + group.patience_s
    elif len(standbys) < group.read_quorum:
        until_s = now_s + _FIRST_DEADLINE_FACTOR * group.patience_s
    else:
        return lead
    return msgspec.structs.replace(lead, until_s=until_s)


def _follow_leader(
    lead: Lead, leader: ServerStatus | None, standbys: Mapping[str, ServerStatus]
) -> tuple[Lead, Mapping[str, Step]]:
    """Order standbys to follow the primary, or to copy it if it has dropped the log they need."""
    newest = lead.newest + 1
    steps: dict[str, Step] = {}
    for name, status in standbys.items():
        if name == lead.leader:
            continue
        if status.follows != lead.leader:
            steps[name] = Follow(lead.leader)
        elif leader is not None and not status.receives and status.reached < leader.oldest:
            steps[name] = Copy(newest, lead.leader)
    copies = {name: newest for name, step in steps.items() if isinstance(step, Copy)}
    lead = msgspec.structs.replace(
        lead,
        copies={**lead.copies, **copies},
        newest=newest if copies else lead.newest,
        asking_s=None,
    )
    return lead, steps


def _promote(
    group: Group, lead: Lead, ends: Mapping[str, int], now_s: float
) -> tuple[Lead, Mapping[str, Step]]:
    successor = max(ends, key=lambda name: ends[name])
    newest = lead.newest + 1
    others = [name for name in group.nodes if name not in ends]
    steps: dict[str, Step] = {name: Copy(newest, successor) for name in others}
    steps[successor] = Promote()
    lead = Lead(
        leader=successor,
        copies={**lead.copies, **dict.fromkeys(others, newest)},
        newest=newest,
        until_s=now_s + _FIRST_DEADLINE_FACTOR * group.patience_s,
    )
    return lead, steps
