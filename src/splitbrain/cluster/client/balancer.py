"""Replica selection: load balancing and circuit breakers.

The balancing strategies are:

    turns        round robin
    weighted     weighted round robin
    random       a random replica
    outstanding  the replica with the fewest outstanding requests
    latency      the replica with the lowest recent latency x (outstanding requests + 1);
                 an idle store's latency decays, so the store is eventually tried again
    topology     like latency, but a store at the client's site counts as four times as fast

This module does no I/O. The caller passes in times and events.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from typing import Literal

import msgspec

from splitbrain.env.random import Stream

# -- load balancing ----------------------------------------------------------------------------


BalancingStrategy = Literal["turns", "weighted", "random", "outstanding", "latency", "topology"]

_OLD_WEIGHT = 0.8
"""The weight of the previous value in the moving average of latencies."""
_LATENCY_HALF_LIFE_S = 5.0
"""The half-life of an idle store's latency estimate."""

_SAME_SITE_ADVANTAGE = 4.0
"""A store at another site must be this many times faster to be chosen."""


class _Store:
    """A client's load statistics for one store."""

    __slots__ = ("current_weight", "latency_s", "outstanding", "responded_ns")

    def __init__(self) -> None:
        self.outstanding = 0
        self.latency_s = 0.0  # zero, so that unused stores are tried first
        self.responded_ns = 0
        self.current_weight = 0.0


class Balancer:
    """One client's load balancer. Stores are identified by node name.

    Args:
        weights: each store's weight for the ``weighted`` strategy (default: 1).
    """

    def __init__(
        self, strategy: BalancingStrategy, stream: Stream, weights: Mapping[str, float] = {}
    ) -> None:
        self._strategy = strategy
        self._stream = stream
        self._weights = weights
        self._stores: dict[str, _Store] = {}

    def order(
        self, nodes: Sequence[str], shared_labels: Mapping[str, int], now_ns: int
    ) -> list[str]:
        """Return the nodes in order of preference.

        Args:
            nodes: the candidates in round-robin order, which breaks ties.
            shared_labels: the number of location labels that each node shares with the client.
        """
        if self._strategy == "turns":
            return list(nodes)
        if self._strategy == "weighted":
            return self._weighted(nodes)
        sort_keys: Mapping[str, Callable[[str], float]] = {
            "random": lambda _: self._stream.random(),
            "latency": lambda node: self._cost_s(node, now_ns),
            "topology": lambda node: (
                self._cost_s(node, now_ns) / _SAME_SITE_ADVANTAGE ** shared_labels.get(node, 0)
            ),
            "outstanding": lambda node: self._store(node).outstanding,
        }
        return sorted(nodes, key=sort_keys[self._strategy])

    def begin_request(self, node: str) -> None:
        """Record that a request is being sent to ``node``."""
        self._store(node).outstanding += 1

    def cancel_request(self, node: str) -> None:
        """Record a canceled request, without changing the store's latency estimate."""
        self._store(node).outstanding -= 1

    def end_request(self, node: str, latency_s: float, now_ns: int) -> None:
        """Record a request that completed after ``latency_s``. Failures count as timeouts."""
        store = self._store(node)
        store.outstanding -= 1
        store.responded_ns = now_ns
        store.latency_s = _OLD_WEIGHT * store.latency_s + (1 - _OLD_WEIGHT) * latency_s

    def _weighted(self, nodes: Sequence[str]) -> list[str]:
        """Smooth weighted round robin: each node gains its weight; the winner loses the total."""
        weights = {node: self._weights.get(node, 1.0) for node in nodes}
        for node, weight in weights.items():
            self._store(node).current_weight += weight
        ordered = sorted(nodes, key=lambda node: -self._store(node).current_weight)
        if ordered:
            self._store(ordered[0]).current_weight -= sum(weights.values())
        return ordered

    def _cost_s(self, node: str, now_ns: int) -> float:
        store = self._store(node)
        decay = math.exp2(-(now_ns - store.responded_ns) / 1e9 / _LATENCY_HALF_LIFE_S)
        return store.latency_s * decay * (store.outstanding + 1)

    def _store(self, node: str) -> _Store:
        if node not in self._stores:
            self._stores[node] = _Store()
        return self._stores[node]


