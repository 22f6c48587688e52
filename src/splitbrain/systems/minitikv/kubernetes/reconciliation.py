"""One reconciliation of a cluster: observe it, take the next step, and compute the new status.

A rejected or lost call is harmless, because each reconciliation starts from a fresh observation.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from typing import Any

import msgspec
from msgspec.structs import replace

from splitbrain.cluster.messages.pd_types import StoreState
from splitbrain.errors import Definite, RequestError
from splitbrain.systems.minitikv.kubernetes import objects, rollout
from splitbrain.systems.minitikv.kubernetes.api import (
    Api,
    ApiError,
    PlacementDriver,
    open_driver,
)
from splitbrain.systems.minitikv.kubernetes.objects import (
    NODE_LABEL,
    PORT,
    Object,
    Owner,
    condition,
    is_deleted,
)
from splitbrain.systems.minitikv.kubernetes.observed import NodeStatus, Observation, observe
from splitbrain.systems.minitikv.kubernetes.resource import (
    KIND,
    ResourceSpec,
    check_cluster_name,
    read_resource_spec,
)
from splitbrain.systems.minitikv.kubernetes.status import (
    Condition,
    camel,
    conditions,
    status_of,
)
from splitbrain.systems.minitikv.reconcile.plan import ReconcileStep, next_step
from splitbrain.systems.minitikv.reconcile.rules import Elasticity
from splitbrain.systems.minitikv.reconcile.spec import (
    ClusterSpec,
    InvalidSpec,
    check_change,
    member_names,
    store_names,
)
from splitbrain.systems.minitikv.reconcile.state import ClusterState

PODS, CLAIMS, SERVICES = "pods", "persistentvolumeclaims", "services"


class Objects(msgspec.Struct, frozen=True):
    """The API objects of one cluster."""

    pods: Sequence[Object]
    claims: Sequence[Object]
    services: Sequence[Object]

    def name_conflict(self, owner: Owner) -> Condition | None:
        """Return a ``Degraded`` condition if objects with the cluster's names have another owner."""
        orphans, leftovers = [], []
        for item in (*self.pods, *self.claims, *self.services):
            references = item["metadata"].get("ownerReferences", ())
            uids = [entry["uid"] for entry in references if entry["kind"] == KIND]
            if not uids:
                orphans.append(item["metadata"]["name"])
            elif owner.uid not in uids:
                leftovers.append(item["metadata"]["name"])
        if orphans:
            message = (
                "these objects already exist and do not belong to this cluster: "
                f"{', '.join(sorted(set(orphans)))}. Delete them, or choose another name."
            )
            return Condition(True, "NameTaken", message)
        if leftovers:
            names = ", ".join(sorted(set(leftovers)))
            message = (
                f"waiting for the objects of an earlier cluster named {owner.name} to be "
                f"deleted: {names}"
            )
            return Condition(False, "Waiting", message)
        return None


async def list_objects(api: Api, owner: Owner) -> Objects:
    """Return the cluster's objects, ignoring unrelated objects that carry its label."""
    return Objects(
        list(filter(owner.is_named_as_part, await api.list(PODS))),
        list(filter(owner.is_named_as_part, await api.list(CLAIMS))),
        [item for item in await api.list(SERVICES) if item["metadata"]["name"] == owner.name],
    )


