"""The life cycle of a deployment: starts its servers or attaches to existing ones, and cleans up.

Existing servers may hold other data. A test on them therefore works in a namespace or under a key
prefix with a random name, and its cleanup is limited to that name.
"""

from __future__ import annotations

import asyncio
import itertools
import logging
import secrets
import time
from collections.abc import Iterable, Mapping, Sequence
from functools import cache, partial
from typing import TYPE_CHECKING, Any, Final, cast

from splitbrain.contracts.capabilities import capabilities_of, routines_of
from splitbrain.contracts.clients import proxied
from splitbrain.contracts.deployment import (
    AppliedSettings,
    Cleanup,
    Deployment,
    Launch,
    LeaderCheck,
    Leaders,
    Namespace,
    PodRoles,
    Preflight,
    ReplicaContents,
    ServerSettings,
    Sessions,
    Startup,
    new_deployment,
    raise_crash,
    routes_connections,
)
from splitbrain.contracts.endpoint_hosts import direct_addresses, endpoints_by_node
from splitbrain.contracts.replicas import ReplicaReader
from splitbrain.contracts.routine import deployment_routines
from splitbrain.contracts.running import RunningSystem
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.substrate_capabilities import ChecksHealth, ReportsReadiness, provides
from splitbrain.contracts.system import SystemUnderTest, op_timeout_of
from splitbrain.contracts.testbed import Inhabited, Program, Testbed
from splitbrain.errors import (
    CannotError,
    Definite,
    HarnessError,
    HostError,
    SplitbrainError,
    Undetermined,
    describe_origin,
)
from splitbrain.systems.client_program.client_adapter import ProgramDeployment, ServedByProgram
from splitbrain.systems.clients import Prefixed
from splitbrain.systems.common.sessions import closing, unusable_server
from splitbrain.systems.common.side_effects import HasCapacity, capacity_problem
from splitbrain.systems.deployment_calls import DeploymentCalls
from splitbrain.systems.prefixed_objects import PrefixedObjects
from splitbrain.systems.programs import program_on, start_programs
from splitbrain.systems.read_back import verify_settings
from splitbrain.systems.replica_readers import LocalReads, ReportedContents, with_local_reads
from splitbrain.systems.written_keys import (
    ALL_WRITES,
    LOG_WRITES,
    TrackedSession,
    TrackedTransactions,
    delete_keys,
)

if TYPE_CHECKING:
    from splitbrain.systems.pod_leaders import PodLeaders
    from splitbrain.systems.simulated.client_process import ClientProcess

_logger = logging.getLogger(__name__)

_POLL_S: Final = 0.05
_CLEANUP_RETRY_S: Final = 15.0
_CLEANUP_PAUSE_S: Final = 1.0
_SERVER_ERRORS: Final = (Definite, Undetermined, OSError)


