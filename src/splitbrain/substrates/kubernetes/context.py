"""What the parts of one testbed share."""

from __future__ import annotations

import time
from typing import Any

from splitbrain.contracts.shared_options import RunOptions
from splitbrain.contracts.testbed import NodeCrash, RunInfo
from splitbrain.substrates.kubernetes.helper import Helpers
from splitbrain.substrates.kubernetes.helper_patch import read_patch
from splitbrain.substrates.kubernetes.kubectl import Kubectl
from splitbrain.substrates.kubernetes.needs import Needs
from splitbrain.substrates.kubernetes.options import READY_S, KubernetesOptions
from splitbrain.substrates.kubernetes.own_pods import OwnPods
from splitbrain.substrates.kubernetes.tasks import Tasks
from splitbrain.substrates.real.testbed import RunFiles


class Context:
    """The connections and records of one run.

    Attributes:
        ready_s: how long a pod may take to become ready.
        crashes: the crashes that the driver has not collected yet.
        pod_events: the node and the value of each ``pod-event`` that it has not collected yet.
    """

    def __init__(self, run: RunInfo) -> None:
        self.run = run
        self.options = options = KubernetesOptions.of(run.spec)
        self.needs = Needs.of(run.spec)
        self.ready_s = RunOptions.of(run.spec, ready_seconds=READY_S).ready_seconds
        self.kubectl = Kubectl(options.context, label=run.label)
        patch = read_patch(options.helper_patch)
        self.files = RunFiles(run)
        self.tasks = Tasks()
        self.own_pods = OwnPods(
            self.kubectl,
            options.helper_namespace,
            options.helper_image,
            self.tasks,
            self.files.log("helper-pods"),
            patch=patch,
            is_privileged=options.privileged,
        )
        self.helpers = Helpers(self.own_pods, self.tasks)
        self.crashes: list[NodeCrash] = []
        self.pod_events: list[tuple[str | None, dict[str, Any]]] = []
        self._start_ns = time.monotonic_ns()

    def time_ns(self) -> int:
        return time.monotonic_ns() - self._start_ns

    def record(self, node: str | None, kind: str, text: str, **fields: Any) -> None:
        """Add an event to the history. ``checkers.runs.pod_events`` lists the kinds."""
        self.pod_events.append((node, {"kind": kind, "text": text, **fields}))
