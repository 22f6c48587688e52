"""What the tester can use of a system that was written for it, as minitikv was."""

from __future__ import annotations

import copy
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Any, TypeVar

import msgspec

from splitbrain.contracts.shared_options import OutsideOptions
from splitbrain.contracts.spec import Scalar, ScheduledFault, TestSpec
from splitbrain.env.coverage import CoveragePoint
from splitbrain.history.history import History

T = TypeVar("T")


class Bug(msgspec.Struct, frozen=True, kw_only=True):
    """A seeded bug, with the test that finds it.

    Attributes:
        name: the name used in ``--bug NAME``.
        id: a short identifier, such as ``R10``.
        story: what the bug changes, and why that is wrong.
        anomalies: the expected anomaly kinds. A run that finds the bug reports at least one.
        workload: the workload that finds the bug.
        nemesis: the faults that expose the bug.
        harmless: faults that must not expose the bug.
        options: the options of the test that finds the bug.
        schedule: the name of a bundled fault schedule, or empty.
        needs_fault: whether the buggy code runs only under the fault that exposes it.
        spec: other TestSpec fields of the test, such as ``nodes`` or ``time_limit_s``.
        share: how many of the seeds 1 to 20 found the bug when last measured.
    """

    name: str
    id: str
    story: str
    anomalies: tuple[str, ...]
    workload: str = "register"
    nemesis: tuple[str, ...] = ()
    harmless: tuple[str, ...] = ()
    options: Mapping[str, Any] = {}
    schedule: str = ""
    needs_fault: bool = False
    spec: Mapping[str, Any] = {}
    share: int = 0


class Instrumented:
    """An additional base class for a system with seeded bugs, admin actions or coverage points.

    Attributes:
        checks: the supported values of ``--check``.
        admin_actions: the actions that ``RunningSystem.admin`` supports.
        faults_of: the name of a bundled system whose system-specific faults, roles and partition
            shapes also apply to this one.
        places: the system's coverage points by name. These are rare states that its nodes and
            clients report in simulation.
        draws: a function that chooses random option values, based on the seed, for runs with
            ``--nemesis all``. If None, such runs randomize no options, and do not inject faults in
            overlapping groups (waves).
        component_workloads: the workloads for the system's own components, which a simulated hunt
            adds to its default ones.
        race_options: the values of the system's options in a hunt's transaction races. If empty,
            races draw the options as other runs do.
        uses_sites: whether the system places replicas by site, so that a hunt draws a topology.
    """

    checks: Collection[str] = frozenset()
    bugs: Mapping[str, Bug] = {}
    admin_actions: frozenset[str] = frozenset()
    faults_of: str = ""
    places: Mapping[str, CoveragePoint] = {}
    draws: Callable[[TestSpec], Mapping[str, Scalar]] | None = None
    component_workloads: Sequence[str] = ()
    race_options: Mapping[str, Sequence[Scalar]] = {}
    uses_sites = False

    def times(self, spec: TestSpec) -> Mapping[str, float]:
        """Return the protocol's timeouts and intervals in seconds, for display in the report."""
        return {}

    def further_nodes(self, spec: TestSpec) -> Sequence[str]:
        """Return the nodes that the system needs in addition to those counted by ``--nodes``."""
        return ()

    def replica_nodes(self, history: History) -> Mapping[int, Sequence[str]]:
        """Return the nodes that held a replica of each shard at the end of a run, by shard number.

        The report of a multi-site run lists them. The result is empty if the history does not
        contain this information.
        """
        return {}

    def schedule(self, name: str) -> Sequence[ScheduledFault]:
        """Return a fault schedule that is bundled with the system, or raise KeyError."""
        raise KeyError(name)


def instruments_of(system: object) -> Instrumented:
    """Return the system if it is instrumented, and otherwise the empty defaults."""
    return system if isinstance(system, Instrumented) else Instrumented()


def as_visible_in(system: T, spec: TestSpec) -> T:
    """Return the system, or with ``outside``, a copy without checks, coverage points or timestamps."""
    if not isinstance(system, Instrumented) or not OutsideOptions.of(spec).outside:
        return system
    visible: Any = copy.copy(system)
    driver = msgspec.structs.replace(visible.driver, timestamps=False)
    vars(visible).update(checks=frozenset(), places={}, driver=driver)
    return visible  # type: ignore[no-any-return]