class Reconciliation:
    """Observes one cluster once, and takes the next step.

    Args:
        image: the container image of the cluster's nodes.
        body: the custom resource.
        elasticity: the state of the scaling rules for this cluster.
    """

    def __init__(
        self,
        api: Api,
        owner: Owner,
        image: str,
        body: Mapping[str, Any],
        elasticity: Elasticity,
    ) -> None:
        self._api = api
        self._owner = owner
        self._image = image
        # Read every field now, because kopf's body changes whenever the resource does.
        self._raw_spec = body.get("spec") or {}
        self._generation = body["metadata"].get("generation", 0)
        self._elasticity = elasticity
        self._old_status: Mapping[str, Any] = body.get("status") or {}
        self.events: list[tuple[str, str, str]] = []
        """Type, reason and message of each event to be posted."""

    async def run(self) -> dict[str, Any]:
        """Observe, act, and return the new status."""
        status = await self._reconcile()
        old, new = (
            condition(each.get("conditions", ()), "Degraded")
            for each in (self._old_status, status)
        )
        if new["status"] == "True" and new["message"] != old.get("message"):
            self.events.append(("Warning", new["reason"], new["message"]))
        return status

    async def _reconcile(self) -> dict[str, Any]:
        spec, problem = self._choose_spec()
        if spec is None:
            assert problem is not None, "a missing spec always comes with a problem"
            return self._halted_status(problem, ready=False, progressing=False)
        try:
            items = await list_objects(self._api, self._owner)
        except ApiError as error:
            problem = Condition(True, "Refused", str(error))
            return self._halted_status(problem, ready=None, progressing=None)
        if (conflict := items.name_conflict(self._owner)) is not None:
            return self._halted_status(conflict, ready=False, progressing=True)
        is_created = "applied" in self._old_status
        async with open_driver(member_addresses(items.pods, spec)) as driver:
            observation = await self._observe(spec, items, driver)
            try:
                if not items.services:
                    await self._api.create(SERVICES, objects.service(self._owner))
                if not is_created:
                    for node in _first_nodes(spec):
                        await self._create_missing_claim(node, spec, items)
                    is_created = True  # a later step retries any Pod that is rejected now
                    await self._create_first_pods(spec, observation)
                elif (step := rollout.next_step(spec, observation)) is not None:
                    await self._execute(step, spec, observation, items, driver)
            except (ApiError, Definite) as error:
                problem = problem or Condition(True, "Refused", str(error))
        new_status = status_of(
            spec, observation, problem, self._old_status, self._generation, datetime.now(UTC)
        )
        if not is_created:  # no Pod exists, so every field of the spec may still change
            del new_status["applied"]
        return new_status

    async def _observe(
        self, spec: ResourceSpec, items: Objects, driver: PlacementDriver
    ) -> Observation:
        topology, now = await driver.topology(), datetime.now(UTC)
        old_nodes = msgspec.convert(self._old_status.get("nodes", []), tuple[NodeStatus, ...])
        observation = observe(spec, items.pods, items.claims, topology, old_nodes, now)
        wish = self._elasticity.evaluate(spec, observation.state, now.timestamp())
        state = replace(observation.state, wish=wish)
        return replace(observation, state=_skip_deleted(spec, state, items))

    # -- the spec --------------------------------------------------------------------------------

    def _choose_spec(self) -> tuple[ResourceSpec | None, Condition | None]:
        """Return the latest valid spec, and the problem with the newest spec if it is invalid."""
        try:
            check_cluster_name(self._owner.name)
        except RequestError as error:
            return None, Condition(True, "InvalidName", str(error))
        applied = self._old_status.get("applied")
        old_spec = None if applied is None else msgspec.json.decode(applied, type=ResourceSpec)
        try:
            new_spec = read_resource_spec(self._raw_spec)
            if old_spec is not None:
                check_change(old_spec, new_spec)
        except InvalidSpec as error:
            return old_spec, Condition(True, "InvalidSpec", str(error))
        return new_spec, None

    def _halted_status(
        self, reason: Condition, *, ready: bool | None, progressing: bool | None
    ) -> dict[str, Any]:
        """Return the status for a cluster that cannot be observed, or must not be changed yet."""
        conditions_by_type = {
            "Ready": replace(reason, holds=ready),
            "Progressing": replace(reason, holds=progressing),
            "Degraded": reason,
        }
        old_conditions = self._old_status.get("conditions", ())
        return {
            **{key: value for key, value in self._old_status.items() if key != "readyStores"},
            "observedGeneration": self._generation,
            "message": reason.message,
            "conditions": conditions(
                conditions_by_type, old_conditions, self._generation, datetime.now(UTC)
            ),
        }

    # -- steps -----------------------------------------------------------------------------------

    async def _create_missing_claim(
        self, node: str, spec: ResourceSpec, items: Objects
    ) -> None:
        if not _node_objects(node, items.claims):
            await self._api.create(CLAIMS, objects.claim(self._owner, spec, node))

    async def _create_first_pods(self, spec: ResourceSpec, observation: Observation) -> None:
        missing_nodes = [node for node in _first_nodes(spec) if node not in observation.pods]
        for node in missing_nodes:
            await self._create_pod(node, spec, observation)
        if not missing_nodes:  # the Pods exist, but the body still has the old status
            return
        node_counts = (
            f"{spec.stores} stores and {spec.placement_drivers} placement driver members"
        )
        self.events.append(("Normal", "Created", f"created {node_counts}"))

    async def _create_pod(
        self, node: str, spec: ResourceSpec, observation: Observation
    ) -> None:
        """Create only the Pod. If its claim is gone, it stays pending instead of starting empty."""
        pod = objects.pod(self._owner, spec, node, observation.last, self._image)
        await self._api.create(PODS, pod)

    async def _execute(
        self,
        step: ReconcileStep,
        spec: ResourceSpec,
        observation: Observation,
        items: Objects,
        driver: PlacementDriver,
    ) -> None:
        pods = _node_objects(step.node, items.pods)
        claims = _node_objects(step.node, items.claims)
        if step.action == "add-store":
            await self._create_missing_claim(step.node, spec, items)
            if not pods:
                await self._create_pod(step.node, spec, observation)
        elif step.action == "restart" and not pods:
            await self._create_pod(step.node, spec, observation)
        elif step.action == "restart":  # the next reconciliation creates a new Pod
            await self._api.delete(PODS, pods[0])
            if not observation.pods[step.node].is_outdated:
                return
        elif step.action in ("stop-store", "remove-store"):
            for pod in pods:
                await self._api.delete(PODS, pod)
            if step.action == "remove-store":
                for claim in claims:
                    await self._api.delete(CLAIMS, claim)
        elif step.action in ("drain-store", "keep-store"):
            state = StoreState.OFFLINE if step.action == "drain-store" else StoreState.UP
            await driver.set_store(step.node, state)
        else:
            raise ApiError(0, f"the operator does not support this step: {step}")
        self.events.append(("Normal", camel(step.action), str(step)))


