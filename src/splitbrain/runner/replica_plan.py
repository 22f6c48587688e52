"""Decides whether a test ends with a comparison of a real system's replicas."""

from __future__ import annotations

from typing import Final

from splitbrain.contracts.capabilities import capabilities_of
from splitbrain.contracts.deployment import ReplicaContents
from splitbrain.contracts.replicas import ComparisonPlan
from splitbrain.contracts.shared_options import NO_CHECK, RunOptions
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.system import SystemUnderTest
from splitbrain.errors import Unsupported
from splitbrain.runner.catalog import Catalog
from splitbrain.systems.client_program.command import has_client_program
from splitbrain.workloads.durability import DurabilityOptions

_REPORTED_STABLE_S: Final = 1.0
"""A system that reports its contents rules out lag, so only a late write has to be outlasted."""


def comparison_plan(
    spec: TestSpec, system: SystemUnderTest, catalog: Catalog, *, leaves_fault_model: bool
) -> ComparisonPlan | None:
    """Return None if no comparison is wanted, or if the test has no replicas of its own.

    Raises:
        Unsupported: the user requested a comparison for such a test.
    """
    options = RunOptions.of(spec)
    is_requested = options.compare_replicas
    is_default = options.strict_nodes and NO_CHECK not in options.check
    if not (is_default if is_requested is None else is_requested):
        return None
    capabilities = capabilities_of(system)
    starts_servers = capabilities.has_program and not (spec.is_simulated or spec.has_endpoints)
    if not starts_servers or len(spec.nodes) < 2:
        if is_requested:
            raise Unsupported(
                "option compare-replicas requires at least two real nodes of a database that "
                "splitbrain starts, other than minitikv. Remove the option",
                option="compare-replicas",
            )
        return None
    if leaves_fault_model and not is_requested:
        return ComparisonPlan(why_not="the faults are outside the system's fault model")
    if issubclass(system.Deployment, ReplicaContents):
        return ComparisonPlan(stable_s=_REPORTED_STABLE_S)
    if system.server.sharded:
        return ComparisonPlan(why_not="the system is sharded")
    is_custom = spec.workload in catalog.plugin_workloads or has_client_program(spec)
    if is_custom or spec.vocabulary != "kv":
        return ComparisonPlan(why_not="this workload's data cannot be read from single nodes")
    durability = DurabilityOptions.of(spec)
    if not is_requested:
        if not capabilities.has_leaders:  # a quorum write may never reach the other nodes
            return ComparisonPlan(why_not="those of a system without a leader may differ")
        if not durability.check_durability:
            return ComparisonPlan(why_not="the option check-durability is false")
    return ComparisonPlan(stable_s=durability.catch_up_seconds, is_requested=bool(is_requested))
