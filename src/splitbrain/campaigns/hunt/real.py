"""Draws the configuration of a run on real nodes, within what the system promises."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from msgspec.structs import replace

from splitbrain.campaigns.hunt.draws import (
    FAULT_OPTIONS,
    RECOVERY_LIMIT_S,
    Draws,
    Hints,
    declared_options,
    may_wait,
)
from splitbrain.campaigns.hunt.real_faults import LOST_REPLY, RESTARTING, SILENT, draw_faults
from splitbrain.contracts.clients import DriverOptions
from splitbrain.contracts.shared_options import RunOptions
from splitbrain.contracts.spec import Scalar, TestSpec
from splitbrain.contracts.system import Choices, System, sparse_choice
from splitbrain.errors import RequestError, Unsupported
from splitbrain.nemesis.events import DISK_CALL, LEADER_CHANGE, RESTART
from splitbrain.nemesis.faults.partition import PartitionOptions
from splitbrain.nemesis.rotation import RotationOptions
from splitbrain.nemesis.trigger_points import TriggerOptions
from splitbrain.runner.catalog import make_system
from splitbrain.runner.resolve import resolve
from splitbrain.workloads.keys import KeyWindow
from splitbrain.workloads.kv import KvOptions
from splitbrain.workloads.txn_micros import MicroOptions

_WORKLOAD_OPTIONS: Mapping[str, Sequence[Scalar | None]] = {
    **KvOptions.named(
        keys=(None, 1, 2, 3, 12, 50),
        key_skew=(None, None, 1.0, 3.0),
        read_share=(None, None, 0.2, 0.8),
    ),
    **MicroOptions.named(key_life=(None, 3, 10, 200), txn_length=(None, None, 2, 8)),
}
_OPS_PER_KEY = (None, None, (5, 20), (400, 800))
_CONCURRENCY = (3, 5, 10, 10, 10, 20, 30)
_RATES_HZ = (20.0, 50.0, 50.0, 100.0, 100.0, 100.0, 300.0, 0.0)
"""The rates of runs with faults. Most are low, which leaves CPU time for more clusters and faults.

A run without faults has no limit, because load is all it has.
"""

_TARGETS = (None, None, None, "leader", "leader", "one", "minority", "majority", "all")
_SHAPES = (None, None, "isolate-leader", "next-leader", "one-way-in,one-way-out", "bridge")
_ROTATIONS = ("turns", "turns", "storm", "storm", "chains", "chains", "chains")
_RETRY_ROTATIONS = ("storm", "storm", "storm", "turns")
"""A retry is most likely to go wrong if a failover occurs while its reply is being lost."""
_EVENTS = (None, None, None, RESTART, LEADER_CHANGE, DISK_CALL, DISK_CALL)
_WAITING_SHARE = 0.5
"""The fraction of faults that wait for a log line. The others cause the line."""
_INTERVALS_T = (0.3, 0.6, 1.0, 1.5, 2.0, 3.0)
_FAILOVER_INTERVALS_T = (1.0, 2.0, 3.0, 3.0, 4.0)
"""For runs with ``SILENT`` faults, which cause a failover only if they outlast a timeout."""
_LENGTHS_T = (6.0, 10.0, 10.0, 15.0)
"""Durations, as multiples of the system's election timeout."""
_RESTART_SHARES = (0.3, 0.6, 1.0)
"""With ``RESTARTING`` faults, the interval is at least this fraction of the system's startup time.

With shorter ones, the nodes would never be up for long enough to acknowledge a write.
"""
_STORM_FACTOR = 2
"""A storm starts several faults per interval, so it needs a larger fraction."""
_CHAIN_FACTOR = 2
"""Most faults in a chain are far shorter than the interval, so ``SILENT`` ones need a longer one."""
_OP_TIMEOUTS_T = (None, None, 1.0, 5.0)
"""A short timeout keeps clients from all waiting for an isolated leader. A long one lets a request
outlast a failover, and a driver that retries always gets it.
"""
_LENGTH_RANGE_S = 5.0, 60.0
_CALM_LENGTHS_S = (5.0, 10.0)
_INTERVAL_MIN_S = 0.1
_INTERVALS_MIN = 5
_STARTUPS_MIN = 2
"""A run lasts at least this many nemesis intervals, and this many times as long as its startup."""

_RUN_OPTIONS = RunOptions.named(
    recovery_seconds=RECOVERY_LIMIT_S, check_seconds=20, strict_nodes=True
)