def _first_nodes(spec: ClusterSpec) -> tuple[str, ...]:
    return (*member_names(spec), *store_names(spec, 0)[: spec.stores])


def _skip_deleted(spec: ClusterSpec, state: ClusterState, items: Objects) -> ClusterState:
    """Treat stores as stopped or removed as soon as their objects are being deleted.

    A Pod on a machine that is down may remain forever, and must not block other steps.
    """
    while (step := next_step(spec, state)) is not None:
        pods = _node_objects(step.node, items.pods)
        claims = _node_objects(step.node, items.claims)
        if step.action == "stop-store" and all(map(is_deleted, pods)):
            stores = [replace(s, ended=s.ended or s.name == step.node) for s in state.stores]
        elif step.action == "remove-store" and all(map(is_deleted, (*pods, *claims))):
            stores = [store for store in state.stores if store.name != step.node]
        else:
            break
        state = replace(state, stores=tuple(stores))
    return state


def _node_objects(node: str, items: Sequence[Object]) -> list[Object]:
    return [item for item in items if item["metadata"]["labels"][NODE_LABEL] == node]


def member_addresses(pods: Sequence[Object], spec: ClusterSpec) -> dict[str, str]:
    """Return the addresses of the running placement driver members, by name."""
    return {
        node: f"{pod['status']['podIP']}:{PORT}"
        for node in member_names(spec)
        for pod in _node_objects(node, pods)
        if pod.get("status", {}).get("podIP")
    }
