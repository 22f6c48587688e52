"""The table that decides what a sweep does with a call. It does no I/O, and has no state.

Each section covers one stage of a sweep, and its first matching rule applies. Other modules collect
the facts and act on the result. A new case is a rule here, and its reason a row in ``treatments``.

A call that may write gets faults, unless it is byte for byte an idle call that has already got them.
Resembling other calls can only reduce the number of its faults, because resemblance is a guess: the
last write of a loop, or the poll that removes a job, looks like the others. Calls that only read can
be skipped if they repeat or vary, which keeps loops and polls from multiplying the attempts.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Sequence
from typing import Final

import msgspec

from splitbrain.nemesis.triggers.call_actions import ERROR_FAULTS
from splitbrain.nemesis.triggers.call_points import AFTER, BEFORE, CallPoint
from splitbrain.substrates.proxy.files import (
    BUSY,
    CONTENDED,
    LOG_FILE,
    MAPPED_FILE,
    OUTSIDE_DATABASE,
    OUTSIDE_FILE,
    SQLITE_STEP,
)
from splitbrain.substrates.proxy.protocols.base import LOST_ACK
from splitbrain.sweeps.calls import (
    CLIENT,
    DISK_FAULTS,
    GRACEFUL_STOP,
    LONG_OUTAGE,
    OUTAGE,
    OVERTAKE,
    PROCESS_FAULTS,
    REDELIVERY,
    REPLICA_LAG,
    RESTARTS,
    SERVER_RESTART,
    SQLITE_BUSY,
    UNPARSED,
    WEBHOOK_REDELIVERY,
    Observed,
)
from splitbrain.sweeps.planning.depths import EARLY_OCCURRENCES
from splitbrain.sweeps.planning.ledger import CallEntry
from splitbrain.sweeps.planning.treatments import CallOrigin, Treatment

_AT_FILES: Final = ("kill", GRACEFUL_STOP, SQLITE_BUSY, *DISK_FAULTS)
_WITHOUT_SPACE: Final = ("sync", "delete", "truncate")
_NOTICES: Final = {
    LOG_FILE: Treatment.LOG,
    OUTSIDE_FILE: Treatment.OUTSIDE_DATA,
    OUTSIDE_DATABASE: Treatment.OUTSIDE_DATABASE,
    MAPPED_FILE: Treatment.MAPPED,
}


# --- any call -----------------------------------------------------------------------------------


def out_of_scope(
    call: Observed, *, is_protected: bool, sweeps_startup: bool, has_applicable_fault: bool
) -> Treatment | None:
    """Return why the settings or the test leave a call without faults. It precedes other rules."""
    if call.is_excluded:
        return Treatment.EXCLUDED
    if call.is_notice:
        return _NOTICES[call.protocol]
    if call.is_observer:
        return Treatment.OBSERVER
    if is_protected:
        return Treatment.PROTECTED
    if call.before is None and call.after is None:
        return Treatment.IDLE if call.is_idle else Treatment.PRELUDE
    if call.is_startup and not sweeps_startup:
        return Treatment.NO_STARTUP
    if call.is_file and call.is_startup and call.is_idle:
        return Treatment.IDLE
    if not has_applicable_fault:
        return Treatment.UNCHANGED if leaves_files_unchanged(call) else Treatment.NO_FAULT
    return None


def leaves_files_unchanged(call: Observed) -> bool:
    return call.is_file and (not call.writes or call.outcome == "error")


def is_acknowledgment(call: Observed, storing: Collection[str]) -> bool:
    """Whether the reply may promise data that a program keeps in files.

    A program without files, such as a mock, is not expected to remember anything after a crash.
    """
    return not call.is_file and call.is_possible_write and call.name.callee in storing


def disk_fault_sides(
    fault: str,
    call: Observed,
    storing: Collection[str],
    *,
    is_near_one_way_write: bool,
    equals_next_kill: bool,
) -> list[str]:
    """Return on which sides of a call a fault of the disks strikes.

    A missing sync does harm only once the data has been acknowledged. A program does that with a
    reply, or with a write of its own, as when it removes a job from a queue.
    """
    if call.is_file:
        if call.node == CLIENT:
            return []
        if call.outcome == "error" or (fault == "disk-full" and call.change in _WITHOUT_SPACE):
            return []
        if fault != "power" and call.change in (
            "chmod",
            "setxattr",
        ):  # the disk cannot fail them
            return []
        has_own_end = not (equals_next_kill or call.protocol == SQLITE_STEP)
        return [BEFORE, AFTER] if fault == "power" and has_own_end else [BEFORE]
    if fault != "power":
        return []
    is_storing = call.name.caller in storing
    sides = [BEFORE] if is_storing and is_near_one_way_write else []
    if is_acknowledgment(call, storing) or (is_storing and call.is_possible_write):
        sides.append(AFTER)
    return sides


def kill_sides(call: Observed, *, is_caller_one_way: bool, equals_next_kill: bool) -> list[str]:
    """Return on which sides of a call its caller is killed.

    A kill before a write loses the work that is only in memory. Before a read, it is needed only
    if the caller sends messages without a reply, after which it cannot be killed.
    """
    if leaves_files_unchanged(call):
        return []
    if call.is_file:
        return [BEFORE] if equals_next_kill or call.protocol == SQLITE_STEP else [BEFORE, AFTER]
    if call.is_startup:
        return [AFTER]
    if call.is_possible_write or (is_caller_one_way and not call.is_idle):
        return [AFTER, BEFORE]
    return [AFTER]


def graceful_stop_sides(call: Observed) -> list[str]:
    """The test's own commands are not deployed."""
    if (
        call.name.caller == CLIENT
        or call.protocol == SQLITE_STEP
        or leaves_files_unchanged(call)
    ):
        return []
    return shutdown_sides(call)


