"""The pods of a hunt on Kubernetes, which each run inherits from the previous one."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from splitbrain.contracts.shared_options import RunOptions
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.substrate_capabilities import LastingNodes
from splitbrain.errors import HostError
from splitbrain.substrates.kubernetes import permissions
from splitbrain.substrates.kubernetes.kubectl import Kubectl
from splitbrain.substrates.kubernetes.needs import Needs
from splitbrain.substrates.kubernetes.options import READY_S, KubernetesOptions
from splitbrain.substrates.kubernetes.pods import Pod, by_node, why_not_ready
from splitbrain.substrates.kubernetes.selection import select


class HuntedPods(LastingNodes):
    """The pods that were selected when the hunt began.

    Args:
        example: any configuration of the hunt.
        faults: all faults that the hunt can inject.
    """

    def __init__(self, example: TestSpec, faults: Sequence[str]) -> None:
        self._spec = replace(example, nemesis=tuple(faults))
        self._options = KubernetesOptions.of(example)
        self._kubectl = Kubectl(self._options.context)
        self._selection = select(self._options)
        self.ready_s = RunOptions.of(example, ready_seconds=READY_S).ready_seconds

    def require_permissions(self) -> None:
        """Raise HostError if any run of the hunt would be missing a permission."""
        required = permissions.required(self._options, Needs.of(self._spec))
        if denied := permissions.denied(self._kubectl, required):
            faults = ",".join(self._spec.nemesis) or "none"
            raise HostError(
                f"this hunt needs permissions that the context {self._options.context} does not "
                f"have: {', '.join(map(str, denied))}. Choose fewer faults with --nemesis. To "
                "print roles that grant the permissions, pass the same system, pods and endpoints "
                f"to: splitbrain run {self._spec.workload} --nemesis {faults} --dry-run"
            )
        permissions.require_consent(self._kubectl, self._options, Needs.of(self._spec))

    def covers(self, spec: TestSpec) -> bool:
        is_same = _location_of(spec) == _location_of(self._spec)
        return is_same and set(spec.nemesis) <= set(self._spec.nemesis)

    def why_not_ready(self) -> str:
        try:
            listed = map(Pod.of, self._kubectl.get_blocking(self._selection.url)["items"])
        except HostError as error:
            return str(error)
        controller = self._selection.controller
        pods = by_node(pod for pod in listed if controller in ("", pod.controller))
        if problem := why_not_ready(pods, self._spec):
            return problem
        if added := [pod.name for node, pod in pods.items() if node not in self._spec.nodes]:
            return f"the selection also contains {', '.join(added)}"
        return ""


def _location_of(spec: TestSpec) -> tuple[object, ...]:
    options = map(spec.options.get, KubernetesOptions.declarations())
    return spec.nodes, *options
