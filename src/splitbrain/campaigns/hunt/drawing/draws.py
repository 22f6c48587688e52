"""Draws the configuration of a random run, on real nodes or in the simulator.

The draws depend on each other, so they are made in this order: the workload, the number of nodes,
the options of the workload and of the system, and finally the faults that the system withstands
with those options. A configuration that ``resolve`` rejects is drawn again. Anything that the user
has specified stays fixed.

A *crash loop* is a run whose only fault is a kill or a power loss, at the disk call that the hints
name. Replication repairs the damage of one such crash, so a bug shows only if several nodes crash
at that call.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Mapping
from functools import partial
from math import inf
from typing import TypeVar

import msgspec
from msgspec.structs import replace

from splitbrain.campaigns.hunt.drawing.distributions import (
    EXTREME_SHARE,
    FAULT_OPTIONS,
    REAL,
    SHORT_LIVED_KEYS,
    SIMULATED,
)
from splitbrain.campaigns.hunt.drawing.extremes import with_extremes, within_offered_values
from splitbrain.campaigns.hunt.drawing.fault_draws import (
    LOST_REPLY,
    RESTARTING,
    SILENT,
    draw_crash,
    draw_faults,
)
from splitbrain.campaigns.hunt.drawing.instruments import instrument_options
from splitbrain.campaigns.hunt.drawing.scope import WORKLOADS, HuntScope
from splitbrain.contracts.capabilities import capabilities_of
from splitbrain.contracts.choices import SettingChoices, sparse_choice
from splitbrain.contracts.clients import DriverOptions
from splitbrain.contracts.fault import Fault, minority_kinds
from splitbrain.contracts.instrumented import instruments_of
from splitbrain.contracts.option import Options
from splitbrain.contracts.services import services_of
from splitbrain.contracts.shared_options import RunOptions, TestbedOptions
from splitbrain.contracts.spec import Scalar, TestSpec
from splitbrain.contracts.system import (
    SystemUnderTest,
    draw_options,
    election_s_of,
    op_timeout_of,
)
from splitbrain.contracts.testbed import TOPOLOGIES
from splitbrain.env.random import Random
from splitbrain.errors import RequestError, Unsupported
from splitbrain.nemesis.faults.partition import PartitionOptions
from splitbrain.nemesis.rotation import RotationOptions
from splitbrain.nemesis.stacks.unused import why_unused_shapes
from splitbrain.nemesis.triggers.events import DISK_CALL, RESTART
from splitbrain.nemesis.triggers.points import TriggerOptions
from splitbrain.runner.catalog import make_system
from splitbrain.runner.faults import bundled_faults
from splitbrain.runner.resolve import resolve
from splitbrain.substrates.sim.knobs import SimOptions, draw_hunt_options
from splitbrain.substrates.sim.python.options import PythonOptions
from splitbrain.workloads.keys import KeyWindow

T = TypeVar("T")

_ATTEMPTS = 40
_FAILOVER_T = 3
"""The number of election timeouts after which a silent leader has been replaced."""
_RESTING = RunOptions.named(served_clients="rest")
"""Under heavy contention, busy clients can starve the others, which would look like an outage.

