"""Validates and starts any system, with its own clients or with the user's client program."""

from __future__ import annotations

from splitbrain.contracts.capabilities import SelfManaged
from splitbrain.contracts.confinement import ConfinesClients
from splitbrain.contracts.running import ProgramClients, RunningSystem
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.substrate_capabilities import provides
from splitbrain.contracts.system import SystemUnderTest
from splitbrain.contracts.testbed import Testbed
from splitbrain.env import Pacer
from splitbrain.env.random import Random
from splitbrain.systems.client_program import client_adapter
from splitbrain.systems.client_program.command import has_client_program
from splitbrain.systems.cluster import DeployedCluster
from splitbrain.systems.endpoints import Endpoint
from splitbrain.systems.requirements import reject_unproxied, validate_deployment
from splitbrain.systems.sql.database import SqlDatabase, validate_sql
from splitbrain.systems.toml.deployment import DeploymentWithLeader


def validate_system(system: SystemUnderTest, spec: TestSpec) -> None:
    """Reject an invalid or unsupported test before anything is started."""
    uses_program = has_client_program(spec)
    if uses_program:
        client_adapter.validate_program(system, spec)
    else:
        client_adapter.reject_program_options(spec)
    if isinstance(system, SqlDatabase):
        validate_sql(system, spec)
    if isinstance(system, SelfManaged):
        system.validate(spec)
    else:
        validate_deployment(system, spec)
    if uses_program:
        reject_unproxied(spec, Endpoint.addresses(spec))


async def start_system(
    system: SystemUnderTest, spec: TestSpec, testbed: Testbed, random: Random, pacer: Pacer
) -> RunningSystem:
    """Start the system on every node, without waiting for it to become ready."""
    uses_program = has_client_program(spec)
    if uses_program and spec.has_endpoints:
        cluster = DeployedCluster(system, spec, testbed, client_adapter.ProgramDeployment)
        assert isinstance(cluster.deployment, client_adapter.ProgramDeployment)
        cluster.program_clients = cluster.deployment.program_clients()
        return cluster
    if provides(testbed, ConfinesClients):
        is_in_process = isinstance(system, SelfManaged) or not issubclass(
            system.Deployment, client_adapter.ServedByProgram
        )
        await testbed.reject_original(has_clients_in_process=is_in_process)
    if isinstance(system, SelfManaged):
        running = await system.start(spec, testbed, random, pacer)
    else:
        running = cluster = DeployedCluster(system, spec, testbed)
        if isinstance(cluster.deployment, DeploymentWithLeader):
            cluster.leader_poll_s = cluster.deployment.leader_poll_s
        await cluster.launch()
    if uses_program:
        _replace_clients(running, system, spec, testbed)
    return running


def _replace_clients(
    running: RunningSystem, system: SystemUnderTest, spec: TestSpec, testbed: Testbed
) -> None:
    deployment = running.deployment if isinstance(running, DeployedCluster) else None
    if isinstance(deployment, client_adapter.ServedByProgram):
        clients, running.program_clients = deployment.clients, deployment.program_clients()
    else:
        clients = client_adapter.NodeClients(system, spec, testbed)
        running.program_clients = ProgramClients(clients.stop)
    running.openers = clients.openers
