"""Records and numbers the calls of an attempt, and attributes each to the test or to a check.

A fault finds its call by name and occurrence, so a call must get the same number in each attempt.
How often a check is tried, and how often the application polls, depends on timing. The calls of
checks are therefore not numbered, and a call that shares its name with idle ones has a number that
skips them.

A long wait has thousands of idle calls, and slower *routines* such as heartbeats. Neither are kept,
and the proxy stops reporting each kind that has occurred.
"""

from __future__ import annotations

import time
from collections import Counter, defaultdict
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

from splitbrain.nemesis.triggers.call_points import AFTER, BEFORE, CallPoint, Name
from splitbrain.substrates.proxy import CONNECT, HeldCall, Likeness, Mute
from splitbrain.substrates.proxy.knowledge import (
    NO_CATALOG,
    NO_RANDOM_NAMES,
    RandomNames,
    SqlCatalog,
)
from splitbrain.sweeps.applications.application import SweptApplication
from splitbrain.sweeps.calls import (
    CLIENT,
    FAULT_SIDES,
    FILES,
    REDELIVERY,
    UNPARSED,
    ActionKind,
    AttemptSchedule,
    Observed,
)
from splitbrain.sweeps.observing.exclusions import Exclusions
from splitbrain.sweeps.observing.idle import IdleCalls
from splitbrain.sweeps.observing.timing import SHORT_HORIZON_S, Timing
from splitbrain.sweeps.observing.views import CatalogLookup

_CLEANUP_S: Final = 0.1
"""How long after answering a check a service may still make calls on its behalf."""
_ROUTINE_COUNT: Final = 10
"""A kind of call is a routine once it has occurred this often in a long wait, besides its retries."""
_RETRIES: Final = 3
_DATABASES: Final = ("postgres", "mysql", "mongodb")


@dataclass
class UsualStart:
    """What each node does in every start.

    Attributes:
        startup: the calls that it makes before it is ready.
        prelude: the calls that it makes before the test, including those of its setup.
        took_s: the longest time for which it has worked before it was ready.
    """

    startup: dict[str, set[Name]] = field(default_factory=dict)
    prelude: dict[str, set[Name]] = field(default_factory=dict)
    took_s: dict[str, float] = field(default_factory=dict)


@dataclass
class Habits:
    """What the application does by itself, as the attempts without faults have shown.

    Attributes:
        work_s: the longest time for which the application has worked before a check.
        late_polls: the idle calls that begin only with the test.
        unprompted: the fingerprints of calls that can coincide with a check, which does not cause them.
        start: what the programs do in every start.
        failed_preparations: the test's calls that fail before its first action.
        storing: the unprotected programs that keep data in files.
        listeners: the programs that wait for a server's messages, each with that server.
        racers: the services with several nodes that only work in the background.
        writes: the calls of the test that have, or may have, an effect.
        lookup: the SQL servers' catalogs, once the first attempt has looked them up.
        random_names: the signatures whose words have varied between attempts.
        actions: the test's calls of ``act`` and ``race``.
        reads_own_write: whether the actions end with a read by the test, after a write.
        first_ended_s: when the first attempt with each schedule that has no fault or order ended.
        queues: the names that may be those of a broker's queues.
        timing: how long the attempts wait, and what happens meanwhile.
    """

    exclusions: Exclusions
    idle: IdleCalls = field(default_factory=IdleCalls)
    work_s: float = 0.0
    late_polls: set[Name] = field(default_factory=set)
    unprompted: set[tuple[Name, str]] = field(default_factory=set)
    start: UsualStart = field(default_factory=UsualStart)
    failed_preparations: set[Name] = field(default_factory=set)
    storing: frozenset[str] = frozenset()
    listeners: set[tuple[str, str]] = field(default_factory=set)
    racers: frozenset[str] = frozenset()
    writes: list[Observed] = field(default_factory=list)
    lookup: CatalogLookup | None = None
    random_names: RandomNames = NO_RANDOM_NAMES
    actions: list[ActionKind] = field(default_factory=list)
    reads_own_write: bool = False
    first_ended_s: dict[AttemptSchedule, float] = field(default_factory=dict)
    queues: set[str] = field(default_factory=set)
    timing: Timing = field(default_factory=Timing)

    @property
    def catalog(self) -> SqlCatalog:
        return self.lookup.catalog if self.lookup else NO_CATALOG

    @property
    def has_single_action(self) -> bool:
        """Whether the test calls ``act`` exactly once, and has no race."""
        return self.actions == ["act"]

    @property
    def unraced_actions(self) -> list[int]:
        """The numbers of the actions that are not races, counted from 1."""
        return [number for number, kind in enumerate(self.actions, 1) if kind == "act"]


