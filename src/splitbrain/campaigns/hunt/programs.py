"""Draws the configuration of a simulated run of a Python program.

A simulated program costs CPU time for each operation, heartbeat and restart. Its runs are therefore
short, with few nodes, keys and operations. Most have one or two kinds of faults, which occur often
enough to interrupt each other's recovery.

A *crash loop* is a run whose only fault is a kill or a power loss, at the disk call that the hints
name. Replication repairs the damage of one such crash, so a bug shows only if several nodes crash
at that call.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import cached_property
from typing import Any

from msgspec.structs import replace

from splitbrain.campaigns.hunt.draws import (
    FAULT_OPTIONS,
    Draws,
    Hints,
    declared_options,
    may_wait,
)
from splitbrain.campaigns.hunt.real_faults import RESTARTING, SILENT, draw_crash, draw_faults
from splitbrain.contracts.fault import Fault
from splitbrain.contracts.shared_options import RunOptions, TestbedOptions
from splitbrain.contracts.spec import Scalar, TestSpec
from splitbrain.contracts.system import Choices, System, fault_model_of
from splitbrain.errors import RequestError, Unsupported
from splitbrain.nemesis.events import DISK_CALL, LEADER_CHANGE, RESTART
from splitbrain.nemesis.faults.partition import PartitionOptions
from splitbrain.nemesis.rotation import RotationOptions
from splitbrain.nemesis.trigger_points import TriggerOptions
from splitbrain.runner.catalog import make_system
from splitbrain.runner.resolve import resolve
from splitbrain.substrates.sim.knobs import KnobOptions, SimOptions, draw_hunt_options
from splitbrain.workloads.keys import KeyWindow
from splitbrain.workloads.kv import KvOptions
from splitbrain.workloads.txn_micros import MicroOptions

_SMALL_CLUSTER_ODDS = 2
"""This many runs use the system's usual number of nodes for each run that draws the number."""
_CONCURRENCY = (3, 6, 6, 9)
_WORKLOAD_OPTIONS: Mapping[str, Sequence[Scalar]] = {
    **KvOptions.named(keys=(1, 1, 2, 3, 6), read_share=(0.3, 0.5, 0.5, 0.8)),
    **MicroOptions.named(key_life=(5, 20, 100), txn_length=(2, 4)),
}
_OPS_PER_KEY = (8, 24)
"""A write hides the loss of earlier ones. A retired key keeps its last value until the final read."""
_RATES_HZ = (10.0, 20.0, 20.0, 40.0)
_BURST_RATES_HZ = (200.0, 1000.0)
"""The rates of runs without faults, at which concurrent requests race with each other."""
_OPERATIONS_MAX = 300
"""With half as many, a hunt makes a third more runs, but finds races less often."""
_INTERVALS_T = (0.3, 0.6, 1.0, 2.0)
_FAILOVER_INTERVALS_T = (1.0, 2.0, 3.0, 4.0)
"""Nemesis intervals, in election timeouts. ``SILENT`` faults must outlast a timeout."""
_INTERVAL_COUNTS = (6, 10, 15)
_LENGTH_MAX_T = 20.0
_OP_TIMEOUTS_T = (None, 0.5, 1.0)
"""With a short timeout, the clients do not all end up waiting for an isolated node."""

_TARGETS = (None, None, None, "leader", "leader", "one", "majority", "all")
_SHAPES = (None, None, "isolate-leader", "one-way-in,one-way-out", "bridge")
_ROTATIONS = ("turns", "storm", "storm", "chains")
_EVENTS = (None, None, None, DISK_CALL, DISK_CALL, RESTART, LEADER_CHANGE)
_WAITING_SHARES = (0.5, 0.9)
_CRASH_LOOP_SHARE = 0.6
_CRASH_LOOP_INTERVALS_T = (1.0, 2.0)
"""With shorter intervals, the nodes would acknowledge few writes."""
_TIME_ORDER = KnobOptions.named(sim_order="time")
"""A shuffled order depends on the harness's timers, so the script of such a run may not repeat it."""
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