class RealDraws(Draws):
    """The configurations that the user's settings allow on one substrate with real nodes."""

    def draw(self, seed: int, near: TestSpec | None, hints: Hints) -> TestSpec:
        """Return the configuration for a seed.

        With a trigger point in ``hints``, all settings of ``near`` are inherited, so that the run
        reaches it again.
        """
        if near and hints.trigger and (waiting := self._waiting_for(hints.trigger, near)):
            return replace(waiting, seed=seed)
        return super().draw(seed, near, hints)

    def _waiting_for(self, trigger: str, spec: TestSpec) -> TestSpec | None:
        """Return a configuration whose faults wait for a trigger point, or None if they cannot."""
        options = self._builtin(TriggerOptions.named(at=trigger, moments=_WAITING_SHARE))
        if RotationOptions.of(spec).rotation == "chains":
            options |= self._builtin(RotationOptions.named(rotation="turns"))
        is_fixed = not self._given.keys().isdisjoint(options)
        if is_fixed or not may_wait(spec, make_system(spec, self._catalog)):
            return None
        spec = replace(spec, options={**spec.options, **options})
        try:
            resolve(spec, self._catalog)
        except (RequestError, Unsupported):
            return None
        return spec

    def _draw(
        self, workload: str, seed: int, near: TestSpec | None, choices: Choices, hints: Hints
    ) -> TestSpec:
        plain = self._plain[workload]
        system = make_system(plain, self._catalog)
        nodes = choices.choice("nodes", self._node_counts(plain))
        drawn: dict[str, Any] = {"seed": seed, "nodes": nodes}
        drawn["concurrency"] = max(choices.choice("concurrency", _CONCURRENCY), nodes)
        options = self._builtin({**_RUN_OPTIONS, **_workload_options(workload, choices)})
        spec = self._drawn_spec(workload, drawn, options, system, choices, _TARGETS)
        if self._draws_faults:
            faults = draw_faults(
                spec,
                system,
                self._catalog,
                choices,
                inherited=near.nemesis if near else (),
                at_least_one=bool(TriggerOptions.of(self._given).points),
            )
            spec = self._with_faults(spec, faults)
        if spec.nemesis:
            schedule = {**FAULT_OPTIONS, **_schedule_options(spec, system, choices)}
            schedule |= _timeout_option(spec, system, choices)
            options = {**self._builtin(schedule), **spec.options}
        else:
            options = self._without_schedule(spec.options)
        return self._with_pace(replace(spec, options=options), system, choices, hints)

    def _with_pace(
        self, spec: TestSpec, system: System, choices: Choices, hints: Hints
    ) -> TestSpec:
        """Draw the rate, the nemesis interval and the duration."""
        election_s = system.election_timeout_s(spec)
        shortest_s, longest_s = _LENGTH_RANGE_S
        rate_hz, interval_s, stretch = 0.0, spec.nemesis_interval_s, 1
        length_s = choices.choice("calm length", _CALM_LENGTHS_S)
        if spec.nemesis:
            rate_hz = choices.choice("rate", _RATES_HZ)
            length_s = choices.choice("length", _LENGTHS_T) * election_s
        if spec.nemesis and not interval_s:
            rotation = RotationOptions.of(spec).rotation
            is_silent = not SILENT.isdisjoint(spec.nemesis)
            intervals = _FAILOVER_INTERVALS_T if is_silent else _INTERVALS_T
            interval_s = choices.choice("interval", intervals) * election_s
            if not RESTARTING.isdisjoint(spec.nemesis):
                restart_s = choices.choice("restart share", _RESTART_SHARES) * hints.startup_s
                restart_s *= _STORM_FACTOR if rotation == "storm" else 1
                interval_s = max(interval_s, round(restart_s, 1))
            if is_silent and rotation == "chains":
                stretch = _CHAIN_FACTOR
            limit_s = self._settings.get("time_limit", longest_s)
            interval_s = min(interval_s, max(limit_s / _INTERVALS_MIN, _INTERVAL_MIN_S))
        length_s = min(longest_s, max(shortest_s, length_s, _STARTUPS_MIN * hints.startup_s))
        length_s = round(max(length_s, _INTERVALS_MIN * (interval_s or 0.0)))
        return replace(
            spec,
            rate_hz=self._settings.get("rate", rate_hz),
            nemesis_interval_s=interval_s and round(stretch * interval_s, 3),
            time_limit_s=self._settings.get("time_limit", float(length_s)),
        )


def _workload_options(workload: str, choices: Choices) -> dict[str, Scalar]:
    declared = declared_options(workload)
    options = {
        name: value
        for name, values in _WORKLOAD_OPTIONS.items()
        if name in declared.declarations()
        and (value := sparse_choice(choices, name, values)) is not None
    }
    ops = sparse_choice(choices, "ops per key", _OPS_PER_KEY)
    if ops and issubclass(declared, KeyWindow):
        options |= KeyWindow.named(ops_per_key_min=ops[0], ops_per_key_max=ops[1])
    return options


def _timeout_option(spec: TestSpec, system: System, choices: Choices) -> Mapping[str, Scalar]:
    """Draw the clients' timeout. It is never shorter than half of the system's default."""
    retries = DriverOptions.of(spec).driver_retries
    timeout_t = choices.choice("timeout", _OP_TIMEOUTS_T[-1:] if retries else _OP_TIMEOUTS_T)
    if timeout_t is None:
        return {}
    timeout_s = max(timeout_t * system.election_timeout_s(spec), system.op_timeout_s(spec) / 2)
    return RunOptions.named(op_timeout=round(timeout_s, 3))


def _schedule_options(spec: TestSpec, system: System, choices: Choices) -> dict[str, Scalar]:
    """Draw how the faults overlap, the shapes of partitions, and the event that faults wait for."""
    is_retrying = LOST_REPLY in spec.nemesis and DriverOptions.of(spec).driver_retries
    rotation = choices.choice("rotation", _RETRY_ROTATIONS if is_retrying else _ROTATIONS)
    options: dict[str, Scalar] = {}
    if "partition" in spec.nemesis and (shapes := choices.choice("shapes", _SHAPES)):
        options |= PartitionOptions.named(shapes=shapes)
    event = choices.choice("at", _EVENTS) if may_wait(spec, system) else None
    restarts = not {*RESTARTING, "restart"}.isdisjoint(spec.nemesis)
    if (event == RESTART and not restarts) or (event == DISK_CALL and not system.needs_mounts):
        event = None
    if rotation == "chains" and TriggerOptions.of(spec).points:
        rotation = "turns"  # the faults of a chain cannot wait
    if event and rotation != "chains":
        options |= TriggerOptions.named(at=event)
    return {**options, **RotationOptions.named(rotation=rotation)}
