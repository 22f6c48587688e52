"""Draws the configuration of a run on real nodes, within what the system promises.

The draws depend on each other, so they are made in this order: the workload, the number of nodes,
the options of the workload and of the system, and finally the faults that the system withstands
with those options. A configuration that ``resolve`` rejects is drawn again. Anything that the user
has specified stays fixed.
"""

from __future__ import annotations

import contextlib
from collections.abc import Mapping, Sequence
from typing import Any

import msgspec
from msgspec.structs import replace

from splitbrain.campaigns.hunt.real_faults import LOST_REPLY, RESTARTING, SILENT, draw_faults
from splitbrain.contracts.clients import DriverOptions
from splitbrain.contracts.fault import minority_kinds
from splitbrain.contracts.option import Options
from splitbrain.contracts.settings import DEFAULTS
from splitbrain.contracts.shared_options import RunOptions
from splitbrain.contracts.spec import Scalar, TestSpec
from splitbrain.contracts.system import Choices, System, fault_model_of, sparse_choice
from splitbrain.env.random import Random
from splitbrain.errors import RequestError, Unsupported
from splitbrain.nemesis.events import DISK_CALL, LEADER_CHANGE, RESTART
from splitbrain.nemesis.faults.partition import PartitionOptions
from splitbrain.nemesis.rotation import RotationOptions
from splitbrain.nemesis.trigger_points import TriggerOptions
from splitbrain.runner.catalog import Catalog, builtin, make_system
from splitbrain.runner.resolve import resolve
from splitbrain.runner.specify import faults_of, make_spec, options_of
from splitbrain.workloads.keys import KeyCount, KeyWindow
from splitbrain.workloads.kv import KvOptions
from splitbrain.workloads.txn_keys import TxnWindow
from splitbrain.workloads.txn_micros import MicroOptions

RECOVERY_LIMIT_S = 120
"""A cluster that has not recovered after this time is considered stuck rather than slow."""

_WORKLOADS: Mapping[str, tuple[int, type[Options]]] = {
    "register": (9, KvOptions),
    "kv": (5, KvOptions),
    "set": (5, KeyWindow),
    "cas-register": (1, KeyWindow),
    "watch": (8, KeyCount),
    "queue": (5, Options),
    "append": (14, MicroOptions),
    "predicate": (4, MicroOptions),
    "mix": (3, MicroOptions),
    "mini": (2, TxnWindow),
    "wr": (1, MicroOptions),
    "txn-kv": (1, MicroOptions),
    "txn-set": (1, TxnWindow),
    "snapshot-reads": (1, TxnWindow),
    "versioned": (1, TxnWindow),
    "long-fork": (1, TxnWindow),
    "write-skew": (1, TxnWindow),
    "monotonic": (1, TxnWindow),
    "bank": (1, Options),
}
"""The default workloads, each with its weight and a class that declares the options to draw.

A workload whose checker detects more kinds of anomalies has a higher weight. ``lock`` is missing,
because leases expire by design when their holder is delayed.
"""
_PLUGIN_WEIGHT = 10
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
_RESTING = RunOptions.named(served_clients="rest")
"""Under heavy contention, busy clients can starve the others, which would look like an outage.

This suits only clients that do not depend on each other, as a watcher depends on the writers.
"""
_FAULT_OPTIONS: Mapping[str, Scalar] = {
    **RotationOptions.named(required_faults="none"),
    **RunOptions.named(answered_share=0.0, unproven_share=1.0),
}
"""With these options, a short run with frequent faults can be valid. They hide no anomaly."""
_ATTEMPTS = 40
_EXISTING = ("endpoints", "compose", "containers", "hosts", "hosts_file")


class Hints(msgspec.Struct, frozen=True, kw_only=True):
    """What the earlier runs of a hunt contribute to a draw.

    Attributes:
        trigger: a trigger point that an earlier run reached repeatedly, or "".
        startup_s: the typical time until the system is ready.
        skipped: the workloads that the client cannot run.
    """

    trigger: str = ""
    startup_s: float = 0.0
    skipped: frozenset[str] = frozenset()