class ProgramDraws(Draws):
    """The configurations that the user's settings allow for a program in the simulator."""

    def _draw(
        self, workload: str, seed: int, near: TestSpec | None, choices: Choices, hints: Hints
    ) -> TestSpec:
        plain = self._plain[workload]
        system = make_system(plain, self._catalog)
        counts = self._node_counts(plain)
        usual_counts = [counts[0]] * (_SMALL_CLUSTER_ODDS * len(counts))
        nodes = choices.choice("nodes", (*counts, *usual_counts))
        drawn: dict[str, Any] = {"seed": seed, "nodes": nodes}
        drawn["concurrency"] = max(choices.choice("concurrency", _CONCURRENCY), nodes)
        retires_keys = bool(hints.trigger) and not KeyWindow.given(plain).ops_per_key_min
        options = self._builtin(_workload_options(workload, choices, retires_keys=retires_keys))
        spec = self._drawn_spec(workload, drawn, options, system, choices, _TARGETS)
        crash_loop = hints.trigger and self._crash_loop(spec, system, choices, hints.trigger)
        if crash_loop:
            spec = crash_loop
        elif self._draws_faults:
            faults = draw_faults(
                spec,
                system,
                self._catalog,
                choices,
                inherited=near.nemesis if near else (),
                at_least_one=bool(TriggerOptions.of(self._given).points),
            )
            spec = self._with_faults(spec, faults)
        options = {**FAULT_OPTIONS, **_knobs(spec, system, choices), **_TIME_ORDER}
        if spec.nemesis:
            options |= self._schedule_options(spec, system, choices)
        options = {**self._builtin(options), **spec.options}
        spec = replace(
            spec, options=options if spec.nemesis else self._without_schedule(options)
        )
        return self._with_pace(spec, system, choices)

    def _crash_loop(
        self, spec: TestSpec, system: System, choices: Choices, trigger: str
    ) -> TestSpec | None:
        """Return a crash loop, or None if the fault model or the user's settings rule it out."""
        options = {
            **TriggerOptions.named(at=trigger, moments=_CRASH_LOOP_SHARE),
            **RotationOptions.named(rotation="storm"),
        }
        is_free = self._given.keys().isdisjoint(options) and self._builtin(options) == options
        if not (self._draws_faults and is_free and may_wait(spec, system)):
            return None
        faults = draw_crash(spec, system, self._catalog, choices)
        interval_t = choices.choice("interval", _CRASH_LOOP_INTERVALS_T)
        interval_s = spec.nemesis_interval_s or round(
            interval_t * system.election_timeout_s(spec), 3
        )
        spec = replace(spec, options={**spec.options, **options}, nemesis_interval_s=interval_s)
        return self._with_faults(spec, faults) if faults else None

    @cached_property
    def _possible_events(self) -> frozenset[str]:
        """The trigger points that the system supports."""
        plain = next(iter(self._plain.values()))
        events = set()
        for event in filter(None, _EVENTS):
            options = {**plain.options, **self._builtin(TriggerOptions.named(at=event))}
            try:
                resolve(replace(plain, options=options), self._catalog)
            except (RequestError, Unsupported):
                continue
            events.add(event)
        return frozenset(events)

    def _schedule_options(
        self, spec: TestSpec, system: System, choices: Choices
    ) -> dict[str, Scalar]:
        """Draw how the faults overlap, what they wait for, and the clients' timeout."""
        options: dict[str, Scalar] = {}
        if "partition" in spec.nemesis and (shapes := choices.choice("shapes", _SHAPES)):
            options |= PartitionOptions.named(shapes=shapes)
        if timeout_t := choices.choice("timeout", _OP_TIMEOUTS_T):
            timeout_s = timeout_t * system.election_timeout_s(spec)
            timeout_s = max(timeout_s, system.op_timeout_s(spec) / 2)
            options |= RunOptions.named(op_timeout=round(timeout_s, 3))
        event = choices.choice("at", _EVENTS) if may_wait(spec, system) else None
        if event == RESTART and RESTARTING.isdisjoint(spec.nemesis):
            event = None
        waits = bool(TriggerOptions.of(spec).points)
        is_chained = RotationOptions.of(spec).rotation == "chains"
        if event and event in self._possible_events and not (waits or is_chained):
            share = choices.choice("moments", _WAITING_SHARES)
            options |= TriggerOptions.named(at=event, moments=share)
            waits = True
        # The faults of a chain cannot wait.
        rotations = [name for name in _ROTATIONS if not (waits and name == "chains")]
        return options | RotationOptions.named(rotation=choices.choice("rotation", rotations))

    def _with_pace(self, spec: TestSpec, system: System, choices: Choices) -> TestSpec:
        """Draw the nemesis interval, the duration and the rate."""
        interval_s = spec.nemesis_interval_s
        if spec.nemesis:
            election_s = system.election_timeout_s(spec)
            is_silent = not SILENT.isdisjoint(spec.nemesis)
            intervals = _FAILOVER_INTERVALS_T if is_silent else _INTERVALS_T
            length_s = _LENGTH_MAX_T * election_s
            if interval_s:
                length_s = max(length_s, min(_INTERVAL_COUNTS) * interval_s)
            else:
                interval_s = round(choices.choice("interval", intervals) * election_s, 3)
            length_s = min(length_s, choices.choice("length", _INTERVAL_COUNTS) * interval_s)
            rate_hz = choices.choice("rate", _RATES_HZ) / election_s
        else:
            rate_hz = self._settings.get("rate") or choices.choice("rate", _BURST_RATES_HZ)
            length_s = _OPERATIONS_MAX / rate_hz
        length_s = self._settings.get("time_limit", round(length_s, 3))
        rate_hz = float(f"{min(rate_hz, _OPERATIONS_MAX / length_s):.2g}")
        return replace(
            spec,
            rate_hz=self._settings.get("rate", rate_hz),
            nemesis_interval_s=interval_s,
            time_limit_s=length_s,
        )


def _workload_options(
    workload: str, choices: Choices, *, retires_keys: bool
) -> dict[str, Scalar]:
    declared = declared_options(workload)
    options = {
        name: choices.choice(name, values)
        for name, values in _WORKLOAD_OPTIONS.items()
        if name in declared.declarations()
    }
    ops = (
        _OPS_PER_KEY
        if retires_keys
        else choices.choice("ops per key", (None, None, _OPS_PER_KEY))
    )
    if ops and issubclass(declared, KeyWindow):
        options |= KeyWindow.named(ops_per_key_min=ops[0], ops_per_key_max=ops[1])
    return options


def _knobs(spec: TestSpec, system: System, choices: Choices) -> dict[str, Scalar]:
    """Draw the simulator's timing settings, except those that are outside the fault model."""
    fault_model = fault_model_of(system, spec)

    def is_withstood(fault: Fault) -> bool:
        return fault in fault_model and fault_model[fault].size is None

    return {
        name: value
        for name, value in draw_hunt_options(spec.nodes, choices).items()
        if name not in _KNOB_FAULTS or (value and is_withstood(_KNOB_FAULTS[name]))
    }