# -- circuit breakers --------------------------------------------------------------------------


class Trip(msgspec.Struct, frozen=True, kw_only=True):
    """The conditions that open a circuit breaker, and how long it stays open.

    Attributes:
        in_a_row: open after this many consecutive failures (0: disabled).
        window: the number of recent requests that ``share`` applies to.
        share: open when at least this fraction of the recent requests failed (0: disabled).
        cooldown_s: how long the breaker stays open.
    """

    in_a_row: int = 5
    window: int = 10
    share: float = 0.0
    cooldown_s: float = 0.3


class Breaker:
    """The circuit breaker for one store.

        closed      requests are allowed until too many fail (see ``Trip``)
        open        no requests are allowed for ``cooldown_s``
        half open   one probe request is allowed; success closes the breaker, failure reopens it

    Only a lost or refused connection, a timeout and a "busy" response count as failures. Responses
    such as "not leader" and "locked" do not.

    When a request ends, the caller passes back the number that ``begin_request`` returned. This
    prevents a response to an older request from ending the current probe.
    """

    __slots__ = (
        "_consecutive_failures",
        "_current_probe",
        "_open_until_ns",
        "_probe_count",
        "_recent_failures",
        "_trip",
    )

    def __init__(self, trip: Trip) -> None:
        self._trip = trip
        self._consecutive_failures = 0
        self._recent_failures: deque[bool] = deque(maxlen=trip.window)
        self._open_until_ns: int | None = None
        self._current_probe = 0  # the number of the probe in flight, or 0
        self._probe_count = 0

    @property
    def open(self) -> bool:
        """Whether the breaker is open or half open."""
        return self._open_until_ns is not None

    def allows_request(self, now_ns: int) -> bool:
        """Return whether a request may be sent."""
        if self._open_until_ns is None:
            return True
        return now_ns >= self._open_until_ns and not self._current_probe

    def begin_request(self) -> int:
        """Record the start of a request. Return its probe number, or 0 if it is not a probe."""
        if self._open_until_ns is None or self._current_probe:
            return 0
        self._probe_count += 1
        self._current_probe = self._probe_count
        return self._current_probe

    def record_success(self, *, probe: int) -> None:
        """Record that the store responded."""
        if self._end_probe(probe):
            self.reset()
        self._consecutive_failures = 0
        self._recent_failures.append(False)

    def record_failure(self, now_ns: int, *, probe: int) -> None:
        """Record that the store was busy or did not respond."""
        self._consecutive_failures += 1
        self._recent_failures.append(True)
        if self._end_probe(probe) or (self._open_until_ns is None and self._should_trip()):
            self._open_until_ns = now_ns + int(self._trip.cooldown_s * 1e9)

    def record_cancellation(self, *, probe: int) -> None:
        """Record a canceled request, which counts as neither a success nor a failure."""
        self._end_probe(probe)

    def _end_probe(self, probe: int) -> bool:
        """End the current probe if its number is ``probe``, and return whether it was ended."""
        if not probe or probe != self._current_probe:
            return False
        self._current_probe = 0
        return True

    def _should_trip(self) -> bool:
        trip = self._trip
        if 0 < trip.in_a_row <= self._consecutive_failures:
            return True
        window_full = len(self._recent_failures) == trip.window
        return window_full and 0 < trip.share * trip.window <= sum(self._recent_failures)

    def reset(self) -> None:
        """Close the breaker after a successful probe or health check."""
        self._open_until_ns, self._current_probe, self._consecutive_failures = None, 0, 0
        self._recent_failures.clear()
