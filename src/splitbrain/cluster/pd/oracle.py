"""The timestamp oracle: how the PD leader serves timestamp requests.

Each request waits for a heartbeat round that is sent *after* the request arrived. If a majority
responds, no leader with a higher term existed when the request arrived, so no other leader can have
allocated a larger timestamp by then. All requests in one event loop turn share a round. Leadership
is checked again just before the reply, because the leader may be deposed while requests wait for
the next bound.

Seeded bugs override ``_save_window`` (T01: the window is not saved), ``_confirm_leadership`` (T05:
a deposed leader keeps serving), and ``Tso._reserve`` (T03: batches overlap).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

from splitbrain.cluster.failpoints import FailPoints
from splitbrain.cluster.messages.pd import TsoReply
from splitbrain.cluster.messages.pd_types import MAX_LOGICAL, PdInvalid, PdNotLeader
from splitbrain.cluster.pd import coverage, invariants
from splitbrain.cluster.pd.cluster import Waiting
from splitbrain.cluster.pd.group import Group
from splitbrain.cluster.pd.state import SaveWindow
from splitbrain.cluster.rate_limited_log import RateLimitedLog
from splitbrain.env import Clock

# -- the oracle --------------------------------------------------------------------------------


MS = 1_000_000


class Tso:
    """Allocates timestamps while its node is the leader.

    A timestamp is (physical milliseconds, logical). The physical part follows the leader's wall
    clock. While the wall clock is behind the last timestamp, the physical part advances with the
    monotonic clock instead, so that lock TTLs still expire. The logical part is a counter within
    one millisecond.

    **The window.** A leader only allocates timestamps below a bound that a majority has *already*
    saved. A new leader starts at the saved bound, which puts it above all timestamps from earlier
    leaders, regardless of their clocks. The bound is raised by a few seconds at a time, well before
    it is reached, so that requests do not have to wait.

    >>> tso = Tso(window_ms=3000)
    >>> tso.start(saved_ms=5000, wall_ms=4000, monotonic_ns=0)  # the last leader's clock was ahead
    >>> tso.bound_to_save(wall_ms=4000, monotonic_ns=0)         # must be saved through Raft
    8000
    >>> tso.allocate(1, wall_ms=4000, monotonic_ns=0) is None   # the bound is not saved yet
    True
    >>> tso.on_saved(8000)
    >>> tso.allocate(2, wall_ms=4000, monotonic_ns=0)           # returns the last of the two
    (5000, 2)
    >>> tso.allocate(1, wall_ms=4000, monotonic_ns=20_000_000)  # the clock is still behind
    (5020, 1)

    This class does not check that the node is still the leader. ``Oracle`` does that, by confirming
    leadership with a majority *after* each request arrives. Together, they guarantee that a
    timestamp is larger than any that a client had received before the request was sent.

    TiKV's PD (``pkg/tso``) differs in two ways. It relies on a lease instead of a majority, and its
    physical part does not advance while the clock is behind.

    Attributes:
        probes: how often each seeded bug's changed code ran. Empty in the correct class.
    """

    def __init__(self, window_ms: int) -> None:
        self.probes: dict[str, int] = {}
        self._window_ms = window_ms
        self.stop()

    def stop(self) -> None:
        """Stop allocating timestamps until ``start``, because this node is not the leader."""
        self._physical = self._logical = 0
        self._saved_ms = self._requested_ms = 0
        self._base_ms = self._base_ns = 0
        self.is_leader = False

    def start(self, saved_ms: int, wall_ms: int, monotonic_ns: int) -> None:
        """Start allocating as the new leader. All earlier timestamps are below ``saved_ms``."""
        self.is_leader = True
        coverage.LEADS.reached()
        if wall_ms < saved_ms:
            coverage.CLOCK_BEHIND.reached()
        self._physical = self._base_ms = max(saved_ms, wall_ms)
        self._base_ns = monotonic_ns
        self._logical = 0
        self._saved_ms = self._requested_ms = saved_ms

    def bound_to_save(self, wall_ms: int, monotonic_ns: int) -> int | None:
        """Return the next bound if it is time to save it, or None. Each bound is returned once.

        A new bound is due when half of the window has been used, which leaves time to save it.
        """
        if not self.is_leader:
            return None
        now_ms = max(self._physical, self._time_ms(wall_ms, monotonic_ns))
        if self._requested_ms - now_ms > self._window_ms // 2:
            return None
        self._requested_ms = now_ms + self._window_ms
        return self._requested_ms

    def on_save_failed(self) -> None:
        """Record that the last bound could not be proposed, so that it is requested again."""
        coverage.WINDOW_NOT_SAVED.reached()
        self._requested_ms = self._saved_ms

    def on_saved(self, until_ms: int) -> None:
        """Record that a majority has saved the bound ``until_ms`` that this leader proposed."""
        self._saved_ms = max(self._saved_ms, until_ms)

    @property
    def saved_ms(self) -> int:
        """The latest bound known to be saved, or 0 if this node is not the leader."""
        return self._saved_ms

    @property
    def last_ms(self) -> int:
        """The physical part of the last (or upcoming first) timestamp. 0 on a non-leader."""
        return self._physical

    def now_ms(self, wall_ms: int, monotonic_ns: int) -> int:
        """Return the physical time. It is never below an earlier timestamp or above a later one."""
        return max(self._physical, self._bounded_ms(wall_ms, monotonic_ns))

    def allocate(self, count: int, wall_ms: int, monotonic_ns: int) -> tuple[int, int] | None:
        """Allocate 1 to MAX_LOGICAL timestamps. Return the last, or None if the bound is too low."""
        assert 1 <= count <= MAX_LOGICAL, f"invalid batch size {count}"
        if not self.is_leader:
            return None
        time_ms = self._bounded_ms(wall_ms, monotonic_ns)
        if time_ms > self._physical:
            self._physical, self._logical = time_ms, 0
        if self._logical + count > MAX_LOGICAL:
            coverage.LOGICAL_FULL.reached()
            # Go a millisecond ahead of the clock, which will catch up.
            self._physical, self._logical = self._physical + 1, 0
        if self._physical >= self._saved_ms:
            coverage.WINDOW_USED_UP.reached()
            return None
        return self._physical, self._reserve(count)

    def _reserve(self, count: int) -> int:
        self._logical += count
        return self._logical

    def _bounded_ms(self, wall_ms: int, monotonic_ns: int) -> int:
        return min(self._time_ms(wall_ms, monotonic_ns), self._saved_ms - 1)

    def _time_ms(self, wall_ms: int, monotonic_ns: int) -> int:
        """Return the wall-clock time, or extrapolate with the monotonic clock while it is behind."""
        extrapolated_ms = self._base_ms + (monotonic_ns - self._base_ns) // MS
        if wall_ms > extrapolated_ms:
            self._base_ms, self._base_ns = wall_ms, monotonic_ns
            return wall_ms
        return extrapolated_ms


# -- timestamp requests ------------------------------------------------------------------------


SET_BACK_MS = 100
"""The smallest backward jump of the wall clock between two ticks that is logged."""
REPORT_EVERY_NS = 200 * MS
"""The interval at which an allocated timestamp is reported as an event."""


class Oracle:
    """Serves timestamp requests while this member is the leader.

    Attributes:
        allocated_count: how many timestamps have been allocated so far.
        probes: how often each seeded bug's changed code ran.
    """

    def __init__(
        self,
        tso: Tso,
        group: Group,
        clock: Clock,
        failpoints: FailPoints,
        log: RateLimitedLog,
        event: Callable[..., None],
    ) -> None:
        self.allocated_count = 0
        self.probes: dict[str, int] = tso.probes
        self._tso = tso
        self._group = group
        self._clock = clock
        self._failpoints = failpoints
        self._log = log
        self._event = event
        self._reported_ns: int | None = None
        self._queue: list[Waiting] = []
        self._open_rounds: dict[bytes, list[Waiting]] = {}
        self._confirmed_calls: deque[Waiting] = deque()
        self._last_round = 0
        self._wall_ahead_ms: int | None = None
        """The wall clock's offset from the monotonic clock at the last tick."""

    def __len__(self) -> int:
        """Return the number of pending requests."""
        in_rounds = sum(len(calls) for calls in self._open_rounds.values())
        return len(self._queue) + in_rounds + len(self._confirmed_calls)

    # -- time ------------------------------------------------------------------------------------

    def _clocks(self) -> tuple[int, int]:
        """Return (wall-clock time in ms, monotonic time in ns)."""
        return self._clock.wall_ns() // MS, self._clock.monotonic_ns()

    def now_ms(self) -> int:
        """Return the physical time that timestamps currently use."""
        return self._tso.now_ms(*self._clocks())

    @property
    def last_ms(self) -> int:
        """The physical part of the last timestamp."""
        return self._tso.last_ms

    def watch_clock(self) -> None:
        """Log a warning if the wall clock was set back. Timestamps still increase; see ``Tso``."""
        wall_ms, monotonic_ns = self._clocks()
        wall_ahead_ms = wall_ms - monotonic_ns // MS
        back_ms = 0 if self._wall_ahead_ms is None else self._wall_ahead_ms - wall_ahead_ms
        self._wall_ahead_ms = wall_ahead_ms
        if back_ms >= SET_BACK_MS:
            coverage.CLOCK_SET_BACK.reached()
            text = f"pd: this node's clock was set back by {back_ms / 1000:.1f} s"
            self._log.warn("clock-back", f"{text}; timestamps will keep increasing")

    # -- leadership ------------------------------------------------------------------------------

    def on_elected(self) -> None:
        invariants.STORED_BOUND.take_over(
            (), self._group.serving_term, self._group.state.saved_ms
        )
        self._tso.start(self._group.state.saved_ms, *self._clocks())
        self._reported_ns = None

    def on_step_down(self) -> None:
        calls = [*self._queue, *self._confirmed_calls]
        calls += [call for round_calls in self._open_rounds.values() for call in round_calls]
        self._queue, self._open_rounds = [], {}
        self._confirmed_calls.clear()
        self._tso.stop()
        if calls:
            coverage.DEPOSED_WAITING.reached()
        for call in calls:
            call.reject(PdNotLeader(self._group.leader))

    # -- requests --------------------------------------------------------------------------------

    def enqueue(self, call: Waiting) -> None:
        count = call.request.count
        if 1 <= count <= MAX_LOGICAL:
            request_number = self._group.member.on_request()
            latest = invariants.TIMESTAMP.reached(())
            arrived_ns = self._clock.monotonic_ns()
            self._queue.append(
                call._replace(
                    request_number=request_number,
                    latest_timestamp=latest,
                    arrived_ns=arrived_ns,
                )
            )
        else:
            call.reject(
                PdInvalid(
                    f"cannot allocate {count} timestamps in one request: expected 1 to "
                    f"{MAX_LOGICAL}"
                )
            )

    def end_turn(self) -> None:
        """Start one confirmation round for all requests that arrived in this event loop turn."""
        if self._queue:
            self._last_round += 1
            context = self._last_round.to_bytes(8, "big")
            self._open_rounds[context], self._queue = self._queue, []
            self._confirm_leadership(context)

    def _confirm_leadership(self, context: bytes) -> None:
        """Confirm leadership with a majority, then call ``on_confirmed`` or ``on_unconfirmed``."""
        self._group.confirm_leadership(context)

    def on_unconfirmed(self, context: bytes) -> None:
        for call in self._open_rounds.pop(context, ()):
            call.reject(self._group.not_leader_error())

    def on_confirmed(self, context: bytes) -> None:
        self._confirmed_calls.extend(self._open_rounds.pop(context, ()))
        self.serve()

    def serve(self) -> None:
        """Reply to as many confirmed requests as the saved bound allows."""
        while self._confirmed_calls:
            count = self._confirmed_calls[0].request.count
            clocks = self._clocks()
            last = self._tso.allocate(count, *clocks)
            if last is None:
                return  # wait until the next bound is saved
            call = self._confirmed_calls.popleft()
            if self._failpoints.armed:
                self._failpoints.reach("pd-before-timestamp")
            if self._group.can_serve():
                self.allocated_count += count
                physical, logical = last
                first = physical, logical - count + 1
                invariants.TIMESTAMP_BEYOND_BOUND.unless(
                    physical < self._group.state.saved_ms, ()
                )
                self._group.member.on_response(call.request_number)
                invariants.TIMESTAMP.rely_since(call.latest_timestamp, (), first)
                invariants.TIMESTAMP.reach((), (physical, logical + 1))
                call.reply(TsoReply(*last, count, number=call.request.number))
                self._report(call, physical, *clocks)
            else:
                coverage.CONFIRMED_TOO_LATE.reached()
                call.reject(self._group.not_leader_error())

    def _report(self, call: Waiting, physical_ms: int, wall_ms: int, now_ns: int) -> None:
        """Periodically emit an event with a timestamp that this member has allocated.

        A deposed leader may still serve requests that arrived before its successor was elected, so
        the event includes how long the request waited.
        """
        if self._reported_ns is None or now_ns - self._reported_ns >= REPORT_EVERY_NS:
            self._reported_ns = now_ns
            self._event(
                "timestamp",
                ms=physical_ms,
                ahead_ms=physical_ms - wall_ms,
                waited_ms=(now_ns - call.arrived_ns) // MS,
            )

    # -- the bound -------------------------------------------------------------------------------

    def save_next_window(self) -> None:
        """Propose the next bound if it is due."""
        until_ms = self._tso.bound_to_save(*self._clocks())
        if until_ms is not None:
            self._save_window(until_ms)

    def _save_window(self, until_ms: int) -> None:
        """Propose a new bound. Until it is saved, timestamps stay below the previous one."""
        if self._failpoints.armed:
            self._failpoints.reach("pd-before-window")
        if self._group.propose(SaveWindow(until_ms)) is None:
            self._tso.on_save_failed()

    def on_window_saved(self, until_ms: int) -> None:
        """Called when a majority has saved the bound."""
        invariants.STORED_BOUND.reach((), self._group.serving_term, until_ms)
        if self._failpoints.armed:
            self._failpoints.reach("pd-window-saved")
        self._tso.on_saved(until_ms)
        self.serve()
