"""A test as plain data, with everything needed to rerun it (on ``sim``, identically).

>>> spec = TestSpec(workload="register", substrate="sim", seed=7)
>>> spec.nodes
('n1', 'n2', 'n3', 'n4', 'n5')
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import msgspec

from splitbrain.contracts.substrate_traits import Traits, traits_of

FORMAT = 1
"""The version of the run directory layout. Readers reject newer versions with NewerStore."""
SIMULATOR_VERSION = 5
"""Recorded with each simulation. Increase it if a seed no longer produces the same history."""

Scalar = str | int | float | bool


class ScheduledFault(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The start or stop of a fault at a fixed time: one line of ``faults.jsonl`` or a schedule.

    Attributes:
        time_ns: the time in nanoseconds. See ``ready_ns`` for its origin.
        f: the nemesis function, such as ``start-partition`` or ``stop-kill``.
        targets: node names, or roles such as ``leader`` and ``follower``, which are resolved when
            the fault is injected.
        parameters: the fault's other parameters, such as ``{"cut": [["n1", "n2"]]}``.
        id: links a start to its stop.
        ready_ns: the value of ``time_ns`` that stands for the moment when the system becomes ready.
            Saved schedules contain it. The default is 0 on real nodes. In a simulation, or
            with scripted operations, times count from the start of the nodes by default.
    """

    time_ns: int
    f: str
    targets: tuple[str, ...] = ()
    parameters: Mapping[str, Any] = {}
    id: str = ""
    ready_ns: int | None = None


class ScriptedOperation(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A client operation at a fixed time, used instead of the workload's random operations.

    Attributes:
        time_ns: nanoseconds since the test began. The operation is delayed if its worker is busy.
        worker: the worker that performs it, numbered from 0. Worker w is bound to node w modulo the
            number of nodes.
        f: the function, such as ``read``.
        index: the index of the invocation in the original history. Clients use it to vary their
            behavior, for example to decide whether to scan. With -1, the index in the new history
            is used.
    """

    time_ns: int
    worker: int = 0
    f: str
    key: Any = None
    value: Any = None
    index: int = -1


class LeftOut(msgspec.Struct, frozen=True, kw_only=True):
    """A scheduled fault that was skipped because of ``--skip-unsupported``.

    Attributes:
        fault: the scheduled start. Its stop is also skipped.
        lacks: the missing capability, such as ``loss``.
        why: how to make that capability available.
    """

    fault: ScheduledFault
    lacks: str
    why: str


class TestSpec(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The complete description of a test, as plain data.

    Attributes:
        nodes: the names of the nodes, in order.
        concurrency: the number of workers (Jepsen calls them threads).
        rate_hz: invocations per second across all workers (0: no limit).
        time_limit_s: how long the workload and faults run, in seconds (simulated seconds in a
            simulation).
        nemesis: the names of the faults to inject at random, or that ``sequences`` may use.
        sequences: the names of the fault sequences to play in turn, instead of random faults.
        nemesis_interval_s: the mean time between nemesis operations, in seconds. None means 5
            election timeouts.
        bugs: the seeded bugs that are enabled in the system.
        options: all other settings by name, such as ``scale``, ``op-timeout`` and the options of
            the system and workload.
        schedule: faults at fixed times, instead of or in addition to random ones.
        left_out: the faults in the schedule file that were skipped because the substrate does not
            support them.
        operations: a script of client operations that replaces the workload's random operations in
            the main phase.
        load: the plugin files to load.
        topology: how nodes are assigned to sites, such as ``3dc``. If empty, all nodes are in one
            site.
        vocabulary: the set of operations that the workload uses, such as ``kv`` or ``txn``. It is
            filled in when the workload is resolved.
        level: the isolation level against which transactions are checked. It is filled in with the
            requested level, or otherwise the level that the system guarantees. If it is empty, the
            workload derives the level from the test's options.
        timestamps: whether the system reports the timestamps of transactions. It is filled in when
            the system is resolved.
        file_options: the options that the system file set when the test was created, so that a
            later run can take them from the changed file.
    """

    workload: str
    system: str = "minitikv"
    substrate: str = "local"
    nodes: tuple[str, ...] = ("n1", "n2", "n3", "n4", "n5")
    concurrency: int = 10
    rate_hz: float = 100.0
    time_limit_s: float = 60.0
    nemesis: tuple[str, ...] = ()
    sequences: tuple[str, ...] = ()
    nemesis_interval_s: float | None = None
    seed: int = 0
    bugs: tuple[str, ...] = ()
    options: Mapping[str, Scalar] = {}
    schedule: tuple[ScheduledFault, ...] = ()
    left_out: tuple[LeftOut, ...] = ()
    operations: tuple[ScriptedOperation, ...] = ()
    load: tuple[str, ...] = ()
    topology: str = ""
    vocabulary: str = "kv"
    level: str = ""
    timestamps: bool = True
    file_options: Mapping[str, Scalar] = {}
    format: int = FORMAT

    @property
    def has_endpoints(self) -> bool:
        """Whether the test uses the existing servers in ``--endpoints`` instead of starting any."""
        return self.options.get("endpoints") is not None

    @property
    def controls_servers(self) -> bool:
        """Whether faults can strike the servers. With ``--endpoints``, that requires Kubernetes."""
        return not self.has_endpoints or self.traits.controls_endpoints

    @property
    def traits(self) -> Traits:
        # Like the rest of the interface for substrates, this is not public.
        return traits_of(self.substrate)

    @property
    def is_simulated(self) -> bool:
        """Whether the test runs in the simulator, on virtual time."""
        return self.traits.is_simulated

    @property
    def uses_local_programs(self) -> bool:
        """Whether the nodes run the programs that are installed on this machine."""
        return self.traits.uses_local_programs

    @property
    def fault_names(self) -> list[str]:
        """The names of the test's faults, from ``--nemesis`` and from the schedule."""
        return [*self.nemesis, *(fault.f.partition("-")[2] for fault in self.schedule)]

    @property
    def client_faults(self) -> list[str]:
        """The faults between clients and servers, which need no control of a server."""
        names = ("lost-reply", "late-request", "client-pause")
        return [name for name in self.fault_names if name in names]
