"""Rate-limited warnings about bad input, written to a node's log.

At most one warning of each kind is logged every ten seconds, by the node's clock. The next warning
that is logged includes the number that were suppressed.

    >>> from types import SimpleNamespace
    >>> clock = SimpleNamespace(now_ns=0, monotonic_ns=lambda: clock.now_ns)
    >>> log = RateLimitedLog(SimpleNamespace(clock=clock, log=print))
    >>> log.warn("odd", "3 is odd")
    3 is odd
    >>> log.warn("odd", "5 is odd")
    >>> clock.now_ns = PERIOD_NS
    >>> log.warn("odd", "7 is odd")
    7 is odd (similar warnings suppressed: 1)
"""

from __future__ import annotations

from collections import Counter
from typing import Any

from splitbrain.cluster.messages import EntryTooLarge, EpochNotMatch
from splitbrain.env import Env

PERIOD_NS = 10 * 10**9
"""The minimum interval between two warnings of the same kind."""


class RateLimitedLog:
    """Logs the warnings of one component of a node."""

    def __init__(self, env: Env) -> None:
        self._env = env
        self._written_ns: dict[str, int] = {}
        self._suppressed_counts: Counter[str] = Counter()

    def warn(self, kind: str, text: str) -> None:
        """Log ``text``, unless a warning of this ``kind`` was logged within the last period."""
        now_ns = self._env.clock.monotonic_ns()
        written_ns = self._written_ns.get(kind)
        if written_ns is not None and now_ns - written_ns < PERIOD_NS:
            self._suppressed_counts[kind] += 1
            return
        self._written_ns[kind] = now_ns
        suppressed = self._suppressed_counts.pop(kind, 0)
        self._env.log(
            f"{text} (similar warnings suppressed: {suppressed})" if suppressed else text
        )

    def warn_rejected(self, request: Any, error: Any) -> None:
        """Log a warning if a request was rejected with an ``error`` that the client caused."""
        name, context = type(request).__name__, request.context
        if isinstance(error, EntryTooLarge):
            text = f"of {error.size} bytes (the limit is {error.limit})"
            self.warn("too-large", f"region {context.region_id}: rejected a {name} {text}")
        elif isinstance(error, EpochNotMatch):
            request_epoch = f"{context.conf_version}.{context.version}"
            text = (
                f"for epoch {request_epoch} (the current epoch is "
                f"{error.conf_version}.{error.version})"
            )
            self.warn("stale-epoch", f"region {context.region_id}: rejected a {name} {text}")
