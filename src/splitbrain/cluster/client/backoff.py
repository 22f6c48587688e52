"""Retry backoff for each kind of error, and operation deadlines.

Each kind of error has its own sequence of steps: base, 2 x base, 4 x base and so on, up to a cap.
TiKV's clients wait 2 s for a busy store and 0.5 s for a PD without a leader. This client retries
sooner, so that a test can measure when the service recovers.

Jitter prevents clients that failed together from retrying together. The wait for each mode is:

    none          the full step
    equal         half of the step plus a random fraction of the other half
    full          a random fraction of the step
    added         the full step plus a random fraction of the first step
    decorrelated  a random time between the first step and three times the previous wait

Each operation has a deadline and a budget for the total time spent in backoff.

:func:`retry` is the retry loop shared by the raw, region and PD clients. The ``outcome`` module
determines which requests are safe to retry after an attempt with an unknown outcome.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Literal, NamedTuple

import msgspec

from splitbrain.env import Pacer
from splitbrain.env.random import Stream
from splitbrain.errors import Definite

REDIRECTS_MAX = 2
"""The number of consecutive redirects that the client follows before it backs off."""

Jitter = Literal["none", "equal", "full", "added", "decorrelated"]


class BackoffKind(msgspec.Struct, frozen=True):
    """The backoff for one kind of error, with its first and longest steps in seconds."""

    name: str
    base_s: float
    cap_s: float
    jitter: Jitter = "none"


BACKOFF_KINDS: dict[str, BackoffKind] = {
    kind.name: kind
    for kind in (
        BackoffKind("rpc", 0.1, 2.0, "equal"),
        BackoffKind("pd", 0.05, 1.0, "equal"),
        BackoffKind("region-miss", 0.002, 0.5),
        BackoffKind("no-leader", 0.01, 0.5, "equal"),
        BackoffKind("max-ts", 0.002, 0.5),
        BackoffKind("not-initialized", 0.002, 1.0),
        BackoffKind("busy", 0.2, 2.0, "equal"),
        BackoffKind("lock", 0.1, 3.0, "equal"),
        BackoffKind("lock-fast", 0.01, 3.0, "equal"),
        BackoffKind("conflict", 0.005, 0.5, "full"),
    )
}
"""All kinds by name; ``lock`` is for writers, ``lock-fast`` for readers."""


class Policy(msgspec.Struct, frozen=True, kw_only=True):
    """Overrides that apply to every backoff kind, for comparing retry strategies.

    Attributes:
        growth: the factor between consecutive steps (1: constant backoff).
        jitter: overrides the jitter of every kind.
        scale: multiplies every step, for a cluster whose timeouts are scaled.
        base_s: overrides the first step of every kind.
        cap_s: overrides the longest step of every kind.
        tries_max: the maximum number of attempts (0: retry until the deadline). Following a
            redirect does not count as an attempt.
    """

    growth: float = 2.0
    jitter: Jitter | None = None
    scale: float = 1.0
    base_s: float | None = None
    cap_s: float | None = None
    tries_max: int = 0


RETRIES: Mapping[str, Policy] = {
    "none": Policy(tries_max=1),
    "fixed": Policy(base_s=0.1, growth=1.0, jitter="none"),
    "exponential": Policy(base_s=0.1, cap_s=3.0, jitter="none"),
    "equal-jitter": Policy(base_s=0.1, cap_s=3.0, jitter="equal"),
    "full-jitter": Policy(base_s=0.1, cap_s=3.0, jitter="full"),
    "decorrelated-jitter": Policy(base_s=0.1, cap_s=3.0, jitter="decorrelated"),
    "5-tries": Policy(base_s=0.1, cap_s=3.0, jitter="added", tries_max=5),
    "10-tries": Policy(base_s=0.1, cap_s=3.0, jitter="none", tries_max=10),
}
"""Commonly used retry policies, by name."""


class Backoff:
    """The backoff state of one operation. It only computes durations; the caller sleeps.

    >>> from splitbrain.env.random import Random
    >>> backoff = Backoff(Random(1).stream("waits"), Policy(jitter="none"))
    >>> [backoff.next_s(BACKOFF_KINDS["busy"]) for _ in range(5)]
    [0.2, 0.4, 0.8, 1.6, 2.0]
    """

    def __init__(self, stream: Stream, policy: Policy = Policy()) -> None:  # noqa: B008 - frozen
        self._stream = stream
        self._policy = policy
        self._attempts: dict[str, int] = {}
        self._last_s = 0.0

    @property
    def exhausted(self) -> bool:
        """Whether the policy allows no further attempt."""
        waits = sum(self._attempts.values())
        return 0 < self._policy.tries_max <= waits + 1

    def next_s(self, kind: BackoffKind) -> float:
        """Return how long to wait before retrying after an error of this kind."""
        policy, attempts = self._policy, self._attempts.get(kind.name, 0)
        self._attempts[kind.name] = attempts + 1
        base_s = (kind.base_s if policy.base_s is None else policy.base_s) * policy.scale
        cap_s = (kind.cap_s if policy.cap_s is None else policy.cap_s) * policy.scale
        step_s = min(cap_s, base_s * policy.growth ** min(attempts, 32))
        self._last_s = self._spread(policy.jitter or kind.jitter, step_s, base_s, cap_s)
        return self._last_s

    def _spread(self, jitter: Jitter, step_s: float, base_s: float, cap_s: float) -> float:
        if jitter == "none":
            return step_s
        fraction = self._stream.random()
        if jitter == "full":
            return step_s * fraction
        if jitter == "added":
            return step_s + base_s * fraction
        if jitter == "decorrelated":
            previous_s = max(base_s, self._last_s)
            return min(cap_s, base_s + (3 * previous_s - base_s) * fraction)
        return step_s / 2 + step_s / 2 * fraction

    def fork(self) -> Backoff:
        """Return an independent copy."""
        copy = Backoff(self._stream, self._policy)
        copy._attempts, copy._last_s = dict(self._attempts), self._last_s
        return copy


class Retry(NamedTuple):
    """The result of a failed attempt that can be retried.

    Attributes:
        backoff: the kind of backoff before the next attempt (empty: retry immediately).
        redirected: the response redirected the client to another node. The client follows two
            redirects immediately and then backs off, because nodes can redirect to each other.
    """

    code: str
    backoff: str | BackoffKind = ""
    redirected: bool = False


class RetriesExhausted(Definite):
    """The deadline or backoff budget was exceeded. ``code`` is the error that took most time.

    If an attempt received no response, the request may still have taken effect. See
    :class:`~.region_client.Delivery`.
    """

    def __init__(self, code: str) -> None:
        super().__init__(
            code, "the request did not succeed before the client ran out of retries"
        )


class RetryBudget:
    """The deadline and backoff budget of one operation.

    Attributes:
        slept_s: the time spent in backoff so far, including time inherited through ``fork``.

    Args:
        least_s: the minimum time that must remain before the deadline to start an attempt.
    """

    def __init__(
        self,
        pacer: Pacer,
        backoff: Backoff,
        *,
        timeout_s: float,
        budget_s: float = 20.0,
        least_s: float = 0.0,
    ) -> None:
        self._pacer = pacer
        self._backoff = backoff
        self._budget_s = budget_s
        self._least_ns = int(least_s * 1e9)
        self.deadline_ns = pacer.monotonic_ns() + int(timeout_s * 1e9)
        self.slept_s = 0.0
        self._lost_s_by_code: dict[str, float] = {}

    def fork(self) -> RetryBudget:
        """Return a copy for a parallel request, with the same deadline and a separate backoff."""
        copy = RetryBudget(
            self._pacer, self._backoff.fork(), timeout_s=0, budget_s=self._budget_s
        )
        copy._least_ns = self._least_ns
        copy.deadline_ns, copy.slept_s = self.deadline_ns, self.slept_s
        copy._lost_s_by_code = dict(self._lost_s_by_code)
        return copy

    def left_s(self, code: str = "too-late") -> float:
        """Return the time remaining until the deadline.

        Raises:
            RetriesExhausted: the deadline has passed. Its code is ``code`` if no attempt has failed
                yet.
        """
        left_ns = self.deadline_ns - self._pacer.monotonic_ns()
        if left_ns <= self._least_ns:
            raise RetriesExhausted(self._main_cause(code))
        return left_ns / 1e9

    async def pause(
        self, kind: str | BackoffKind, code: str = "", *, at_most_s: float | None = None
    ) -> None:
        """Sleep for one backoff step, but not past the deadline or for more than ``at_most_s``.

        Raises:
            RetriesExhausted: the deadline, the budget or the maximum number of attempts was
                reached.
        """
        kind = BACKOFF_KINDS[kind] if isinstance(kind, str) else kind
        code = code or kind.name
        if self.slept_s >= self._budget_s or self._backoff.exhausted:
            raise RetriesExhausted(self._main_cause(code))
        left_s = (self.deadline_ns - self._pacer.monotonic_ns()) / 1e9
        wait_s = self._backoff.next_s(kind)
        if left_s <= 0:
            raise RetriesExhausted(self._main_cause(code))
        if at_most_s is not None:
            wait_s = min(wait_s, max(0.0, at_most_s))
        wait_s = min(wait_s, left_s)
        self._add_lost_time(code, wait_s)
        self.slept_s += wait_s
        await self._pacer.sleep(wait_s)

    def note_failure(self, code: str, left_s: float) -> None:
        """Record the failure of an attempt that started ``left_s`` before the deadline."""
        self._add_lost_time(
            code, left_s - (self.deadline_ns - self._pacer.monotonic_ns()) / 1e9
        )

    def _add_lost_time(self, code: str, lost_s: float) -> None:
        self._lost_s_by_code[code] = self._lost_s_by_code.get(code, 0.0) + lost_s

    def _main_cause(self, default: str) -> str:
        """Return the error code that accounts for most time in failed attempts and backoff."""
        lost_s = self._lost_s_by_code
        return max(lost_s, key=lambda code: lost_s[code], default=default)


async def retry(
    attempt: Callable[[float], Awaitable[Any]], budget: RetryBudget, code: str = "too-late"
) -> Any:
    """Call ``attempt`` until it returns something other than :class:`Retry`, and return that.

    Exceptions raised by ``attempt`` propagate without a retry.

    Args:
        attempt: sends one request. Its argument is the time remaining until the deadline.
        code: the error code to use if the deadline passes before the first attempt.

    Raises:
        RetriesExhausted: no attempt succeeded in time.
    """
    redirects = 0
    while True:
        left_s = budget.left_s(code)
        result = await attempt(left_s)
        if not isinstance(result, Retry):
            return result
        code = result.code
        budget.note_failure(code, left_s)
        redirects += result.redirected
        if result.redirected and redirects <= REDIRECTS_MAX:
            continue
        if result.backoff:
            redirects = 0
            await budget.pause(result.backoff, code)