def shutdown_sides(call: Observed) -> list[str]:
    """A program or a server is shut down once at each kind of call.

    Only its reply distinguishes the poll that delivers a job, so a poll is struck at that.
    """
    is_poll = call.is_poll or call.before is None
    point = call.after if is_poll and call.after else call.before
    return [point.side] if point and point.occurrence == 1 else []


class FaultTargets(msgspec.Struct, kw_only=True):
    """What the application and the test offer to the faults.

    Attributes:
        unkillable: the callers that cannot be killed or paused.
        servers: the ways in which each server may restart.
        primaries: the nodes whose replicas can lag.
        followed: the result of ``followed_messages``.
        repeats_last_request: whether the test's last request also counts as a webhook. A sweep
            without a check leaves that to its double submission.
        named: the faults that the user has named, which strike even if they need an outsider.
        replicated: the services that have several nodes.
        shared_databases: the result of ``shared_databases``.
        retried: the calls that their caller repeats by itself, if their connection fails.
        interruptible: the result of ``writes_beside_workers``.
    """

    unkillable: Collection[str]
    servers: dict[str, Collection[str]] = {}
    primaries: Collection[str] = ()
    followed: Collection[CallPoint] = ()
    repeats_last_request: bool = True
    named: Collection[str] = ()
    replicated: Collection[str] = ()
    shared_databases: Collection[str] = ()
    retried: set[CallPoint] = set()
    interruptible: Collection[CallPoint] = ()


