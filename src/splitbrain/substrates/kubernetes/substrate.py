"""The ``kubernetes`` substrate. Its methods import the rest of the package when they are called."""

from __future__ import annotations

import shutil
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final, TypeVar, cast, final

from splitbrain.contracts.endpoint_hosts import addresses_in
from splitbrain.contracts.fault import BETWEEN_NODES, Fault
from splitbrain.contracts.shared_options import RunOptions
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.substrate_capabilities import (
    DescribesPlan,
    FindsNodes,
    InspectsLastingNodes,
    LastingNodes,
    LimitsFaults,
    LimitsTests,
    QualifiesAvailability,
)
from splitbrain.contracts.testbed import RunInfo, Testbed
from splitbrain.env.platforms import platform_problem
from splitbrain.env.tasks import run_loop
from splitbrain.errors import RequestError, Unsupported
from splitbrain.substrates.kubernetes.needs import (
    LINK_FAULTS,
    NO_CLIENT_LINKS,
    NO_KUBECTL,
    REPLACING_FAULTS,
    SIGNAL_FAULTS,
)
from splitbrain.substrates.kubernetes.options import KubernetesOptions

if TYPE_CHECKING:
    from splitbrain.substrates.kubernetes.storage import Storage

T = TypeVar("T")

_LINK_KINDS: Final = BETWEEN_NODES - {Fault.STALE}
_KINDS: Final = _LINK_KINDS | {Fault.KILL, Fault.PAUSE}
_OTHER_FAULTS: Final = (
    "splitbrain does not change the disks, clocks, limits or configuration of existing pods. Use "
    "kill, pause, partition, network, delete, evict or restart"
)


@final
class KubernetesSubstrate(
    FindsNodes,
    LimitsFaults,
    LimitsTests,
    DescribesPlan,
    InspectsLastingNodes,
    QualifiesAvailability,
):
    """Uses the pods of an existing database as nodes, and injects faults from helper pods."""

    name = "kubernetes"
    nodes_noun = "pods"
    availability_note = "available; to check a cluster, add --dry-run to your test"

    @property
    def supports(self) -> frozenset[Fault]:
        return frozenset(Fault) - self.missing.keys()

    @property
    def missing(self) -> Mapping[Fault, str]:
        if problem := platform_problem("the substrate kubernetes"):
            return dict.fromkeys(Fault, problem)
        if shutil.which("kubectl") is None:
            return dict.fromkeys(Fault, NO_KUBECTL)
        reasons = {kind: _OTHER_FAULTS for kind in Fault if kind not in _KINDS}
        return {**reasons, Fault.CLIENT_LINKS: NO_CLIENT_LINKS}

    def impossible(self, spec: TestSpec) -> Mapping[Fault, str]:
        reasons: dict[Fault, str] = {}
        for storage in _storages(spec):
            pod, no_stalls = storage.pod, storage.why_no_stalls()
            of_pod = dict.fromkeys(_LINK_KINDS, pod.why_no_link_faults() or no_stalls)
            of_pod[Fault.PAUSE] = pod.why_no_signals() or no_stalls
            of_pod[Fault.KILL] = storage.why_no_kills()
            reasons |= {kind: reason for kind, reason in of_pod.items() if reason}
        return reasons

    def why_not(self, spec: TestSpec, fault: str) -> str:
        if fault in LINK_FAULTS | SIGNAL_FAULTS:
            return ""
        if fault not in REPLACING_FAULTS:
            return _OTHER_FAULTS
        reasons = (storage.why_no_deletion() for storage in _storages(spec))
        return next(filter(None, reasons), "")

    def reject_unsuitable(self, spec: TestSpec, *, is_proxied: bool) -> None:
        options = KubernetesOptions.of(spec)
        options.validate()
        if not spec.has_endpoints:
            raise RequestError(
                "--on kubernetes tests a database that already runs. Add --system, and --endpoints "
                "with its address in the namespace, such as postgresql://USER@SERVICE/DB",
                setting="on",
            )
        count = len(addresses_in(RunOptions.of(spec).endpoints or ""))
        if count > len(spec.nodes):
            raise RequestError(
                f"--endpoints has {count} addresses, but the number of pods is only "
                f"{len(spec.nodes)}. Select all pods, or remove some addresses",
                setting="endpoints",
            )
        if options.uses_relay and not is_proxied:
            raise Unsupported(
                f"the clients of {spec.system} connect to the servers directly, so they cannot use "
                "the relay pod. Run splitbrain inside the cluster, or add --option "
                "kubernetes.clients=direct if this machine can reach the pods by their names"
            )

    def lasting_nodes(self, example: TestSpec, faults: Sequence[str]) -> LastingNodes:
        from splitbrain.substrates.kubernetes.hunted_pods import HuntedPods

        pods = HuntedPods(example, faults)
        pods.require_permissions()
        return pods

    def existing_nodes(self, options: Mapping[str, Any]) -> tuple[str, ...]:
        from splitbrain.substrates.kubernetes.selection import select

        return select(KubernetesOptions.of(options)).nodes

    def plan_lines(self, spec: TestSpec) -> Sequence[str]:
        from splitbrain.substrates.kubernetes.dry_run import plan_lines

        return plan_lines(spec)

    def run(self, main: Callable[[], Awaitable[T]]) -> T:
        return run_loop(cast("Coroutine[Any, Any, T]", main()))

    async def open(self, run: RunInfo) -> Testbed:
        from splitbrain.substrates.kubernetes.testbed import PodTestbed

        return await PodTestbed(run).open()


def _storages(spec: TestSpec) -> Iterable[Storage]:
    """Inspect the selected pods. The specs of ``doctor`` and ``list`` select none."""
    from splitbrain.substrates.kubernetes.selection import select
    from splitbrain.substrates.kubernetes.volume_usage import inspect_storage

    options = KubernetesOptions.of(spec)
    if not options.namespace:
        return ()
    return inspect_storage(select(options).pods, options, is_preliminary=True).values()
