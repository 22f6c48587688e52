"""Chooses among the replicas that may serve a request: load balancing, and circuit breakers.

The balancing strategies are:

    turns        round robin
    weighted     weighted round robin
    random       a random one
    outstanding  the one with the fewest outstanding requests
    latency      the one with the least (recent latency x (outstanding requests + 1)); the latency of a
                 store without requests decays, so that it is tried again
    topology     as latency, but a store in the client's own site counts as four times as fast

Pure: times and events are passed in.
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
"""Weight of the old average when a new latency is added."""
_LATENCY_HALF_LIFE_S = 5.0
"""Half-life of a latency while the store gets no requests."""

_SAME_SITE_ADVANTAGE = 4.0
"""A store in another site has to be this many times faster to be chosen."""


class _Store:
    """What a client knows of one store."""

    __slots__ = ("answered_ns", "current_weight", "latency_s", "outstanding")

    def __init__(self) -> None:
        self.outstanding = 0
        self.latency_s = 0.0  # a store that never had a request comes first
        self.answered_ns = 0
        self.current_weight = 0.0


class Balancer:
    """The balancer of one client; stores are identified by the names of their nodes.

    Args:
        weights: for ``weighted``; a store without one has 1.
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
        """These nodes, the best one first.

        Args:
            nodes: the candidates in round-robin order, which decides between equal ones.
            shared_labels: how many location labels each node shares with the client.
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
        """Count a request that is sent to this node now."""
        self._store(node).outstanding += 1

    def cancel_request(self, node: str) -> None:
        """The client has cancelled a request, which says nothing about the store."""
        self._store(node).outstanding -= 1

    def end_request(self, node: str, latency_s: float, now_ns: int) -> None:
        """A request was answered after ``latency_s``; a failure counts as a timeout."""
        store = self._store(node)
        store.outstanding -= 1
        store.answered_ns = now_ns
        store.latency_s = _OLD_WEIGHT * store.latency_s + (1 - _OLD_WEIGHT) * latency_s

    def _weighted(self, nodes: Sequence[str]) -> list[str]:
        """Smooth weighted round robin: all nodes gain their weight, the chosen one loses the sum."""
        weights = {node: self._weights.get(node, 1.0) for node in nodes}
        for node, weight in weights.items():
            self._store(node).current_weight += weight
        ordered = sorted(nodes, key=lambda node: -self._store(node).current_weight)
        if ordered:
            self._store(ordered[0]).current_weight -= sum(weights.values())
        return ordered

    def _cost_s(self, node: str, now_ns: int) -> float:
        store = self._store(node)
        decay = math.exp2(-(now_ns - store.answered_ns) / 1e9 / _LATENCY_HALF_LIFE_S)
        return store.latency_s * decay * (store.outstanding + 1)

    def _store(self, node: str) -> _Store:
        if node not in self._stores:
            self._stores[node] = _Store()
        return self._stores[node]


# -- circuit breakers --------------------------------------------------------------------------


class Trip(msgspec.Struct, frozen=True, kw_only=True):
    """What opens a breaker, and for how long.

    Attributes:
        in_a_row: this number of consecutive failures opens it; 0: they do not.
        window: number of latest requests for ``share``.
        share: this share of failures among them, or more, opens it; 0: it does not.
        cooldown_s: how long it stays open.
    """

    in_a_row: int = 5
    window: int = 10
    share: float = 0.0
    cooldown_s: float = 0.3


class Breaker:
    """The breaker of one store.

    The caller keeps the number that ``begin_request`` returns until the request ends, so that the
    answer to an older request does not end the current probe.

        closed      requests pass; several failures in a row, or a share of the latest requests, open it
        open        no request passes for ``cooldown_s``
        half open   then one request passes, the probe: its success closes the breaker, its failure
                    opens it again

    Only a lost or refused connection, a timeout and "busy" are failures, not answers such as "not
    leader" or "locked".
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
        self._current_probe = 0  # its number; 0: none is in flight
        self._probe_count = 0

    @property
    def open(self) -> bool:
        """Whether it is open or half open."""
        return self._open_until_ns is not None

    def allows_request(self, now_ns: int) -> bool:
        """Whether a request may be sent."""
        if self._open_until_ns is None:
            return True
        return now_ns >= self._open_until_ns and not self._current_probe

    def begin_request(self) -> int:
        """Count a request that is sent now; its number if it is a probe, else 0."""
        if self._open_until_ns is None or self._current_probe:
            return 0
        self._probe_count += 1
        self._current_probe = self._probe_count
        return self._current_probe

    def record_success(self, *, probe: int) -> None:
        """The store has answered."""
        if self._end_probe(probe):
            self.reset()
        self._consecutive_failures = 0
        self._recent_failures.append(False)

    def record_failure(self, now_ns: int, *, probe: int) -> None:
        """The store has not answered, or was busy."""
        self._consecutive_failures += 1
        self._recent_failures.append(True)
        if self._end_probe(probe) or (self._open_until_ns is None and self._should_trip()):
            self._open_until_ns = now_ns + int(self._trip.cooldown_s * 1e9)

    def record_cancellation(self, *, probe: int) -> None:
        """The client has cancelled the request, which says nothing about the store."""
        self._end_probe(probe)

    def _end_probe(self, probe: int) -> bool:
        """End the current probe if this is its number, and return whether it is."""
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
        """Close the breaker: a probe or a health check has succeeded."""
        self._open_until_ns, self._current_probe, self._consecutive_failures = None, 0, 0
        self._recent_failures.clear()