def can_strike(fault: str, call: Observed, targets: FaultTargets) -> bool:
    is_followed = call.before in targets.followed
    is_killable = call.name.caller not in targets.unkillable
    if call.is_file and fault not in _AT_FILES:
        return False
    if fault in ERROR_FAULTS:
        return can_fail_with(call, ERROR_FAULTS[fault].name)
    if fault in RESTARTS:  # data is lost only between actions
        return fault == SERVER_RESTART and fault in targets.servers.get(call.name.callee, ())
    if fault == REPLICA_LAG:
        return call.target in targets.primaries and call.is_possible_write and not call.is_idle
    if fault == SQLITE_BUSY:  # nothing at its lock would identify an idle transaction
        return BUSY in call.errors and not call.is_idle
    if fault == REDELIVERY:  # for the last message, a kill has the same effect
        return LOST_ACK in call.errors and is_followed and is_killable and call.node != CLIENT
    is_work = call.before is not None and call.before.occurrence == 1 and not call.is_poll
    if fault == OUTAGE:  # without a retry, it would equal a dropped request
        return is_work and (call.before in targets.retried or fault in targets.named)
    if fault == LONG_OUTAGE:
        return is_work and call.is_background and call.is_possible_write
    if fault == OVERTAKE:
        return is_work and (call.is_background or call.before in targets.interruptible)
    if fault == WEBHOOK_REDELIVERY:
        is_webhook = call.node == CLIENT and call.is_repeatable and call.has_effect
        return is_webhook and (is_followed or targets.repeats_last_request)
    return is_killable or fault not in PROCESS_FAULTS


def needs_outsider(fault: str, call: Observed, targets: FaultTargets) -> bool:
    """Whether only a process that is not part of the test could cause a fault in production.

    A single consumer can lose only its latest acknowledgments, so its messages keep their order.
    A single connection never finds its SQLite database locked. A command can run twice at once.
    """
    if fault == OVERTAKE:
        return call.is_background and call.name.caller not in targets.replicated
    if fault in targets.named:
        return False
    if fault == REDELIVERY:
        return call.name.caller not in targets.replicated
    if fault == SQLITE_BUSY:
        is_shared = CONTENDED in call.errors or _file_name(call) in targets.shared_databases
        return not (is_shared or call.node == CLIENT)
    return False


def writes_beside_workers(calls: Sequence[Observed]) -> set[CallPoint]:
    """Return the writes of requests that follow another, whose effect a worker may already see."""
    if not any(call.is_background and not call.is_idle for call in calls):
        return set()
    programs = {call.node for call in calls}
    points, writers = set(), set()
    for call in calls:
        is_own_request = call.node == CLIENT and call.target in programs
        if call.is_background or is_own_request or call.is_idle:
            continue
        if call.before and call.is_possible_write and call.node in writers:
            points.add(call.before)
        if call.has_effect:
            writers.add(call.node)
    return points


def warm_restarts(calls: Sequence[Observed]) -> set[CallPoint]:
    """Return one write of each link, at which a restart meets what the program has cached.

    An action can be repeated only if it has stored nothing, so a request is struck at its first write.
    A worker repeats its job by itself, and has cached the most at its last write.
    """
    points: dict[tuple[str, str, bool], CallPoint] = {}
    for call in calls:
        if call.node == CLIENT or call.is_poll or not (call.has_effect and call.before):
            continue
        link = call.name.caller, call.name.callee, call.is_background
        if call.before.occurrence == 1 and (call.is_background or link not in points):
            points[link] = call.before
    return set(points.values())


def shared_databases(calls: Sequence[Observed]) -> set[str]:
    """Return the names of the SQLite databases that several services write."""
    writers = {(_file_name(call), call.name.caller) for call in calls if BUSY in call.errors}
    counts = Counter(name for name, _ in writers)
    return {name for name, count in counts.items() if count > 1}


def _file_name(call: Observed) -> str:
    return call.name.signature.partition(" ")[2].rpartition("/")[2]


def followed_messages(calls: Sequence[Observed]) -> set[CallPoint]:
    """Return the writes that precede another with their name, or for the test with their callee."""
    latest: dict[object, CallPoint] = {}
    followed = set()
    for call in calls:
        if call.has_effect and call.before:
            kind = call.name.callee if call.node == CLIENT else call.name
            if kind in latest:
                followed.add(latest[kind])
            latest[kind] = call.before
    return followed


def can_fail_with(call: Observed, error: str) -> bool:
    """A gateway can fail any call, but a database may report a statement's own error first."""
    return error in call.errors and (
        call.protocol in ("http", "grpc") or call.outcome != "error"
    )


# --- a call in a recording ----------------------------------------------------------------------