class DeployedCluster(RunningSystem):
    """Runs one ``Deployment``. The test's nodes are assigned to any endpoints round-robin.

    Args:
        kind: the class of the deployment, if it is not the system's own.

    Attributes:
        client_process: in a simulation of programs, the process that can reach the nodes. It has
            its own copy of the deployment.
    """

    def __init__(
        self,
        system: SystemUnderTest,
        spec: TestSpec,
        testbed: Testbed,
        kind: type[Deployment] | None = None,
    ) -> None:
        self._description = system
        self._spec = spec
        self._testbed = testbed
        kind = kind or system.Deployment
        self._addresses = endpoints_by_node(spec)
        self._create = partial(
            new_deployment,
            kind,
            system=system,
            spec=spec,
            timeout_s=op_timeout_of(system, spec),
            namespace=_namespace(kind, spec, testbed),
            _endpoint_of=self._addresses,
        )
        self.deployment = self._create(testbed=testbed)
        self.openers = {
            name: partial(self._session, name) for name in {"kv", *system.vocabularies}
        }
        self.has_leader_per_shard = system.server.sharded
        self.client_process: ClientProcess | None = None
        self._calls = DeploymentCalls(self.deployment)
        self._written_keys: set[str] = set()
        self._compared_keys: set[str] | None = None
        self._may_have_data = False
        self._may_fail_over = False
        self._pod_leaders: PodLeaders | None = None

    async def launch(self) -> None:
        """Start the nodes, unless the servers already exist."""
        if self._spec.has_endpoints:
            return
        start = partial(start_programs, self._description, self._spec, self._testbed)
        if isinstance(self.deployment, Launch):
            await self.deployment.launch(start)
        else:
            await start(self._testbed.nodes)
        self.simulate_clients(type(self._description), type(self.deployment))

    def simulate_clients(self, *classes: type) -> None:
        """If the programs are simulated, start a process that has loaded the plugin's classes."""
        if self._spec.is_simulated and capabilities_of(self._description).simulates_program:
            from splitbrain.systems.simulated.client_process import (
                ClientProcess,
            )  # slow to import

            testbed: Any = self._testbed
            self.client_process = ClientProcess(self._create, classes, self._spec, testbed)
            self._calls = cast("DeploymentCalls", self.client_process)

    async def ready(self) -> None:
        if not self._spec.has_endpoints:
            await self._await_nodes()
            return
        if self._spec.traits.relays_clients and self._description.driver.proxied:
            self._addresses.update(await reachable(type(self.deployment), self._addresses))
        await self._attach()
        if self._spec.controls_servers:
            self._may_fail_over = True
            await self._watch_leaders()

    async def _watch_leaders(self) -> None:
        """Poll for the leaders with a second deployment, because the first may share an endpoint."""
        from splitbrain.systems.pod_leaders import PodLeaders

        kind, spec = self._observer_class(), self._spec
        if issubclass(kind, PodRoles):
            addresses = endpoints_by_node(spec)
        elif issubclass(kind, Leaders | LeaderCheck):
            addresses = await reachable(kind, direct_addresses(spec))
        else:
            return
        attributes = {**self._create.keywords, "_endpoint_of": addresses}
        self._pod_leaders = PodLeaders(
            new_deployment(kind, testbed=self._testbed, **attributes)
        )
        await self._pod_leaders.start()

    def _observer_class(self) -> type[Deployment]:
        """Return the system's own class, even if a client program has replaced it."""
        return self._description.Deployment

    def _describe(self, node: str) -> str:
        """Return a node's address as the user wrote it."""
        return endpoints_by_node(self._spec).get(node) or self.deployment.address(node)

    def describe_wait(self) -> str:
        return self.deployment._awaited

    async def _await_nodes(self) -> None:
        deployment, testbed = self.deployment, self._testbed
        is_new = not provides(testbed, Inhabited)
        if is_new:
            await self._initialize()
        # For containers that already ran, a plugin alone decides when they are ready.
        is_generic = isinstance(deployment, ServedByProgram)
        if provides(testbed, ChecksHealth) and (is_generic or testbed.has_new_containers):
            for node in self._spec.nodes:
                awaited = f"the health check of {node} has not passed"
                await deployment.wait_until(partial(testbed.passes_health_check, node), awaited)
        if isinstance(deployment, Startup):
            await self._calls.method("wait_ready")
        has_check = type(deployment).is_ready is not Deployment.is_ready
        if has_check or capabilities_of(self._description).is_external:
            for node in testbed.nodes:
                awaited = f"{node} at {deployment.address(node)}"
                await deployment.wait_until(partial(self._calls.is_ready, node), awaited)
        if isinstance(deployment, Namespace):
            await self._retry("create_namespace", _SERVER_ERRORS)
        if is_new and isinstance(deployment, AppliedSettings):
            deployment._awaited = "the servers to report their settings"
            await verify_settings(testbed, partial(self._calls.method, "applied_settings"))

    async def create_namespace(self, name: str) -> None:
        """Replace the namespace of a ready deployment with a new one. The old one is not dropped."""
        self.deployment.namespace = name
        await self._retry("create_namespace", _SERVER_ERRORS)

    async def _initialize(self) -> None:
        routine = deployment_routines(type(self.deployment)).get("initialize")
        if routine and not routine.unavailable(self._spec):
            await self._retry("initialize", (OSError, Definite))

    async def _retry(self, method: str, transient: tuple[type[Exception], ...]) -> None:
        """Call a method of the deployment until it returns, for as long as its errors are transient."""
        self.deployment._awaited = f"{method} has not returned"
        while True:
            try:
                await self._calls.method(method)
            except transient as error:
                self.deployment._awaited = f"{method} failed with {error!r}"
            except SplitbrainError:
                raise
            except Exception as error:
                origin = describe_origin(self._origin())
                raise HarnessError(
                    f"the {method} method of {origin} failed with {error!r}"
                ) from error
            else:
                return
            raise_crash(self._testbed)
            await asyncio.sleep(_POLL_S)

    def _origin(self) -> type:
        return type(self.deployment)

    async def _attach(self) -> None:
        """Check the existing servers, and create the namespace.

        Raises:
            HostError: a server does not respond, or rejects the login or the namespace.
        """
        deployment, first = self.deployment, self._spec.nodes[0]
        has_namespace = isinstance(deployment, Namespace)
        node = first
        self._may_have_data = not has_namespace  # the check may write under the prefix
        try:
            if isinstance(deployment, Preflight):
                await self._calls.method("check_servers")
            else:
                for node in self._distinct_nodes():
                    if has_namespace:
                        await self._calls.server_version(node)
                    else:
                        await self._try_client(node)
            if has_namespace:
                node = first
                self._may_have_data = True
                await self._calls.method("create_namespace")
        except _SERVER_ERRORS as error:
            raise unusable_server(self._describe(node), error) from error

    async def _try_client(self, node: str) -> None:
        async with closing(await self._session(self._spec.vocabulary, node)) as session:
            if self._spec.vocabulary == "kv":
                await session.get("ready")

    def _distinct_nodes(self) -> Iterable[str]:
        """Return one node for each server."""
        nodes: dict[str, str] = {}
        for node, address in endpoints_by_node(self._spec).items():
            nodes.setdefault(address, node)
        return nodes.values() or self._testbed.nodes

    async def _session(self, vocabulary: str, node: str) -> Any:
        session = await self._calls.session(vocabulary, node)
        if self._compared_keys is not None and vocabulary == "kv":
            session = TrackedSession(session, self._compared_keys)
        deployment = self.deployment
        prefix = deployment.namespace
        if not prefix or isinstance(deployment, Namespace | ProgramDeployment):
            return session
        if vocabulary != "txn":
            is_tracked = self._spec.has_endpoints and not isinstance(deployment, Cleanup)
            if is_tracked:
                writes = ALL_WRITES
                # A plugin may have its own vocabulary of this name.
                if vocabulary == "kafka" and hasattr(session, "committed_offset"):
                    writes = LOG_WRITES
                session = TrackedSession(session, self._written_keys, writes)
            if vocabulary == "objects" and hasattr(session, "put_object"):
                return PrefixedObjects(session, prefix)
            return Prefixed(session, prefix)
        if prefixes_transactions(type(deployment)):
            return session
        return TrackedTransactions(session, prefix, self._written_keys)

    def replica_reader(self) -> ReplicaReader | None:
        if provides(self._testbed, Inhabited):  # the nodes may hold other data
            return None
        if isinstance(self.deployment, ReplicaContents):
            return ReportedContents(self._calls)
        self._compared_keys = set()
        create = partial(self._create, testbed=self._testbed)
        local = cache(partial(with_local_reads, self.deployment, create))
        return LocalReads(local, self._compared_keys)

    async def accepts_clients(self, node: str) -> bool:
        if provides(self._testbed, ReportsReadiness):
            return self._testbed.is_ready(node)
        return await self._calls.is_ready(node)

    async def primaries(self) -> Sequence[str]:
        if self._pod_leaders:
            return self._pod_leaders.current()
        return () if self._spec.has_endpoints else await self._calls.leaders()

    async def planned_primaries(self) -> Sequence[str]:
        """Skip a deployment that discovers its own servers, because it would contact them."""
        return () if isinstance(self.deployment, Sessions) else await self.primaries()

    async def server_versions(self) -> Sequence[str]:
        return [await self._calls.server_version(node) for node in self._distinct_nodes()]

    async def version_on(self, node: str) -> str | None:
        if not await self._calls.is_ready(node):
            return None
        return await self._calls.server_version(node)

    async def server_time(self, node: str) -> Any:
        return await self._calls.server_time(node)

    async def settings(self) -> Mapping[str, str] | None:
        if isinstance(self.deployment, ServerSettings):
            return dict(await self._calls.method("server_settings"))
        return None

    async def capacity_problem(self) -> str:
        if isinstance(self.deployment, HasCapacity):
            return await capacity_problem(self.deployment, self._spec)
        return ""

    async def run_routine(
        self, run: Any, name: str, is_probe: bool, arguments: Sequence[str]
    ) -> Any:
        return await self._calls.routine(name, is_probe, arguments)

    def program_for_joining(self, node: str) -> Program:
        routine = routines_of(self._description).get("joining_program")
        build = partial(routine.method, self.deployment) if routine else None
        return program_on(self._description, self._spec, self._testbed, node, build)

    async def stop(self) -> None:
        try:
            if self._may_have_data:
                await self._remove_data()
        finally:
            if self.client_process is None:  # a simulation just kills its processes
                await self._close()

    async def _close(self) -> None:
        try:
            await self._calls.method("close")
        finally:
            if self._pod_leaders:
                await self._pod_leaders.close()
            if not self._spec.has_endpoints:
                await asyncio.gather(*(node.stop() for node in self._testbed.nodes.values()))

    async def _delete_through(self, node: str) -> None:
        vocabulary = self._spec.vocabulary
        if isinstance(self.deployment, Cleanup):
            await self._calls.method("drop_namespace")
        elif self._written_keys:
            await delete_keys(await self._calls.session(vocabulary, node), self._written_keys)

    async def _delete_despite_failover(self) -> None:
        deadline_s = time.monotonic() + _CLEANUP_RETRY_S
        for node in itertools.cycle(self._distinct_nodes()):
            try:
                await self._delete_through(node)
            except Exception:  # a plugin can raise its driver's errors
                if time.monotonic() > deadline_s:
                    raise
                await asyncio.sleep(_CLEANUP_PAUSE_S)
            else:
                return

    async def _remove_data(self) -> None:
        deployment, node = self.deployment, self._spec.nodes[0]
        vocabulary, namespace = self._spec.vocabulary, deployment.namespace
        if isinstance(deployment, Namespace):
            noun, data = "data", namespace
        else:
            noun = "queues" if vocabulary == "queue" else "keys"
            data = f"the {noun} that begin with {namespace}"
        problem = f"could not delete the test's {noun} from {self._describe(node)}"
        try:
            if self._may_fail_over:
                await self._delete_despite_failover()
            else:
                await self._delete_through(node)
        except asyncio.CancelledError:
            _logger.warning(
                "splitbrain: warning: %s in time. Delete %s yourself.", problem, data
            )
            raise
        except Exception as error:
            is_ours = isinstance(error, CannotError)
            if is_ours and isinstance(deployment, Namespace) and namespace in str(error):
                raise
            cause = str(error) if is_ours or isinstance(error, _SERVER_ERRORS) else repr(error)
            raise HostError(f"{problem}: {cause}. Delete {data} yourself.") from error


async def reachable(kind: type[Deployment], addresses: Mapping[str, str]) -> dict[str, str]:
    """Return the addresses at which a deployment of this class can reach existing servers."""
    if routes_connections(kind):
        return dict(addresses)
    return {node: await proxied(address) for node, address in addresses.items()}


def _namespace(kind: type[Deployment], spec: TestSpec, testbed: Testbed) -> str:
    if issubclass(kind, Namespace):  # a simulation must not depend on random names
        return f"splitbrain_{'0' * 12 if spec.is_simulated else secrets.token_hex(6)}"
    if spec.has_endpoints:
        if spec.vocabulary == "kafka":  # Kafka does not allow colons in the name of a topic
            return f"splitbrain-{secrets.token_hex(6)}-"
        return f"splitbrain:{secrets.token_hex(6)}:"
    return testbed.key_prefix if provides(testbed, Inhabited) else ""


def prefixes_transactions(kind: type[Deployment]) -> bool:
    """Whether a deployment applies the run's prefix to the keys of its transactions by itself."""
    return issubclass(kind, Sessions) and issubclass(kind, Cleanup)