class RealDraws:
    """The configurations that the user's settings allow on one substrate.

    Args:
        workloads: the workloads that the user named. If empty, the system's default workloads.
        settings: the ``splitbrain run`` settings that the user specified, including ``on``.

    Attributes:
        has_existing_nodes: whether all runs use the same servers, containers or hosts.
        fault_kinds: the number of fault kinds that the system withstands and the substrate supports.

    Raises:
        RequestError, Unsupported: a named workload cannot run, or no workload can.
    """

    def __init__(
        self, workloads: Sequence[str], settings: Mapping[str, Any], catalog: Catalog
    ) -> None:
        self._settings, self._catalog = settings, catalog
        self.substrate: str = settings["on"]
        self._given = catalog.stored_options(options_of(settings.get("options", {})))
        existing = {name for name in _EXISTING if settings.get(name) or name in self._given}
        self.has_existing_nodes, self._has_endpoints = bool(existing), "endpoints" in existing
        named_faults = faults_of(settings.get("nemesis", "all"))
        self._draws_faults = "all" in named_faults
        self._named_faults = tuple(name for name in named_faults if name != "all")
        self._plain = {name: self._plain_spec(name) for name in workloads}
        self._workloads = tuple(workloads) or self._default_workloads()
        tests = [resolve(spec, catalog) for spec in self._plain.values()]
        self._outside = {test.spec.workload: test.outside for test in tests}
        """The faults outside the fault model that the user has requested, by workload."""
        self.fault_kinds = len(tests[0].faults)

    def _default_workloads(self) -> tuple[str, ...]:
        """Return the workloads that can run, repeated by weight.

        The default workloads include those of plugins. The remaining bundled ones are used only if
        no default workload can run.
        """
        errors: dict[str, RequestError | Unsupported] = {}
        own = [name for name in self._catalog.workloads if name not in builtin().workloads]
        weights = {name: weight for name, (weight, _) in _WORKLOADS.items()}
        weights |= dict.fromkeys(own, _PLUGIN_WEIGHT)
        for names in (weights, self._catalog.workloads):
            for name in names:
                try:
                    self._plain[name] = self._plain_spec(name)
                except (RequestError, Unsupported) as error:
                    errors[name] = error
            if self._plain:
                break
        else:  # an error that names its workload hides the cause
            raise errors[min(errors, key=lambda name: repr(name) in str(errors[name]))]
        queue = self._plain.get("queue")
        if len(self._plain) > 1 and queue and queue.vocabulary == "txn":
            del self._plain["queue"]  # a queue made of transactions takes long to drain
        if any(plain.vocabulary == "txn" for plain in self._plain.values()):
            # Without replication, the other workloads check little that transactions do not.
            weights |= {
                name: weights.get(name, 1) // 3 or 1
                for name, plain in self._plain.items()
                if len(plain.nodes) == 1 and plain.vocabulary == "kv" and name not in own
            }
        return tuple(name for name in self._plain for _ in range(weights.get(name, 1)))

    def _spec(
        self, workload: str, drawn: Mapping[str, Any], options: Mapping[str, Scalar]
    ) -> TestSpec:
        """Build a spec from drawn settings and options, which the user's own take priority over."""
        nemesis = "none" if self._has_endpoints else "all"
        settings = {"nemesis": nemesis, **drawn, **self._settings, "workload": workload}
        return make_spec({**settings, "options": {**options, **self._given}}, self._catalog)

    def _plain_spec(self, workload: str) -> TestSpec:
        """Return a workload's test without any draws, with the first node count that works."""
        bare = TestSpec(
            workload=workload,
            system=self._settings.get("system", DEFAULTS["system"]),
            substrate=self.substrate,
            options=self._given,
            load=tuple(self._settings.get("load", ())),
        )
        errors = []
        for count in dict.fromkeys((*self._node_counts(bare), DEFAULTS["nodes"])):
            try:
                drawn = {"nodes": count, "seed": 0, "time_limit": 30.0}
                return resolve(self._spec(workload, drawn, {}), self._catalog).spec
            except (RequestError, Unsupported) as error:
                errors.append(error)
        raise errors[0]

    def _node_counts(self, spec: TestSpec) -> Sequence[int]:
        if self.has_existing_nodes or "nodes" in self._settings:
            return (self._settings.get("nodes", DEFAULTS["nodes"]),)
        return make_system(spec, self._catalog).hunt_node_counts(spec)

    def draw(self, seed: int, near: TestSpec | None, hints: Hints) -> TestSpec:
        """Return the configuration for a seed.

        Args:
            near: a configuration from which most settings are inherited. With a trigger point in
                ``hints``, all settings are inherited, so that the run reaches it again.
        """
        if near and hints.trigger and (waiting := self._waiting_for(hints.trigger, near)):
            return replace(waiting, seed=seed)
        workloads = [name for name in self._workloads if name not in hints.skipped]
        workloads = workloads or list(self._workloads)
        for attempt in range(_ATTEMPTS):
            if attempt == _ATTEMPTS // 4:  # the inherited settings may cause the rejections
                near = None
            inherited = None if near is None else self._drawn_settings(near)
            choices = Choices(Random(seed).child("world").child(str(attempt)), inherited)
            with contextlib.suppress(RequestError, Unsupported):
                spec = self._draw(
                    choices.choice("workload", workloads), seed, near, choices, hints
                )
                if resolve(spec, self._catalog).outside <= self._outside[spec.workload]:
                    return spec
        return replace(self._plain[workloads[seed % len(workloads)]], seed=seed)

    def _waiting_for(self, trigger: str, spec: TestSpec) -> TestSpec | None:
        """Return a configuration whose faults wait for a trigger point, or None if they cannot."""
        options = self._builtin(TriggerOptions.named(at=trigger, moments=_WAITING_SHARE))
        if RotationOptions.of(spec).rotation == "chains":
            options |= self._builtin(RotationOptions.named(rotation="turns"))
        is_fixed = not self._given.keys().isdisjoint(options)
        if is_fixed or not _may_wait(spec, make_system(spec, self._catalog)):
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
        if workload in _WORKLOADS and plain.vocabulary in ("kv", "txn"):
            options |= self._builtin(_RESTING)
        resolved = resolve(self._spec(workload, drawn, options), self._catalog).spec
        own = self._catalog.stored_options(system.world_options(resolved, choices))
        options |= own if plain.system in self._catalog.plugin_systems else self._builtin(own)
        is_free = nodes > 1 and not minority_kinds(fault_model_of(system, resolved))
        targets = choices.choice("targets", _TARGETS if is_free else (None,))
        aim = self._builtin(RotationOptions.named(targets=targets) if targets else {})
        spec = replace(
            self._spec(workload, drawn, options | aim), vocabulary=resolved.vocabulary
        )
        if self._draws_faults:
            faults = draw_faults(
                spec,
                system,
                self._catalog,
                choices,
                inherited=near.nemesis if near else (),
                at_least_one=bool(TriggerOptions.of(self._given).points),
            )
            spec = replace(spec, nemesis=tuple(dict.fromkeys((*faults, *self._named_faults))))
        if spec.nemesis:
            schedule = {**_FAULT_OPTIONS, **_schedule_options(spec, system, choices)}
            schedule |= _timeout_option(spec, system, choices)
            options = {**self._builtin(schedule), **spec.options}
        else:
            unused = RotationOptions.declarations().keys() - self._given.keys()
            options = {
                name: value for name, value in spec.options.items() if name not in unused
            }
        return self._with_pace(replace(spec, options=options), system, choices, hints)

    def _builtin(self, options: Mapping[str, Scalar]) -> dict[str, Scalar]:
        """Leave out the built-in options whose names a plugin uses for its own."""
        own = self._catalog.overridden_options
        return {name: value for name, value in options.items() if name not in own}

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

    def _drawn_settings(self, spec: TestSpec) -> Mapping[str, object]:
        """Return a configuration's settings, under the names with which they are drawn."""
        system = make_system(spec, self._catalog)
        lifetimes = KeyWindow.given(spec)
        return {
            **spec.options,
            "workload": spec.workload,
            "nodes": len(spec.nodes) - len(system.further_nodes(spec)),
            "concurrency": spec.concurrency,
            "rate": spec.rate_hz,
            "calm": not spec.nemesis,
            "ops per key": lifetimes.ops_per_key_min
            and (lifetimes.ops_per_key_min, lifetimes.ops_per_key_max),
        }