This suits only clients that do not depend on each other, as a watcher depends on the writers.
"""
_SLOW_RECOVERY = RunOptions.named(recovery_seconds=180)
"""With conflicts and simulated delays, a healthy cluster may take long to serve every client."""
_LOCK_CLIENTS_MAX = 5
"""Every client must acquire a lock before the run ends, and more clients mean longer waits."""
_RETRY_ROTATIONS = ("storm", "storm", "storm", "turns")
RETRY_TIMEOUT_T = 5.0
"""A retry is most likely to go wrong if a failover occurs while its reply is being lost."""
_STORM_FACTOR = 2
"""A storm starts several faults per interval, so nodes need longer intervals to restart."""
_UPTIME = RotationOptions.named(quiet=1.0)
"""Without this pause between its waves, a storm keeps a single node down almost all the time."""
_INTERVAL_MIN_S = 0.1
_INTERVALS_MIN = 5
"""A run lasts at least this many nemesis intervals."""
_CRASH_LOOP_SHARE = 0.6
_CRASH_LOOP_INTERVALS_T = (1.0, 2.0)
"""With shorter intervals, the nodes would acknowledge few writes."""
_SITES, _SITES_SHARE, _SITE_DELAYS_MS = "3dc", 1 / 8, (1.0, 5.0)
_KNOB_FAULTS: Mapping[str, Fault] = {
    **SimOptions.named(
        sim_duplicates=Fault.DUPLICATION,
        sim_reordering=Fault.REORDERING,
        sim_client_loss=Fault.CLIENT_LINKS,
        clocks_ahead=Fault.CLOCK_JUMP,
    ),
    **TestbedOptions.named(link_jitter_ms=Fault.DELAY),
}
"""The simulator's options that act as a fault, which must be in the system's fault model."""


class Hints(msgspec.Struct, frozen=True, kw_only=True):
    """What the earlier runs of a hunt contribute to a draw.

    Attributes:
        trigger: the disk call of a crash loop, or "" for any other run.
        startup_s: the typical time until the system is ready.
        skipped: the workloads that the client cannot run.
    """

    trigger: str = ""
    startup_s: float = 0.0
    skipped: frozenset[str] = frozenset()


class Draws:
    """Draws the configurations within a scope."""

    def __init__(self, scope: HuntScope) -> None:
        self._scope, self._catalog = scope, scope.catalog
        self._values = SIMULATED if scope.is_simulated else REAL

    def draw(self, seed: int, hints: Hints) -> TestSpec:
        """Return the configuration for a seed."""
        scope = self._scope
        workloads = [name for name in scope.workloads if name not in hints.skipped]
        workloads = workloads or list(scope.workloads)
        for attempt in range(_ATTEMPTS):
            random = Random(seed).child("world").child(str(attempt))
            with contextlib.suppress(RequestError, Unsupported):
                workload = SettingChoices(random).choice("workload", workloads)
                plain = replace(scope.plain[workload], seed=seed)
                spec = self._sometimes_extreme(partial(self._random_spec, plain, hints), random)
                if scope.allows(spec):
                    return spec
        return replace(scope.plain[workloads[seed % len(workloads)]], seed=seed)

    def _random_spec(self, plain: TestSpec, hints: Hints, choices: SettingChoices) -> TestSpec:
        system = make_system(plain, self._catalog)
        spec = self._with_cluster(plain, system, choices, hints)
        spec = self._with_faults(spec, system, choices, hints)
        spec = self._with_schedule(spec, system, choices)
        spec = self._with_pace(spec, system, choices, hints)
        return self._with_defaults(spec, instrument_options(spec, system, choices))

    def _with_defaults(self, spec: TestSpec, options: Mapping[str, Scalar]) -> TestSpec:
        return replace(spec, options={**options, **spec.options})

    def _sometimes_extreme(self, draw: Callable[[SettingChoices], T], random: Random) -> T:
        """Call ``draw``, sometimes with extremes. A system's options keep to its declared values."""
        if random.fraction("is extreme") >= EXTREME_SHARE:
            return draw(SettingChoices(random))
        ends = {**dict.fromkeys(self._catalog.options, ()), **self._values.extremes}
        return with_extremes(draw, random, ends)

    def _with_cluster(
        self, plain: TestSpec, system: SystemUnderTest, choices: SettingChoices, hints: Hints
    ) -> TestSpec:
        """Draw the nodes, the clients, their options, and the role that faults target."""
        scope, values, workload = self._scope, self._values, plain.workload
        counts = scope.node_counts(plain)
        usual_counts = [counts[0]] * (values.usual_nodes_odds * len(counts))
        nodes = choices.choice("nodes", (*counts, *usual_counts))
        concurrency = max(choices.choice("concurrency", values.concurrency), nodes)
        concurrency = self._affordable_clients(plain, concurrency)
        drawn: dict[str, Scalar] = {
            "seed": plain.seed,
            "nodes": nodes,
            "concurrency": concurrency,
        }
        options = self._fixed_options(plain)
        options |= self._workload_options(plain, choices, hints)
        if self._has_sites(plain, system, nodes, choices):
            drawn["topology"] = _SITES
            delay_ms = choices.choice("site delay", _SITE_DELAYS_MS)
            options |= TestbedOptions.named(site_delay_ms=delay_ms)
        resolved = resolve(scope.spec(workload, drawn, options), self._catalog).spec
        options |= self._system_options(resolved, system, choices)
        targets = choices.choice("targets", values.targets)
        if targets and nodes > 1 and _may_overlap(resolved, system):
            options |= RotationOptions.named(targets=targets)
        return replace(scope.spec(workload, drawn, options), vocabulary=resolved.vocabulary)

    def _has_sites(
        self, plain: TestSpec, system: SystemUnderTest, nodes: int, choices: SettingChoices
    ) -> bool:
        """Whether to spread the nodes over sites, which affects where a system places replicas."""
        is_useful = plain.is_simulated and instruments_of(system).uses_sites
        is_possible = nodes >= len(TOPOLOGIES[_SITES]) and not plain.topology
        return is_useful and is_possible and choices.stream("sites").random() < _SITES_SHARE

    def _fixed_options(self, plain: TestSpec) -> dict[str, Scalar]:
        is_default = plain.workload in (*WORKLOADS, *self._scope.component_workloads)
        rests = is_default and plain.vocabulary in ("kv", "txn", "objects")
        options = {**self._values.options, **(_RESTING if rests else {})}
        if _simulates_transactions(plain):
            options |= _SLOW_RECOVERY
        return options

    def _affordable_clients(self, plain: TestSpec, clients: int) -> int:
        is_slow = plain.workload == "lock" and _simulates_transactions(plain)
        return min(clients, _LOCK_CLIENTS_MAX) if is_slow else clients

    def _system_options(
        self, spec: TestSpec, system: SystemUnderTest, choices: SettingChoices
    ) -> dict[str, Scalar]:
        return self._catalog.stored_options(
            draw_options(system, spec, within_offered_values(choices))
        )

    def _workload_options(
        self, plain: TestSpec, choices: SettingChoices, hints: Hints
    ) -> dict[str, Scalar]:
        _, declared = WORKLOADS.get(plain.workload, (1, Options))
        choose = sparse_choice if self._values.is_sparse else SettingChoices.choice
        options = {
            name: value
            for name, values in self._values.workload_options.items()
            if name in declared.declarations()
            and (value := choose(choices, name, values)) is not None
        }
        ops = choose(choices, "ops per key", self._values.ops_per_key)
        if hints.trigger and not KeyWindow.given(plain).ops_per_key_min:
            ops = SHORT_LIVED_KEYS
        if ops and issubclass(declared, KeyWindow):
            options |= KeyWindow.named(ops_per_key_min=ops[0], ops_per_key_max=ops[1])
        return options

    def _with_faults(
        self, spec: TestSpec, system: SystemUnderTest, choices: SettingChoices, hints: Hints
    ) -> TestSpec:
        """Draw the kinds of faults, and add those that the user named."""
        if not self._scope.draws_faults:
            return spec
        if hints.trigger and (loop := self._crash_loop(spec, system, choices, hints.trigger)):
            spec, faults = loop, loop.nemesis
        else:
            waits = bool(TriggerOptions.of(self._scope.given).points)
            faults = draw_faults(spec, system, self._catalog, choices, at_least_one=waits)
            if not waits and choices.stream("races").random() < self._values.calm_share:
                faults = ()
        return replace(spec, nemesis=tuple(dict.fromkeys((*faults, *self._scope.named_faults))))

    def _crash_loop(
        self, spec: TestSpec, system: SystemUnderTest, choices: SettingChoices, trigger: str
    ) -> TestSpec | None:
        """Return a crash loop, or None if the fault model or the user's settings rule it out."""
        options = {
            **TriggerOptions.named(at=trigger, trigger_points=_CRASH_LOOP_SHARE),
            **RotationOptions.named(rotation="storm"),
        }
        is_free = self._scope.given.keys().isdisjoint(options)
        if not (is_free and _may_overlap(spec, system)):
            return None
        faults = draw_crash(spec, system, self._catalog, choices)
        interval_t = choices.choice("interval", _CRASH_LOOP_INTERVALS_T)
        interval_s = spec.nemesis_interval_s or round(
            max(
                interval_t * election_s_of(system, spec),
                self._values.restart_interval_min_s,
            ),
            3,
        )
        spec = replace(spec, options={**spec.options, **options}, nemesis_interval_s=interval_s)
        return replace(spec, nemesis=faults) if faults else None

    def _with_schedule(
        self, spec: TestSpec, system: SystemUnderTest, choices: SettingChoices
    ) -> TestSpec:
        """Draw the options that depend on the faults. Without faults, remove the unused ones."""
        knobs = draw_hunt_options(spec.nodes, choices) if spec.is_simulated else {}
        options = without_forbidden_knobs(spec, system, knobs)
        if sizes := [size for size in self._values.burst_sizes if spec.nemesis or size > 1]:
            options |= RunOptions.named(burst_size=choices.choice("burst", sizes))
        if spec.nemesis:
            options |= self._stall_option(choices)
            options |= {**FAULT_OPTIONS, **self._fault_options(spec, system, choices)}
            options |= self._timeout_option(spec, system, choices)
        options = {**options, **spec.options}
        if _crashes_only_node(spec) and RotationOptions.of(options).rotation == "storm":
            options = {**_UPTIME, **options}
        if not spec.nemesis:
            unused = RotationOptions.declarations().keys() - self._scope.given.keys()
            options = {name: value for name, value in options.items() if name not in unused}
        return replace(spec, options=options)

    def _stall_option(self, choices: SettingChoices) -> Mapping[str, Scalar]:
        """Let most runs with faults skip the stalls of threads, which can double their cost."""
        if choices.choice("spare threads", (True, True, False)):
            return PythonOptions.named(sim_stalls="event-loop")
        return {}

    def _fault_options(
        self, spec: TestSpec, system: SystemUnderTest, choices: SettingChoices
    ) -> dict[str, Scalar]:
        """Draw how the faults overlap, the shapes of partitions, and the event that faults wait for."""
        values = self._values
        options: dict[str, Scalar] = {}
        own_shapes = bundled_faults(instruments_of(system).faults_of).system.hunt_shapes(spec)
        shapes = choices.choice("shapes", (*values.shapes, *own_shapes))
        if (
            shapes
            and "partition" in spec.nemesis
            and Fault.PARTITION not in minority_kinds(system.faults(spec).kinds)
            and not why_unused_shapes(spec, services_of(system, spec), shapes.split(","))
        ):
            options |= PartitionOptions.named(shapes=shapes)
        is_retrying = LOST_REPLY in spec.nemesis and DriverOptions.of(spec).driver_retries
        rotation = choices.choice(
            "rotation", _RETRY_ROTATIONS if is_retrying else values.rotations
        )
        is_chained = RotationOptions.of(spec, rotation=rotation).rotation == "chains"
        event = choices.choice("at", values.events)
        if TriggerOptions.of(spec).points:
            rotation = "turns" if is_chained else rotation  # the faults of a chain cannot wait
        elif event and not is_chained and _can_await(event, spec, system):
            options |= TriggerOptions.named(at=event)
            if share := choices.choice("moments", values.waiting_shares):
                options |= TriggerOptions.named(trigger_points=share)
        return {**options, **RotationOptions.named(rotation=rotation)}

    def _timeout_option(
        self, spec: TestSpec, system: SystemUnderTest, choices: SettingChoices
    ) -> Mapping[str, Scalar]:
        """Draw the clients' timeout. It is never shorter than half of the system's default."""
        timeout_t = choices.choice("timeout", self._values.op_timeouts_t)
        if DriverOptions.of(spec).driver_retries:
            timeout_t = RETRY_TIMEOUT_T
        if timeout_t is None:
            return {}
        timeout_s = max(
            timeout_t * election_s_of(system, spec), op_timeout_of(system, spec) / 2
        )
        return RunOptions.named(op_timeout=round(timeout_s, 3))

    def _operation_cost(self, spec: TestSpec) -> int:
        return self._values.transaction_cost if spec.vocabulary == "txn" else 1

    def _with_pace(
        self, spec: TestSpec, system: SystemUnderTest, choices: SettingChoices, hints: Hints
    ) -> TestSpec:
        """Draw the rate, the nemesis interval and the duration."""
        values, settings = self._values, self._scope.settings
        interval_s, stretch = spec.nemesis_interval_s, 1
        cost = self._operation_cost(spec)
        operations_min, operations_max = (
            values.operations_min / cost,
            values.operations_max / cost,
        )
        if spec.nemesis:
            election_s = election_s_of(system, spec)
            if not interval_s:
                interval_s, stretch = self._interval(spec, election_s, choices, hints)
            rate_hz = choices.choice("rate", values.rates) / (
                election_s if values.scales_rates else 1
            )
            length_s = min(
                choices.choice("length", values.lengths_t) * election_s,
                choices.choice("length", values.intervals_max) * interval_s,
            )
            length_s = max(length_s, operations_min / (rate_hz or inf))
        else:
            rate_hz = settings.get("rate") or choices.choice("rate", values.calm_rates_hz)
            length_s = min(
                choices.choice("calm length", values.calm_lengths_s),
                operations_max / rate_hz if rate_hz else inf,
            )
        shortest_s, longest_s = values.length_range_s
        length_s = min(
            longest_s, max(shortest_s, length_s, values.startups_min * hints.startup_s)
        )
        if spec.nemesis and interval_s:
            length_s = max(length_s, _INTERVALS_MIN * interval_s)
        length_s = max(length_s, spec.traits.delays.restart_s * len(spec.nemesis))
        length_s = settings.get("time_limit", float(round(length_s, values.length_digits)))
        rate_hz = float(f"{min(rate_hz, operations_max / length_s):.2g}")
        return replace(
            spec,
            rate_hz=settings.get("rate", rate_hz),
            nemesis_interval_s=interval_s and round(stretch * interval_s, 3),
            time_limit_s=length_s,
        )

    def _interval(
        self, spec: TestSpec, election_s: float, choices: SettingChoices, hints: Hints
    ) -> tuple[float, int]:
        """Draw the nemesis interval, and return it with the factor by which a chain lengthens it."""
        values, rotation = self._values, RotationOptions.of(spec).rotation
        is_silent = not SILENT.isdisjoint(spec.nemesis)
        intervals_t = values.failover_intervals_t if is_silent else values.intervals_t
        interval_s = choices.choice("interval", intervals_t) * election_s
        if not RESTARTING.isdisjoint(spec.nemesis):
            restart_s = choices.choice("restart share", values.restart_shares) * hints.startup_s
            restart_s *= _STORM_FACTOR if rotation == "storm" else 1
            interval_s = max(interval_s, round(restart_s, 1), values.restart_interval_min_s)
        # A system with slow elections needs longer runs, or no fault would cause a failover.
        longest_s = max(values.length_range_s[1], _INTERVALS_MIN * _FAILOVER_T * election_s)
        limit_s = self._scope.settings.get("time_limit", longest_s)
        interval_s = min(interval_s, max(limit_s / _INTERVALS_MIN, _INTERVAL_MIN_S))
        return interval_s, values.chain_factor if is_silent and rotation == "chains" else 1


