"""What splitbrain can do with a system. For most systems, this follows from their methods.

Capabilities are derived instead of declared, so that they cannot disagree with the methods. A
system with a ``program`` accepts ``--endpoints`` only if its deployment defines ``drop_namespace``,
because it could otherwise leave data on servers that splitbrain does not own.
"""

from __future__ import annotations

from collections.abc import Awaitable, Mapping, Sequence
from typing import cast

import msgspec

from splitbrain.contracts.deployment import Cleanup, Launch, LeaderCheck, Leaders
from splitbrain.contracts.fault import Fault
from splitbrain.contracts.routine import Routine, deployment_routines
from splitbrain.contracts.running import RunningSystem
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.system import SystemUnderTest, has_program, is_description
from splitbrain.contracts.testbed import Testbed
from splitbrain.env import Pacer
from splitbrain.env.random import Random


class Capabilities(msgspec.Struct, frozen=True, kw_only=True):
    """The features that depend on how a system's nodes are run.

    Attributes:
        is_external: whether the nodes are ordinary programs. Disk faults then require a
            fault-injecting file system, and clock faults a clock agent.
        has_program: whether splitbrain builds each node's command, and so can replace a node.
        simulates_program: whether ``--on sim`` runs that command in the simulator for Python.
        has_leaders: whether the system can report a leader.
        polls_leaders: whether to poll for the leader, because the nodes do not report it as events.
    """

    is_external: bool = False
    has_program: bool = False
    simulates_program: bool = False
    takes_endpoints: bool = False
    has_leaders: bool = True
    polls_leaders: bool = False


class SelfManaged(SystemUnderTest):
    """A system that starts its own nodes instead of having a ``Deployment``, such as a stack.

    Attributes:
        extends: the description that this system adapts, if any.
    """

    capabilities: Capabilities = Capabilities()
    extends: SystemUnderTest | None = None
    routines: Mapping[str, Routine] = {}

    def start(
        self, spec: TestSpec, testbed: Testbed, random: Random, pacer: Pacer
    ) -> Awaitable[RunningSystem]:
        """Install and start the system on every node, without waiting for it to become ready."""
        raise NotImplementedError

    def client_nodes(self, spec: TestSpec) -> Sequence[str]:
        """Return the nodes that clients connect to."""
        return spec.nodes

    def impossible(self, spec: TestSpec) -> Mapping[Fault, str]:
        """Return the faults that this system does not support, each with advice for the user."""
        return {}


def capabilities_of(system: SystemUnderTest | type[SystemUnderTest]) -> Capabilities:
    system_class = system if isinstance(system, type) else type(system)
    if issubclass(system_class, SelfManaged):
        return cast("SelfManaged", system).capabilities
    kind = system.Deployment
    has_command = has_program(system)
    # A deployment that launches without a program is a Python object in this process.
    is_external = has_command or not issubclass(kind, Launch)
    return Capabilities(
        is_external=is_external,
        has_program=has_command,
        simulates_program=has_command and not system.server.native,
        takes_endpoints=issubclass(kind, Cleanup) if has_command else is_external,
        has_leaders=issubclass(kind, Leaders | LeaderCheck),
        polls_leaders=is_external,
    )


def routines_of(system: SystemUnderTest) -> Mapping[str, Routine]:
    """Return the system's routine operations, by the names of their methods."""
    if isinstance(system, SelfManaged):
        return system.routines
    return deployment_routines(system.Deployment)


def client_nodes_of(system: SystemUnderTest, spec: TestSpec) -> Sequence[str]:
    return system.client_nodes(spec) if isinstance(system, SelfManaged) else spec.nodes


def takes_endpoints(factory: object) -> bool:
    """Return whether an entry of ``SYSTEMS`` is known to support ``--endpoints``."""
    return is_description(factory) and capabilities_of(factory).takes_endpoints
