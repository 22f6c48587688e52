"""Lets a workload's final operations run for as long as they make progress.

A fixed time limit would cut off the final reads of a large or slow system, and leave lost writes
unnoticed. Without any limit, a system that never recovers would keep the run from ending.
"""

from __future__ import annotations

from collections.abc import Container, Mapping
from typing import Any, Final

import msgspec

from splitbrain.checkers.kinds import REPLICAS
from splitbrain.contracts.generator import Context, Emit, Generator, Offer
from splitbrain.harness.generator.lift import Wrapper
from splitbrain.history.history import freeze
from splitbrain.history.op import Op

_QUICK_FAILURES_MAX: Final = 20
"""After this many failures in a row, the operations are paced."""
_REQUESTS_MAX: Final = 20_000
"""After this many new requests, those that succeeded are only counted."""


class FinalProgress:
    """Tracks the final operations.

    It is progress when a worker first succeeds with a request, or repeats it with a new result.

    Args:
        answers: the error codes that count as success.
        limit: the number of successes that count as progress, which stops an endless generator.
        pause_ns: the time between operations while they all fail. Without it, a short outage could
            use up a generator's retries.

    Attributes:
        is_exhausted: whether the generator had no operation left when it was last polled.
    """

    def __init__(self, answers: Container[str], limit: int, pause_ns: int) -> None:
        self.is_exhausted = False
        self._answers = answers
        self._limit = limit
        self._requests: dict[int, Any] = {}
        self._succeeded: dict[Any, int] = {}
        """For each attempted request, a bit for each worker that has succeeded with it."""
        self._results: set[Any] = set()
        self._forgotten = 0
        self._forget_at = _REQUESTS_MAX
        self._progress_ns = -1
        self._is_advancing = False
        self._pause_ns = pause_ns
        self._invoked_ns = 0
        self._failures = 0

    @property
    def next_ns(self) -> int:
        """The earliest time for the next operation."""
        return self._invoked_ns + self._pause_ns if self._failures > _QUICK_FAILURES_MAX else 0

    def observe(self, event: Op, thread: int) -> None:
        if event.index < 0 or event.f == REPLICAS:  # not an operation of the workload
            return
        if event.type == "invoke":
            request = self._requests[thread] = freeze([event.f, event.key, event.value])
            self._succeeded.setdefault(request, 0)
            self._invoked_ns = event.time_ns
            if len(self._succeeded) > self._forget_at:
                self._forget_successes()
        elif (request := self._requests.pop(thread, None)) is not None:
            self._observe_completion(event, thread, request)

    def _observe_completion(self, event: Op, thread: int, request: Any) -> None:
        code = (event.error or "").partition(":")[0]
        earlier_workers = self._succeeded[request]
        if event.type == "ok" or code in self._answers or code == "no-dump":
            self._succeeded[request] |= 1 << thread
            self._failures = 0
        else:
            self._failures += 1
        is_new = self._succeeded[request] != earlier_workers
        if event.type == "ok" and not is_new:
            result = request, freeze(event.value)
            is_new = result not in self._results
            self._results.add(result)
        self._is_advancing = is_new and self._limit > 0
        if self._is_advancing:
            self._progress_ns = event.time_ns
            self._limit -= 1

    def _forget_successes(self) -> None:
        for request in self._succeeded.keys() - self._requests.values():
            if self._succeeded[request]:
                del self._succeeded[request]
                self._forgotten += 1
        self._forget_at = 2 * len(self._succeeded) + _REQUESTS_MAX

    def continues(self, begin_ns: int, end_ns: int) -> bool:
        """Whether operations remain, and were still making progress late in the given period."""
        since_ns = begin_ns if self._is_advancing else (begin_ns + end_ns) // 2
        return not self.is_exhausted and self._progress_ns > since_ns

    def shortfall(self) -> Mapping[str, Any]:
        """Return the counts for the history's end marker, or nothing if all requests succeeded."""
        failed = sum(not workers for workers in self._succeeded.values())
        if self.is_exhausted and not failed:
            return {}
        stopped = not self.is_exhausted
        return {
            "attempted": len(self._succeeded) + self._forgotten,
            "failed": failed,
            "stopped": stopped,
        }


class Tracked(Wrapper, frozen=True):
    """Reports a generator's events, and its exhaustion, to ``progress``."""

    progress: FinalProgress

    def op(self, test: Mapping[str, Any], ctx: Context) -> Offer:
        offer = super().op(test, ctx)
        self.progress.is_exhausted = offer is None
        return offer

    def _transform(self, offer: Emit, ctx: Context) -> Offer:
        op = msgspec.structs.replace(
            offer.op, time_ns=max(offer.op.time_ns, self.progress.next_ns)
        )
        return Emit(op, Tracked(offer.next, self.progress))

    def update(self, test: Mapping[str, Any], ctx: Context, event: Op) -> Generator:
        if event.process >= 0:
            self.progress.is_exhausted = False  # the generator may retry a failed operation
            self.progress.observe(event, ctx.thread(event.process))
        return super().update(test, ctx, event)