class Recurrence(msgspec.Struct, frozen=True, kw_only=True):
    """How a call compares with the others in the recordings.

    Attributes:
        is_copy: whether an earlier call is known to have been the very same.
        is_early: whether it is within the setting ``occurrences``.
        is_last: whether it is the last of its kind in every recording.
        is_stable: whether enough recordings have it: two for the test, and all for the startup.
        is_in_long_run: whether it is in the middle of many consecutive writes to one file.
    """

    is_copy: bool
    is_early: bool
    is_last: bool = False
    is_stable: bool
    is_in_long_run: bool = False


def in_startup(call: Observed, known: Recurrence) -> Treatment:
    if call.is_idle and (call.point.occurrence > 1 or not known.is_stable):
        return Treatment.IDLE
    if call.protocol == SQLITE_STEP:
        return Treatment.SQLITE_STEPS
    is_migration_step = call.change == "commit"
    if call.is_file and not (known.is_early or is_migration_step):
        return Treatment.STARTUP_FILE_REPEATED
    if call.needs_fault:
        return Treatment.LOOKALIKE if known.is_copy and not known.is_early else Treatment.SWEPT
    if not known.is_early:
        return Treatment.REPEATED
    if not known.is_stable:
        return Treatment.VARYING_STARTUP
    return Treatment.SWEPT


def in_test(call: Observed, known: Recurrence) -> Treatment:
    is_repetition = not (known.is_early or known.is_last)
    if call.is_idle:
        return _idle_in_test(call, known)
    if call.protocol == SQLITE_STEP and (is_repetition or not known.is_stable):
        return Treatment.SQLITE_STEPS
    if known.is_in_long_run:
        return Treatment.FILE_REPEATED
    if call.is_possible_write:
        return Treatment.LOOKALIKE if known.is_copy and is_repetition else Treatment.SWEPT
    if is_repetition:
        return Treatment.REPEATED
    if not known.is_stable:
        return Treatment.UNSTABLE
    return Treatment.SWEPT


def _idle_in_test(call: Observed, known: Recurrence) -> Treatment:
    """The test may have caused a call that looks idle, especially during an action."""
    is_blocking = call.has_reply and not call.outcome and call.protocol not in UNPARSED
    may_write = call.may_write and not is_blocking
    if call.point.occurrence == 1:
        return Treatment.SWEPT
    if may_write and call.is_in_action:
        return Treatment.SWEPT if known.is_early else Treatment.LOOKALIKE
    if may_write and not known.is_copy:
        return Treatment.LOOKALIKE
    if call.is_in_action and known.is_early and known.is_stable:
        return Treatment.SWEPT
    return Treatment.IDLE


def after_test(call: Observed) -> Treatment:
    return Treatment.IDLE if call.is_idle else Treatment.AFTER_TEST


def may_be_absent(call: Observed, *, is_in_all_recordings: bool) -> bool:
    """Whether a fault may miss a call of the test."""
    is_unparsed_push = call.protocol in UNPARSED and not call.before  # or a slow reply's end
    is_variable = call.is_idle or is_unparsed_push or call.protocol == SQLITE_STEP
    return is_variable or not is_in_all_recordings


# --- a call for which the plan has no faults yet ------------------------------------------------


class Novelty(msgspec.Struct, frozen=True, kw_only=True):
    """What the recordings have in common with a call.

    Attributes:
        has_recorded_name, has_recorded_kind, has_recorded_point: whether a call of the test has
            the same one.
        has_startup_kind: whether a call of the startup has the same kind.
        is_new_request: whether it may write something new, although its name was recorded.
        skipped_as: why the recorded call at its point gets no faults, if there is such a call.
    """

    has_recorded_name: bool
    has_recorded_kind: bool
    has_recorded_point: bool
    has_startup_kind: bool
    is_new_request: bool
    skipped_as: Treatment | None

    @property
    def is_usual(self) -> bool:
        return self.has_recorded_kind or self.has_startup_kind