def _workload_options(workload: str, choices: Choices) -> dict[str, Scalar]:
    declared = _WORKLOADS.get(workload, (1, Options))[1]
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


def _may_wait(spec: TestSpec, system: System) -> bool:
    """Whether faults may wait for events. A waiting fault can strike while another is active."""
    return not minority_kinds(fault_model_of(system, spec))


def _schedule_options(spec: TestSpec, system: System, choices: Choices) -> dict[str, Scalar]:
    """Draw how the faults overlap, the shapes of partitions, and the event that faults wait for."""
    is_retrying = LOST_REPLY in spec.nemesis and DriverOptions.of(spec).driver_retries
    rotation = choices.choice("rotation", _RETRY_ROTATIONS if is_retrying else _ROTATIONS)
    options: dict[str, Scalar] = {}
    if "partition" in spec.nemesis and (shapes := choices.choice("shapes", _SHAPES)):
        options |= PartitionOptions.named(shapes=shapes)
    event = choices.choice("at", _EVENTS) if _may_wait(spec, system) else None
    restarts = not {*RESTARTING, "restart"}.isdisjoint(spec.nemesis)
    if (event == RESTART and not restarts) or (event == DISK_CALL and not system.needs_mounts):
        event = None
    if rotation == "chains" and TriggerOptions.of(spec).points:
        rotation = "turns"  # the faults of a chain cannot wait
    if event and rotation != "chains":
        options |= TriggerOptions.named(at=event)
    return {**options, **RotationOptions.named(rotation=rotation)}
