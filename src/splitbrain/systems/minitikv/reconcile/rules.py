"""Evaluates the scaling rules of a specification against the observed load.

A rule adds one store at a time. While data is still moving to the newest store, another is added
only if the load would be too high even when spread evenly. A store that was added for load is
removed when the others would stay well below every limit without it. A rule's change is not undone
until the specification's ``cooldown`` has passed.

The time until disks are full is forecast by linear regression over the total size of the data. The
size of a single store is unsuitable, because it also changes when the placement driver moves
replicas.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from statistics import fmean, linear_regression

from splitbrain.systems.minitikv.reconcile.spec import ClusterSpec, Rule
from splitbrain.systems.minitikv.reconcile.state import ClusterState, StoreState, Wish

SCALE_IN_LOAD = 0.7
"""A store is removed if the others would stay below this fraction of each limit."""
CPU_FACTOR = 1.5
"""The factor by which a rule raises a store's CPU limit."""
_SAMPLE_S = 300.0
_SAMPLES = 72
"""The forecast uses up to six hours of samples."""
_SAMPLES_MIN = 6
"""The forecast requires at least half an hour of samples."""


class Elasticity:
    """Evaluates the rules, and tracks how long each limit has been exceeded and what was requested.

    Args:
        wish: what the rules had requested before a restart.
    """

    def __init__(self, wish: Wish = Wish()) -> None:  # noqa: B008 - frozen
        self._stores = wish.stores
        self._reason = wish.reason
        self._store_added_s = self._store_removed_s = -float("inf")
        self._evaluated_s: dict[Rule, float] = {}
        self._exceeded_since_s: dict[tuple[Rule, str], float] = {}
        self._cpus: dict[str, tuple[float, str]] = {}
        self._disk_samples: deque[tuple[float, float]] = deque(maxlen=_SAMPLES)
        self._unmet_rules: dict[Rule, str] = {}
        self._resumed = wish.stores > 0

    def evaluate(self, spec: ClusterSpec, state: ClusterState, now_s: float) -> Wish:
        """Return what the rules currently request. Call this after every observation."""
        active_stores = [s for s in state.stores if s.membership in ("joining", "up")]
        if self._resumed:  # the time of the last change is unknown
            self._resumed, self._store_added_s = False, now_s
        for rule in spec.rules:
            if now_s - self._evaluated_s.get(rule, -float("inf")) < rule.every_s:
                continue
            self._evaluated_s[rule] = now_s
            self._unmet_rules.pop(rule, None)
            for store in self._overloaded_stores(rule, active_stores, now_s):
                if rule.action == "add-cpu":
                    self._add_cpu(rule, store, now_s)
                else:
                    self._add_store(spec, state, rule, store, active_stores, now_s)
        self._remove_store(spec, active_stores, now_s)
        return Wish(
            stores=self._stores,
            reason=self._reason,
            cpus=dict(self._cpus),
            full_s=self._forecast(state.stores, now_s),
            unmet="; ".join(self._unmet_rules.values()),
        )

    def _overloaded_stores(
        self, rule: Rule, stores: Iterable[StoreState], now_s: float
    ) -> list[StoreState]:
        """Return the stores that have exceeded the rule's limit long enough, highest load first."""
        overloaded: list[tuple[float, StoreState]] = []
        for store in stores:
            value = metric(rule, store)
            if value is None or value <= rule.above:
                self._exceeded_since_s.pop((rule, store.name), None)
            elif (
                now_s - self._exceeded_since_s.setdefault((rule, store.name), now_s)
                >= rule.lasting_s
            ):
                overloaded.append((value, store))
        return [store for _, store in sorted(overloaded, key=lambda pair: -pair[0])]

    def _add_store(
        self,
        spec: ClusterSpec,
        state: ClusterState,
        rule: Rule,
        store: StoreState,
        active_stores: list[StoreState],
        now_s: float,
    ) -> None:
        store_count = max(spec.stores, self._stores)
        reason = f"{_usage_text(rule, store)}, above {_value_text(rule, rule.above)}"
        if store_count >= spec.store_limit:
            self._unmet_rules.setdefault(
                rule, f"{reason}, but max_stores is {spec.store_limit}"
            )
            return
        if len(active_stores) < store_count:
            return  # the previously requested store has not started yet
        if now_s - self._store_removed_s < spec.cooldown_s:
            return
        is_high_on_average = fmean(metric(rule, s) or 0.0 for s in active_stores) > rule.above
        if state.moving and not is_high_on_average:
            return
        self._stores = store_count + 1
        self._reason = reason
        self._store_added_s = now_s

    def _add_cpu(self, rule: Rule, store: StoreState, now_s: float) -> None:
        if store.cpus:
            reason = f"{_usage_text(rule, store)}, for {rule.lasting or 'one sample'}"
            self._cpus[store.name] = (store.cpus * CPU_FACTOR, reason)
            self._exceeded_since_s[rule, store.name] = now_s  # give the new limit time to help

    def _remove_store(
        self, spec: ClusterSpec, active_stores: list[StoreState], now_s: float
    ) -> None:
        """Request one store fewer if the cooldown has passed and the rest can carry the load."""
        last_change_s = max(self._store_added_s, self._store_removed_s)
        if self._stores <= spec.stores or len(active_stores) != self._stores:
            return
        if now_s - last_change_s < spec.cooldown_s:
            return
        for rule in spec.rules:
            load = sum(metric(rule, store) or 0.0 for store in active_stores)
            limit = SCALE_IN_LOAD * rule.above * (len(active_stores) - 1)
            if rule.action == "add-store" and load > limit:
                return
        self._stores -= 1
        self._reason = f"{self._stores} stores are enough"
        self._store_removed_s = now_s

    def _forecast(self, stores: Iterable[StoreState], now_s: float) -> dict[str, float]:
        measured_stores = [store for store in stores if store.disk_size]
        used_bytes = sum(store.disk_used for store in measured_stores)
        if not used_bytes:
            return {}
        if not self._disk_samples or now_s - self._disk_samples[-1][0] >= _SAMPLE_S:
            self._disk_samples.append((now_s, used_bytes))
        growth = growth_per_s(self._disk_samples)
        return {
            store.name: max(0.0, (store.disk_size / store.disk_used - 1) / growth)
            for store in measured_stores
            if growth > 0 and store.disk_used
        }


def growth_per_s(samples: Iterable[tuple[float, float]]) -> float:
    """Return the growth per second as a fraction of the latest size, or 0 with too few samples.

    >>> growth_per_s([(600.0 * n, 100.0 + 10 * n) for n in range(11)])
    8.333333333333333e-05
    """
    times, sizes = zip(*samples, strict=True)
    if len(times) < _SAMPLES_MIN:
        return 0.0
    slope: float = linear_regression(times, sizes).slope
    return slope / float(sizes[-1])


def metric(rule: Rule, store: StoreState) -> float | None:
    """Return the store's value for the rule's metric, or None if it is unknown."""
    if rule.metric == "regions":
        return store.regions
    return store.disk if rule.metric == "disk" else store.cpu


def _usage_text(rule: Rule, store: StoreState) -> str:
    value = _value_text(rule, metric(rule, store) or 0.0)
    if rule.metric == "regions":
        return f"{store.name} has {value} regions"
    return f"{'disk' if rule.metric == 'disk' else 'CPU'} usage on {store.name} is {value}"


def _value_text(rule: Rule, value: float) -> str:
    return f"{value:,.0f}" if rule.metric == "regions" else f"{100 * value:.4g}%"
