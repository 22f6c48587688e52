"""The control loop, which repeatedly observes a cluster and takes the next step towards its spec.

A :class:`Platform` hides how and where nodes run. A failed step is reported, and the next round
starts from a fresh observation.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, Protocol

import msgspec

from splitbrain.contracts.settings import duration_text
from splitbrain.errors import CannotError
from splitbrain.systems.minitikv.reconcile.plan import ReconcileStep, next_step, status
from splitbrain.systems.minitikv.reconcile.rules import Elasticity
from splitbrain.systems.minitikv.reconcile.spec import ClusterSpec
from splitbrain.systems.minitikv.reconcile.state import ClusterState, StoreState, Wish

_RETRY_S = 5.0
"""How long to wait before a failed step is retried."""
_FULL_SOON_S = (86_400.0, 3_600.0)
"""A warning is reported when a disk is forecast to be full within each of these times."""


class Platform(Protocol):
    """Runs the nodes of a cluster."""

    async def observe(self) -> ClusterState:
        """Return the current state of the cluster."""

    async def execute(self, step: ReconcileStep) -> None:
        """Start a step. Its effect appears in later observations.

        Raises:
            CannotError, OSError, ValueError: the step could not be started.
        """


class Reconciler:
    """The control loop for one cluster.

    Args:
        spec: the desired state. The attribute may be changed at any time.
        report: called with a message for each step, each failure, and each disk that will soon be
            full.
        now_s: a monotonic clock, in seconds.
        wish: the value of ``state.wish`` before a restart.

    Attributes:
        state: the most recently observed state.
    """

    def __init__(
        self,
        platform: Platform,
        spec: ClusterSpec,
        report: Callable[[str], None],
        now_s: Callable[[], float],
        wish: Wish = Wish(),  # noqa: B008 - frozen
    ) -> None:
        self.spec = spec
        self.state = ClusterState()
        self._platform = platform
        self._report = report
        self._now_s = now_s
        self._elasticity = Elasticity(wish)
        self._failed_step: tuple[str, str] | None = None
        self._failed_s = 0.0
        self._warned_limits_s: set[float] = set()
        self._reported_unmet = False

    @property
    def status(self) -> str:
        """The status at the last observation; see ``plan.status``."""
        return status(self.spec, self.state)

    async def round(self) -> ReconcileStep | None:
        """Observe the cluster once, and take the next step if there is one."""
        state = await self._platform.observe()
        wish = self._elasticity.evaluate(self.spec, state, self._now_s())
        self.state = state = msgspec.structs.replace(state, wish=wish)
        self._warn(wish)
        step = next_step(self.spec, state)
        if step is None or self._has_just_failed(step):
            return None
        try:
            await self._platform.execute(step)
        except (CannotError, OSError, ValueError) as error:
            attempt = (step.action, step.node)
            if attempt != self._failed_step:
                self._report(f"{step} (this step failed and will be retried: {error})")
            self._failed_step, self._failed_s = attempt, self._now_s()
            return None
        self._failed_step = None
        self._report(str(step))
        return step

    def _has_just_failed(self, step: ReconcileStep) -> bool:
        """Whether this step failed less than :data:`_RETRY_S` ago."""
        retry_s = self._failed_s + _RETRY_S
        return (step.action, step.node) == self._failed_step and self._now_s() < retry_s

    async def run(self, sleep: Callable[[float], Awaitable[None]], every_s: float) -> None:
        """Run a round every ``every_s`` seconds, forever."""
        while True:
            await self.round()
            await sleep(every_s)

    def _warn(self, wish: Wish) -> None:
        """Report each problem that no step can solve, but only once."""
        if wish.unmet and not self._reported_unmet:
            self._report(wish.unmet)
        self._reported_unmet = bool(wish.unmet)
        if not wish.full_s:
            return
        remaining_s, name = min((seconds, name) for name, seconds in wish.full_s.items())
        for limit_s in _FULL_SOON_S:
            if remaining_s > 2 * limit_s:
                self._warned_limits_s.discard(limit_s)
            elif remaining_s <= limit_s and limit_s not in self._warned_limits_s:
                self._warned_limits_s.add(limit_s)
                self._report(f"the disk of {name} will be full in {duration_text(remaining_s)}")


_CHANGES: dict[str, dict[str, Any]] = {
    "restart": {"ended": False, "silent_s": 0.0},
    "stop-store": {"ended": True},
    "drain-store": {"membership": "gone", "regions": 0},
    "keep-store": {"membership": "up"},
}
"""How each action changes the state of its node."""


def predict_steps(
    spec: ClusterSpec, state: ClusterState, steps_max: int = 1000
) -> list[ReconcileStep]:
    """Return the steps that would be taken if each one succeeds and nothing else happens.

    >>> from splitbrain.systems.minitikv.reconcile.spec import spec_of
    >>> from splitbrain.systems.minitikv.reconcile.state import Spare, StoreState
    >>> three = tuple(StoreState(name=f"n{number}") for number in (1, 2, 3))
    >>> state = ClusterState(stores=three, spares=(Spare(name="n4"),))
    >>> [str(step) for step in predict_steps(spec_of({"stores": 4}), state)]
    ['add store n4: the cluster has 3 of 4 stores']
    """
    steps: list[ReconcileStep] = []
    while len(steps) < steps_max and (step := next_step(spec, state)) is not None:
        steps.append(step)
        state = state_after(step, state)
    return steps


def state_after(step: ReconcileStep, state: ClusterState) -> ClusterState:
    """Return the state after a step has taken effect and all its data has been moved."""
    replace = msgspec.structs.replace
    if step.action == "add-store":
        spares = tuple(spare for spare in state.spares if spare.name != step.node)
        store = StoreState(name=step.node, site=step.site)
        return replace(state, stores=(*state.stores, store), spares=spares)
    if step.action == "remove-store":
        return replace(state, stores=tuple(s for s in state.stores if s.name != step.node))
    changes = _CHANGES.get(step.action) or {"cpus": step.cpus}
    return replace(
        state,
        drivers=tuple(
            replace(driver, **changes) if driver.name == step.node else driver
            for driver in state.drivers
        ),
        stores=tuple(
            replace(store, **changes) if store.name == step.node else store
            for store in state.stores
        ),
    )
