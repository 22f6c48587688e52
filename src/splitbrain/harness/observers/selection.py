"""Chooses the observers of a run."""

from __future__ import annotations

from splitbrain.contracts.substrate_capabilities import (
    ReportsReadiness,
    WatchesNodes,
    provides,
)
from splitbrain.harness.observers.assertions import Assertions
from splitbrain.harness.observers.base import ObservedRun, RunObserver
from splitbrain.harness.observers.bypasses import Bypasses
from splitbrain.harness.observers.capacity import Capacity
from splitbrain.harness.observers.client_check import ClientCheck
from splitbrain.harness.observers.crashes import Crashes
from splitbrain.harness.observers.failovers import Failovers
from splitbrain.harness.observers.invariants import Invariants
from splitbrain.harness.observers.marks import Marks
from splitbrain.harness.observers.panics import Panics
from splitbrain.harness.observers.pausing import strikes_nodes
from splitbrain.harness.observers.redundancy import Redundancy, has_redundancy_check
from splitbrain.harness.observers.replicas import ReplicaComparison
from splitbrain.harness.observers.stuck_nodes import StuckNodes
from splitbrain.harness.observers.testbeds import NodeEvents, Readiness


def observers_of(run: ObservedRun, crashes: Crashes, marks: Marks) -> list[RunObserver]:
    """Return all observers, including the two that the driver queries for its progress.

    Their order is the order of simultaneous events, on which stored simulations depend.
    """
    spec, testbed = run.setup.test.spec, run.setup.testbed
    observers = [Panics(run), crashes, Invariants(run)]
    if not spec.is_simulated:
        observers.insert(0, Assertions(run))
    if provides(testbed, ReportsReadiness):
        observers.append(Readiness(run, testbed))
    if provides(testbed, WatchesNodes):
        observers.append(NodeEvents(run, testbed))
    if spec.has_endpoints:
        observers.append(Capacity(run))
    if spec.traits.controls_endpoints and len(spec.nodes) > 1:
        observers.append(Failovers(run))
    observers += [marks, StuckNodes(run), Bypasses(run)]
    if (comparison := run.setup.test.comparison) is not None:
        observers.append(ReplicaComparison(run, comparison))
    if strikes_nodes(spec):
        observers.append(ClientCheck(run))
    if has_redundancy_check(run.setup.test):
        observers.append(Redundancy(run))
    return observers
