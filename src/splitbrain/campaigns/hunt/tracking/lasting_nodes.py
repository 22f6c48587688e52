"""What a hunt does differently if no run gets a new cluster."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence

from splitbrain.campaigns.hunt.outcomes.findings import Failure
from splitbrain.campaigns.hunt.tracking.policies import RealPolicy
from splitbrain.campaigns.hunt.tracking.state import HuntState
from splitbrain.campaigns.hunt.workers.tasks import Reply, Task
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.substrate_capabilities import LastingNodes
from splitbrain.runner.run import BrokenRun

_POLL_S = 2.0
_ERRORS_MAX = 3
_OVERTIME_S = 120.0
"""For how long after its time limit a hunt may wait for the nodes."""


class LastingNodesPolicy(RealPolicy):
    """Starts a task only when all nodes are ready, and ends the hunt if the cluster stays broken.

    A run is also drawn only then, because its configuration depends on the list of nodes.
    """

    def __init__(self, state: HuntState, fixed: frozenset[str], nodes: LastingNodes) -> None:
        super().__init__(state, fixed)
        self._nodes = nodes
        self._next_poll_s = 0.0
        self._deadline_s: float | None = None
        self._errors = 0
        """The number of consecutive runs with an error that another seed would not avoid."""

    def may_repeat(self, spec: TestSpec) -> bool:
        return self._nodes.covers(spec)

    def are_nodes_ready(self) -> bool:
        state = self._state
        if state.seconds < self._next_poll_s:
            return False
        problem = self._nodes.why_not_ready()
        self._next_poll_s = state.seconds + _POLL_S
        if not problem:
            self._deadline_s = None
        elif self._deadline_s is None:
            self._deadline_s = state.seconds + self._nodes.ready_s
            state.complain_once(f"waiting for the cluster, because {problem}")
        elif state.seconds > self._deadline_s:
            self.unsupported = (
                f"the cluster is not ready after {self._nodes.ready_s:g} s, because {problem}. "
                "Repair it, or allow more time with --option ready-seconds=N"
            )
        return not problem

    def review(self, task: Task, reply: Reply, failures: Sequence[Failure]) -> str:
        run = reply.value
        if isinstance(run, BrokenRun) and not (run.depends_on_seed or run.unsupported):
            self._errors += 1
            if self._errors >= _ERRORS_MAX:
                self.unsupported = (
                    f"{self._errors} runs in a row could not use the cluster. The last error "
                    f"was: {run.sentence}"
                )
        else:
            self._errors = 0
        return super().review(task, reply, failures)

    def finish(self, is_stopped: Callable[[], bool]) -> None:
        """Wait for the nodes, because a run that the time limit interrupts does not."""
        state = self._state
        end_s = min(state.seconds + self._nodes.ready_s, state.request.seconds + _OVERTIME_S)
        while not self.unsupported and (problem := self._nodes.why_not_ready()):
            if is_stopped() or state.seconds >= end_s:
                state.complain(f"the cluster has not recovered yet: {problem}")
                return
            state.complain_once(f"waiting for the cluster, because {problem}")
            time.sleep(_POLL_S)