def covers(entry: CallEntry, call: Observed) -> bool:
    """The entry of a recovery does not cover the same call when no fault precedes it."""
    return call.follows_fault or not entry.origin.follows_fault


def unplanned(
    call: Observed, known: Novelty, *, is_other_order: bool, is_parallel: bool
) -> Treatment:
    """Decide about first faults at a call that no entry covers."""
    if call.is_idle:
        return Treatment.IDLE
    if call.follows_fault:
        return Treatment.AFTER_FAULT
    if is_other_order and known.has_recorded_kind:
        return Treatment.OTHER_ORDER
    if call.is_startup:
        return known.skipped_as or Treatment.VARYING_STARTUP
    if is_other_order:
        return Treatment.SWEPT
    if not call.needs_fault or known.skipped_as is Treatment.FILE_REPEATED:
        return known.skipped_as or Treatment.UNSTABLE
    if is_parallel:  # load makes timers fire, and all faults at their calls would add more load
        return Treatment.PARALLEL_ONLY
    return Treatment.SWEPT


def after_fault(call: Observed, known: Novelty) -> CallOrigin | None:
    """Return the origin of a call that follows a fault, or None if it gets no further fault."""
    if call.protocol == SQLITE_STEP:
        return None
    if call.is_startup and (known.has_startup_kind or call.after is None):
        return None
    if known.is_new_request:
        return CallOrigin.RECOVERY
    if known.has_recorded_point:
        return None
    if call.point.occurrence > (EARLY_OCCURRENCES if call.has_effect else 1):
        return None
    if not known.has_recorded_name:
        return CallOrigin.RECOVERY if is_recovery_code(call, known) else CallOrigin.RETRY
    if call.has_effect or (call.needs_fault and not known.is_usual):
        return CallOrigin.RETRY
    return None


def is_recovery_code(call: Observed, known: Novelty) -> bool:
    """Whether a call that follows a fault shows a path that the recordings have not taken."""
    return known.is_new_request or (not known.is_usual and call.point.occurrence == 1)


# --- a call that its faults have missed ---------------------------------------------------------


class Resemblance(msgspec.Struct, frozen=True, kw_only=True):
    """How a call compares with all that the sweep has seen.

    Attributes:
        is_idle: whether it matches an idle call, including those that were learned after it.
        has_idle_kind: whether an idle call has its kind, with any values.
        has_struck_twin: whether a fault has struck another call with the same words.
    """

    is_idle: bool
    has_idle_kind: bool
    has_struck_twin: bool


def is_rare(entry: CallEntry) -> bool:
    """Whether a call gets more tries, because it requires a fault but is not in every attempt."""
    return entry.is_optional and entry.is_open and _gap_at_stake(entry) is not None


def is_abandoned(entry: CallEntry) -> bool:
    """Whether the other faults at a call are withdrawn, once one has missed it in all its tries."""
    if entry.origin.follows_fault and _gap_at_stake(entry) is None:
        return False
    return entry.is_optional and entry.is_open


def missed(entry: CallEntry, known: Resemblance, depth: int) -> Treatment:
    """Decide about a call that is still open when the plan is complete up to a depth."""
    gap = _gap_at_stake(entry)
    if entry.depth > depth:
        return Treatment.BEYOND_DEPTH
    if entry.call.is_idle or known.is_idle:
        return Treatment.IDLE
    if gap is None:
        return entry.origin.excuse
    if entry.is_parallel:
        return Treatment.UNDER_LOAD
    if known.has_struck_twin and (known.has_idle_kind or entry.origin.follows_fault):
        return entry.origin.excuse  # the number of heartbeats and of recovery steps varies
    return gap


def _gap_at_stake(entry: CallEntry) -> Treatment | None:
    """Return the gap that a call may leave, or None if it requires no fault."""
    if entry.call.is_file and entry.call.point.occurrence > 1:
        return None  # buffering and the size of the data decide how many writes there are
    return entry.origin.gap if entry.call.needs_fault and not entry.call.is_idle else None
