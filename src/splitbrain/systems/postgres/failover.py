"""Which server is the primary, and which one replaces it: the decisions, without any I/O.

**Who decides.**  One component, beside the clients.  Links between nodes may be cut, but it reaches
every node that runs.  ``decide`` derives its orders from the state of the servers (``ServerStatus``).

**When.**  Of ``n`` servers, a commit is acknowledged once ``n // 2`` standbys have it: with the primary
more than half do.  The primary is lost if for ``patience_s`` it has not answered, or so few standbys
have streamed from it that it can acknowledge nothing.

**How the old primary is fenced.**  Standbys are ordered to follow nobody, until ``n - n // 2`` of them
do.  The others are too few for it to acknowledge another commit, whatever its own state.

**Who is promoted.**  Of these standbys, the one with the longest log.  Each of their logs is a
prefix of the old primary's, so the longest contains all the others; and every acknowledged commit is on
one of them, since ``n // 2 + 1`` servers have it.

**How a lost server comes back.**  These standbys follow the new primary.  All others
may have commits that it lacks, so their data are replaced by a copy as soon as they can connect to
it.

Asynchronous replication follows the same rule without its guarantees: a commit waits for no
standby, and a primary is lost only if it does not answer.
"""

from __future__ import annotations

from collections.abc import Mapping

import msgspec

_RETRY_MS = 100
_START_S = 60.0
"""How long the first primary may take to start, also on a slow disk."""
_FIRST_DEADLINE_FACTOR = 3.0
"""A new primary gets this many times ``patience_s``, because its standbys have yet to connect."""


class Group(msgspec.Struct, frozen=True, kw_only=True):
    """The configuration of the servers.

    >>> group = Group(nodes=("n1", "n2", "n3", "n4", "n5"))
    >>> group.standbys_needed, group.read_quorum
    (2, 3)
    """

    nodes: tuple[str, ...]
    synchronous: bool = True
    patience_s: float = 1.0

    @property
    def standbys_needed(self) -> int:
        """The number of standbys that must have a commit before it is acknowledged."""
        return len(self.nodes) // 2

    @property
    def read_quorum(self) -> int:
        """The number of servers of which at least one has each acknowledged commit."""
        return len(self.nodes) - self.standbys_needed


class ServerStatus(msgspec.Struct, frozen=True, kw_only=True):
    """The state of a server, as it reported it after its latest order.

    Attributes:
        copy: the number of its copy of the data.
        standby: it accepts no writes.
        follows: the node from which it is ordered to stream, if any.
        receives: it is streaming from that node.
        oldest: the first segment of the log that it still keeps.
        reached: the segment at the end of its log.
        end: of a standby that follows no node: the end of its log; None until that is certain.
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


class Lead(msgspec.Struct, frozen=True, kw_only=True):
    """The primary, and the copies of the data that belong to its history.

    Attributes:
        copies: by node, the number of its copy; copies with an older number must not be used.
        newest: the highest number so far.
        until_s: the primary is waited for until then.
        asking_s: since when standbys are asked for the end of their logs, to choose the next primary.
    """

    leader: str
    copies: Mapping[str, int]
    newest: int
    until_s: float
    asking_s: float | None = None


class Follow(msgspec.Struct, frozen=True):
    """Stream from that node; empty: from none."""

    leader: str


class Promote(msgspec.Struct, frozen=True):
    """Become the primary."""


class Copy(msgspec.Struct, frozen=True):
    """Replace the data by a copy of that node's, and follow it; empty: create an empty database."""

    number: int
    leader: str


Step = Follow | Promote | Copy


def settings_of(group: Group, name: str) -> tuple[str, ...]:
    """The settings of the server on node ``name``; each may become the primary."""
    patience_ms = round(group.patience_s * 1000)
    settings = (
        f"cluster_name={name}",  # by which its primary knows it, too
        f"wal_retrieve_retry_interval={_RETRY_MS}",
        f"wal_sender_timeout={patience_ms}",
        f"wal_receiver_timeout={patience_ms}",
        "wal_receiver_status_interval=1",
        "wal_keep_size=1GB",  # for a standby that was away
        f"max_wal_senders={4 * len(group.nodes)}",  # those of a paused server's standbys remain a while
    )
    if not group.synchronous:
        return settings
    names = ", ".join(f'"{name}"' for name in group.nodes)
    return (
        *settings,
        f"synchronous_standby_names=ANY {group.standbys_needed} ({names})",
    )


def begin(group: Group, now_s: float) -> tuple[Lead, Mapping[str, Step]]:
    """The first node leads, and the others copy it."""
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


def decide(
    group: Group, lead: Lead, statuses: Mapping[str, ServerStatus], now_s: float
) -> tuple[Lead, Mapping[str, Step]]:
    """The current primary, and the next orders.

    ``statuses`` leaves out servers that do not answer, or have yet to carry out an order.
    """
    valid_statuses = {
        name: status for name, status in statuses.items() if status.copy == lead.copies[name]
    }
    standbys = {name: status for name, status in valid_statuses.items() if status.standby}
    leader = valid_statuses.get(lead.leader)
    if leader is not None and leader.standby:  # it was started again, or is not promoted yet
        leader = None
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


def _extend_deadline(
    group: Group,
    lead: Lead,
    leader: ServerStatus,
    standbys: Mapping[str, ServerStatus],
    now_s: float,
) -> Lead:
    """Extend the deadline of a primary that answers, unless its standbys do not stream from it."""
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
    """Let standbys follow the primary, or copy it if it no longer has the log that they need."""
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