class AttemptTraffic:
    """The calls of one attempt.

    Args:
        began_ns: the monotonic time at which the attempt began.
        is_learning: whether the attempt learns which calls are idle.
        horizon_s: the longest wait of the attempt.

    Attributes:
        all_calls: every call that the proxy has reported.
        calls: those since the first action, unless they are excluded or a check caused them.
        starting: the nodes that are in their startup.
        startup_calls: the calls that they have caused.
        failed_preparations: the test's calls that have failed before its first action.
        pending: the calls that have no reply yet, by their number.
        first_requests: for each node, when it first made each request since it was started.
        migrated_s: for each node, when it last sent a new kind of write to a database.
        changed_s: for each node, when it last began or ended a change to a file that is not idle.
        answered_s: for each node, when it last got a reply other than an error.
        armed_s: the monotonic time at which the first action began, or 0 before that.
        actions: the number of actions in progress.
        is_inspected: whether the test has made a call since its latest action.
        is_watching: whether all calls are idle, because the test has not begun.
        has_fault: whether a fault has struck.
        stage: the number of ``eventually`` checks that have passed.
        active_s: the monotonic time of the latest call that was not idle.
        novel_s: the time of the latest such call that was the first of its kind. While idle calls
            are being learned, any possible write counts, because it may be part of a long job.
    """

    def __init__(
        self,
        application: SweptApplication,
        habits: Habits,
        began_ns: int,
        *,
        is_learning: bool,
        horizon_s: float = 0.0,
    ) -> None:
        self._application = application
        self._links = application.links
        self.habits = habits
        self.began_ns = began_ns
        self.is_learning = is_learning
        self.service_of: Mapping[str, str] = {CLIENT: CLIENT, FILES: FILES} | {
            node: name for name, nodes in application.services.items() for node in nodes
        }
        self.all_calls: list[Observed] = []
        self.calls: list[Observed] = []
        self.starting: set[str] = set()
        self.startup_calls: list[Observed] = []
        self.failed_preparations: set[Name] = set()
        self.pending: dict[int, Observed] = {}
        self.first_requests: defaultdict[str, dict[Name, float]] = defaultdict(dict)
        self.migrated_s = defaultdict[str, float](float)
        self.changed_s = defaultdict[str, float](float)
        self.answered_s = defaultdict[str, float](float)
        self.is_inspected = False
        self.is_watching = False
        self.has_fault = False
        self.actions = 0
        self.stage = 0
        self.armed_s = 0.0
        self.active_s = 0.0
        self.novel_s = 0.0
        self._counts = Counter[CallPoint]()
        """The number of calls so far, by the point of the first of them."""
        self._observed_until: dict[str, float] = {}
        self._has_long_waits = horizon_s > SHORT_HORIZON_S
        self._is_in_long_wait = False
        self._first_long_wait: int | None = None
        self._expects_routines = False
        self._late_kinds = Counter[tuple[Name, str]]()
        self._mutes: dict[Mute, None] = {}
        self._unlisted: set[Observed] = set()
        """The pending calls of a long wait, which are kept only if they turn out to be work."""

    def time_ns(self) -> int:
        """Return the time since the attempt began."""
        return time.monotonic_ns() - self.began_ns

    @property
    def is_armed(self) -> bool:
        return bool(self.armed_s)

    @property
    def early_calls(self) -> list[Observed]:
        """The calls that were sent before the first action, including those of the startup."""
        armed_ns = self.armed_s * 1e9 - self.began_ns
        return [call for call in self.all_calls if call.sent_ns < armed_ns]

    def observe(self, held: HeldCall) -> tuple[Observed, list[CallPoint]]:
        """Record a side of a call. Return the call, and the points at which it is now."""
        call = self.pending.pop(held.number, None) or self._new_call(held)
        if call.is_notice:
            return call, []
        if call in self._unlisted and self._stays_unlisted(held, call):
            return call, []
        if call.is_file and not call.is_idle:
            self.changed_s[call.node] = held.time_ns / 1e9
        if self.actions:
            call.is_in_action = True
        call.follows_fault = self.has_fault
        if held.side == "request":
            points = self._observe_request(held, call)
        else:
            points = self._observe_ending(held, call)
        has_ended = held.number not in self.pending
        if has_ended and self._is_in_long_wait and not call.is_observer:
            self._late_kinds[call.kind] += 1
        if has_ended and self.is_watching and not (call.is_observer or call.is_startup):
            self.habits.idle.learn(call)
            call.is_idle = True
        return call, points

    def _new_call(self, held: HeldCall) -> Observed:
        node, target = self._links[held.link]
        name = Name(self.service_of[node], self.service_of[target], held.signature)
        call = Observed(
            name=name,
            node=node,
            target=target,
            protocol=held.protocol,
            connection=held.connection,
            writes=held.writes,
            may_write=held.may_write,
            has_reply=held.has_reply,
            errors=held.errors,
            is_repeatable=held.is_repeatable,
            request_digests=held.request_digests,
            details=held.details,
            sent_ns=held.time_ns - self.began_ns,
            is_excluded=self.habits.exclusions.includes(name),
        )
        call.is_idle = call.is_poll = self.habits.idle.includes(call)
        call.is_observer = self._is_observer(call)
        call.is_startup = self._is_startup(call)
        is_handling = any(pending.target == node for pending in self.pending.values())
        call.is_background = not (
            node == CLIENT or is_handling or call.is_startup or call.is_file
        )
        if call.is_observer:
            self.is_inspected = True
        if self._is_in_long_wait and self._may_be_routine(call):
            call.is_idle = call.is_poll = True
            self._unlisted.add(call)
        else:
            self.all_calls.append(call)
        return call

    def begin_long_wait(self, *, is_work_done: bool = False) -> None:
        """Until the test's work is done or has got its fault, any unknown call may belong to it."""
        self._is_in_long_wait = self._has_long_waits
        if self._is_in_long_wait and self._first_long_wait is None:
            self._first_long_wait = len(self.calls)
        self._expects_routines |= is_work_done or self.has_fault

    @property
    def calls_of_long_waits(self) -> list[Observed]:
        """The calls since the first long wait began."""
        return [] if self._first_long_wait is None else self.calls[self._first_long_wait :]

    def _may_be_routine(self, call: Observed) -> bool:
        if call.is_notice or call.is_observer:
            return False
        if call.is_idle or call.is_excluded:
            return True
        outcomes = ("", "empty", "data", "error")
        return any(self._is_routine((call.name, outcome)) for outcome in outcomes)

    def _is_routine(self, kind: tuple[Name, str]) -> bool:
        timing = self.habits.timing
        is_frequent = self._late_kinds[kind] >= _ROUTINE_COUNT + _RETRIES * timing.work[kind[0]]
        return self._expects_routines and (is_frequent or kind in timing.routines)

    def _stays_unlisted(self, held: HeldCall, call: Observed) -> bool:
        """Follow a call that may be idle or a routine. Its reply decides that."""
        if held.side == "request" and call.has_reply:
            self.pending[held.number] = call
            return True
        self._unlisted.remove(call)
        if held.side != "reply" or call.is_excluded:
            return True
        call.outcome, call.reply_digests = held.outcome, held.reply_digests
        if self._is_routine(call.kind):
            self._mute(held, Likeness())
        elif self.habits.idle.includes(call):
            self._mute(held, self.habits.idle.likeness(*call.kind) or Likeness())
        else:
            self.all_calls.append(call)
            return False
        return True

    def _mute(self, held: HeldCall, likeness: Likeness) -> None:
        mute = Mute(
            link=held.link, signature=held.signature, outcome=held.outcome, likeness=likeness
        )
        if self._is_in_long_wait and mute not in self._mutes:
            self._mutes[mute] = None
            self._application.proxies.set_mutes(list(self._mutes))

    def end_long_wait(self) -> None:
        self._is_in_long_wait = self._expects_routines = False
        if self._mutes:
            self._mutes.clear()
            self._application.proxies.set_mutes(())

    def _observe_request(self, held: HeldCall, call: Observed) -> list[CallPoint]:
        if held.signature == CONNECT:
            call.status = "connected"
        elif not call.is_file and call.name not in self.first_requests[call.node]:
            self.first_requests[call.node][call.name] = held.time_ns / 1e9
            if call.protocol in _DATABASES and (call.writes or call.may_write):
                self.migrated_s[call.node] = held.time_ns / 1e9
        if call.has_reply:
            self.pending[held.number] = call
        if not self._is_swept(call):
            return []
        points = self._count(BEFORE, call, held)
        call.before = points[0]
        return points

    def _observe_ending(self, held: HeldCall, call: Observed) -> list[CallPoint]:
        if call.is_observer:
            self._observed_until[call.target] = held.time_ns / 1e9 + _CLEANUP_S
        if call.node == CLIENT and not self.is_armed and held.outcome in ("", "error"):
            self.failed_preparations.add(call.name)
        if held.side == "abandoned":
            return []
        call.outcome = held.outcome
        call.status = held.status
        if held.outcome != "error" and not call.is_file:
            self.answered_s[call.node] = held.time_ns / 1e9
        call.writes = held.writes
        call.may_write = held.may_write
        call.reply_digests = held.reply_digests
        call.details = held.details
        call.errors = held.errors
        call.replied_ns = held.time_ns - self.began_ns
        call.is_idle = self.habits.idle.includes(call)
        if not self._is_swept(call):
            return []
        points = self._count(AFTER, call, held)
        call.after = points[0]
        return points

    def _is_swept(self, call: Observed) -> bool:
        if call.is_excluded or call.is_observer:
            return False
        return call.is_startup or self.is_armed

    def _is_observer(self, call: Observed) -> bool:
        """Whether a check or a fixture has caused a call.

        Between actions, that holds for the test's own calls, and for those of a node that is
        handling such a call or has just answered one.
        """
        if call.node == CLIENT:
            return not self.actions
        if call.is_idle or self.actions or call.node in self.starting:
            return False
        if call.fingerprint in self.habits.unprompted:
            return False
        sent_s = (self.began_ns + call.sent_ns) / 1e9
        if sent_s < self._observed_until.get(call.node, 0):
            return True
        return any(
            pending.is_observer and pending.target == call.node
            for pending in self.pending.values()
        )

    def _is_startup(self, call: Observed) -> bool:
        """Whether the caller is starting, or is handling a call that a startup has caused."""
        if call.node in self.starting:
            return True
        if not self.starting or call.is_idle:
            return False
        return any(
            pending.is_startup and pending.target == call.node and not pending.is_idle
            for pending in self.pending.values()
        )

    def _count(self, side: str, call: Observed, held: HeldCall) -> list[CallPoint]:
        """Number a call among all with its name, and among those that are not idle.

        The first point identifies it. If idle calls share its name, that is the one that skips
        them, because their number varies.
        """
        time_s = held.time_ns / 1e9
        if call.before is None:
            calls = self.startup_calls if call.is_startup else self.calls
            calls.append(call)
        call.stage = self.stage
        call.delay_s = time_s - self.armed_s if self.is_armed else 0.0
        first = CallPoint(side, call.name, call.outcome, 1, call.is_startup)
        points = [self._next(first)]
        if call.is_idle:
            return points
        self.active_s = time_s
        if not call.is_startup:
            points.append(self._next(first._replace(skips_idle=True)))
            if self.habits.idle.likeness(*call.kind) is not None:
                points.reverse()
        has_ended = side == AFTER or not call.has_reply
        is_first = any(point.occurrence == 1 for point in points)
        if is_first or (self.is_learning and has_ended and call.is_possible_write):
            self.novel_s = time_s
        return points

    def _next(self, first: CallPoint) -> CallPoint:
        self._counts[first] += 1
        return first._replace(occurrence=self._counts[first])

    def end_startup(self) -> None:
        """The reply to a call that is still waiting, such as a blocking pop, belongs to the test."""
        for call in self.pending.values():
            call.is_startup = False
            call.before = None
        self.startup_calls = [call for call in self.startup_calls if call.is_startup]

    def begin_action(self) -> None:
        if not self.is_armed:
            self.armed_s = time.monotonic()
        self.actions += 1
        self.end_long_wait()
        self._observed_until.clear()

    def end_action(self) -> None:
        self.actions -= 1
        self.is_inspected = False
        self.active_s = self.novel_s = time.monotonic()

    def is_waiting(self, since_ns: int) -> bool:
        """Whether a call that is not idle has no reply yet.

        One that may never get a reply counts only if it was sent since a time.
        """
        return any(
            call.sent_ns > since_ns or not self._may_block(call)
            for call in self.pending.values()
            if call.before and not call.is_idle
        )

    def _may_block(self, call: Observed) -> bool:
        return call.protocol in UNPARSED or call.name in self.habits.idle.blocking

    def has_unfinished_work(self) -> bool:
        """Whether a write of the recordings has not been confirmed, so that a timer may retry it."""
        confirmed = Counter(
            call.name for call in self.calls if is_confirmed(call) and not call.is_idle
        )
        expected = Counter(call.name for call in self.habits.writes if call.stage <= self.stage)
        return not expected <= confirmed

    def learn_blocking_calls(self, since_ns: int) -> None:
        """Treat the calls as idle that have been waiting for their reply since a time."""
        for call in self.pending.values():
            may_be_one_way = call.protocol in UNPARSED and self.is_armed
            if call.sent_ns <= since_ns and call.node != CLIENT and not may_be_one_way:
                self.habits.idle.learn(call)
                call.is_idle = True

    def learn_polls(self, since_ns: int) -> None:
        """Treat the calls as idle that have kept recurring since a time."""
        recent = self._ended_since(since_ns)
        counts = Counter(call.kind for call in recent if not call.is_idle)
        for call in recent:
            if counts[call.kind] > 1:
                self.habits.idle.learn(call)
                self.habits.late_polls.add(call.name)
        self.learn_blocking_calls(since_ns)

    def review_polls(self, since_ns: int) -> None:
        """Learn from the polls that an earlier attempt has found, so that it can be compared."""
        for call in self._ended_since(since_ns):
            if call.is_idle and call.name in self.habits.late_polls:
                self.habits.idle.learn(call)

    def _ended_since(self, since_ns: int) -> list[Observed]:
        waiting = set(self.pending.values())
        return [call for call in self.calls if call.sent_ns > since_ns and call not in waiting]


def is_confirmed(call: Observed) -> bool:
    """Whether the caller has received a successful reply, or has sent a call that needs none."""
    is_reply_lost = FAULT_SIDES.get(call.fault) == AFTER
    if is_reply_lost or call.outcome == "error":
        return False
    is_disturbed = call.fault not in ("", REDELIVERY)
    return call.after is not None or not (call.has_reply or is_disturbed)