def _simulates_transactions(spec: TestSpec) -> bool:
    return spec.is_simulated and spec.vocabulary == "txn"


def _crashes_only_node(spec: TestSpec) -> bool:
    """Whether a simulation has a single node, so that every crash stops all clients."""
    is_single = spec.is_simulated and len(spec.nodes) == 1
    return is_single and not RESTARTING.isdisjoint(spec.nemesis)


def _can_await(event: str, spec: TestSpec, system: SystemUnderTest) -> bool:
    if spec.is_simulated and not capabilities_of(system).has_program:
        return False  # the simulator reports the events of programs only
    restarts = not {*RESTARTING, "restart"}.isdisjoint(spec.nemesis)
    if (event == RESTART and not restarts) or (
        event == DISK_CALL and not capabilities_of(system).is_external
    ):
        return False
    return _may_overlap(spec, system)


def _may_overlap(spec: TestSpec, system: SystemUnderTest) -> bool:
    """Whether faults may affect any number of nodes, as those that wait for events can."""
    return not minority_kinds(system.faults(spec).kinds)


def without_forbidden_knobs(
    spec: TestSpec, system: SystemUnderTest, options: Mapping[str, Scalar]
) -> dict[str, Scalar]:
    """Leave out the simulator's options that are outside the fault model."""
    fault_model = system.faults(spec).kinds

    def is_suitable(fault: Fault) -> bool:
        if fault == Fault.CLIENT_LINKS and _crashes_only_node(spec):
            return False  # a lost SYN delays a reconnection until after the next crash
        return fault in fault_model and fault_model[fault].size is None

    return {
        name: value
        for name, value in options.items()
        if name not in _KNOB_FAULTS or (value and is_suitable(_KNOB_FAULTS[name]))
    }
