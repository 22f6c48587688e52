"""What is observed of nodes and links: records that the parts of a testbed return."""

from __future__ import annotations

import msgspec


class NodeState(msgspec.Struct, frozen=True, kw_only=True):
    """The state of a node, as far as the substrate knows it.

    Attributes:
        status: ``new``, ``running``, ``paused``, ``killed`` (by us) or ``exited`` (by itself).
        incarnation: how often it was started.
    """

    status: str
    incarnation: int = 0


class NodeCrash(msgspec.Struct, frozen=True, kw_only=True):
    """The end of a node that the nemesis did not cause.

    Attributes:
        time_ns: when it was noticed, since the test began.
        reason: exit code or signal, or the failed assertion.
        log: the last lines of its log.
        disk_error: the last error that a fault of its disk caused, if the disk records them.
    """

    node: str
    time_ns: int
    incarnation: int
    reason: str
    log: tuple[str, ...] = ()
    disk_error: str = ""


class LostData(msgspec.Struct, frozen=True, kw_only=True):
    """What a node's disk lost with the power, because it was not synced.

    Attributes:
        files: the paths of the files that lost data, below the data directory.
        size: the lost bytes of all files; 0 if only directory entries were lost, as of a new file.
        rest: whether any data remain; if not, and nothing was lost, the program does not write there.
    """

    files: tuple[str, ...] = ()
    size: int = 0
    rest: bool = True


class Observation(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One observation of a node from outside: /proc and its clocks, or the simulator's own record.

    Attributes:
        process: ``running``; ``stopped``, if all processes of the node are stopped; ``absent``, if it
            has none.
        started: identifies the incarnation (start time from /proc; in sim the incarnation).
        base_ns: the observer's monotonic clock at the reading of the clocks.
        monotonic_ns: the node's own monotonic clock, None if it did not answer.
        wall_ns: the node's own wall clock, None if it did not answer.
        base_wall_ns: the observer's wall clock at the reading.
        throttled_ns: how long this incarnation was throttled because its CPU quota was used up.
        used_ns: how much processor time this incarnation has had.
        ended: how an absent node ended, if something outside splitbrain tells: ``out of memory``.
        processes: how many processes the node has; 0 where they are not counted.
        lost: after a loss of power, what its disk lost; None where the disk cannot tell.
    """

    process: str
    started: str = ""
    base_ns: int = 0
    base_wall_ns: int = 0
    monotonic_ns: int | None = None
    wall_ns: int | None = None
    throttled_ns: int | None = None
    used_ns: int | None = None
    ended: str = ""
    processes: int = 0
    lost: LostData | None = None


class ExecResult(msgspec.Struct, frozen=True, kw_only=True):
    """How a command on a node ended.

    Attributes:
        code: its exit code; negative: ended by that signal.
        out: standard output.
        err: standard error.
    """

    code: int
    out: bytes = b""
    err: bytes = b""


class LinkCount(msgspec.Struct, frozen=True, kw_only=True):
    """What both ends of a directed link have counted since the testbed was opened.

    Attributes:
        sent: messages handed to the sender's transport.
        received: messages that the receiver's transport delivered.
        duplicates: received more than once.
        reordered: received after a message that was sent later.
        lateness_ns: sum over received messages of arrival minus sending.
        damaged: arrived, but rejected by the receiver because of their checksum; not in ``received``.
    """

    sent: int = 0
    received: int = 0
    duplicates: int = 0
    reordered: int = 0
    lateness_ns: int = 0
    damaged: int = 0
