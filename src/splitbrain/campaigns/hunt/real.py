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

from splitbrain.contracts.fault import BETWEEN_NODES, Fault, minority_kinds
from splitbrain.contracts.option import Options
from splitbrain.contracts.settings import DEFAULTS
from splitbrain.contracts.shared_options import RunOptions
from splitbrain.contracts.spec import Scalar, TestSpec
from splitbrain.contracts.system import Choices, System, fault_model_of
from splitbrain.env.random import Random
from splitbrain.errors import RequestError, Unsupported
from splitbrain.nemesis.events import DISK_CALL, LEADER_CHANGE, RESTART
from splitbrain.nemesis.faults.partition import PartitionOptions
from splitbrain.nemesis.rotation import RotationOptions
from splitbrain.nemesis.trigger_points import TriggerOptions
from splitbrain.runner.catalog import Catalog, builtin, make_system
from splitbrain.runner.draws import possible_faults
from splitbrain.runner.faults import Faults, bundled_faults
from splitbrain.runner.resolve import resolve
from splitbrain.runner.specify import faults_of, make_spec, options_of
from splitbrain.workloads.keys import KeyCount, KeyWindow
from splitbrain.workloads.kv import KvOptions
from splitbrain.workloads.txn_keys import TxnWindow
from splitbrain.workloads.txn_micros import MicroOptions

RECOVERY_LIMIT_S = 120
"""A cluster that has not recovered after this time is considered stuck rather than slow."""

_WORKLOADS: Mapping[str, tuple[int, type[Options]]] = {
    "register": (3, KvOptions),
    "kv": (3, KvOptions),
    "set": (3, KeyWindow),
    "cas-register": (1, KeyWindow),
    "watch": (4, KeyCount),
    "queue": (3, Options),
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
_PLUGIN_WEIGHT = 5
_WORKLOAD_OPTIONS: Mapping[str, Sequence[Scalar | None]] = {
    **KvOptions.named(
        keys=(None, 1, 2, 3, 12, 50),
        key_skew=(None, None, 1.0, 3.0),
        read_share=(None, None, 0.2, 0.8),
    ),
    **MicroOptions.named(key_life=(None, 3, 10, 200), txn_length=(None, None, 2, 8)),
}
_OPS_PER_KEY = (None, None, (5, 20), (400, 800))
_CONCURRENCY = (3, 5, 10, 10, 20, 30)
_RATES_HZ = (30.0, 100.0, 100.0, 300.0, 300.0, 0.0)
"""The rates of runs with faults. A run without faults has no limit, because load is all it has."""

_FAULT_COUNTS: Mapping[bool, Sequence[int]] = {
    False: (0, 1, 1, 1, 1, 2, 2, 2, 3, 3),
    True: (0, 0, 0, 0, 1, 1, 1, 2, 2, 3),
}
"""By whether the workload has transactions, whose isolation can fail without any fault."""
_FAULT_WEIGHTS: Mapping[str, int] = {"kill": 6, "power": 5, "partition": 6, "pause": 3}
"""Most bugs are in recovery and failover. All other faults have a weight of 1."""
_CLIENT_FAULTS = ("lost-reply", "late-request")
_TARGETS = (None, None, None, "leader", "leader", "one", "minority", "majority", "all")
_SHAPES = (None, None, "isolate-leader", "next-leader", "one-way-in,one-way-out", "bridge")
_ROTATIONS = ("turns", "turns", "storm", "storm", "chains", "chains", "chains")
_EVENTS = (None, None, None, RESTART, LEADER_CHANGE, DISK_CALL)
_INTERVALS_T = (0.3, 0.6, 1.0, 1.5, 2.0, 3.0)
_LENGTHS_T = (6.0, 10.0, 10.0, 15.0)
"""Durations, as multiples of the system's election timeout."""
_LENGTH_RANGE_S = 5.0, 60.0
_CALM_LENGTHS_S = (5.0, 10.0)
_INTERVALS_MIN = 4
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
        trigger: a trigger point for the run's faults, or "".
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
        self.has_existing_nodes = any(settings.get(name) for name in _EXISTING)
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
        errors: list[RequestError | Unsupported] = []
        own = [name for name in self._catalog.workloads if name not in builtin().workloads]
        weights = {name: weight for name, (weight, _) in _WORKLOADS.items()}
        weights |= dict.fromkeys(own, _PLUGIN_WEIGHT)
        for names in (weights, self._catalog.workloads):
            for name in names:
                try:
                    self._plain[name] = self._plain_spec(name)
                except (RequestError, Unsupported) as error:
                    errors.append(error)
            if self._plain:
                break
        else:
            raise errors[0]
        queue = self._plain.get("queue")
        if len(self._plain) > 1 and queue and queue.vocabulary == "txn":
            del self._plain["queue"]  # a queue made of transactions takes long to drain
        return tuple(name for name in self._plain for _ in range(weights.get(name, 1)))

    def _spec(
        self, workload: str, drawn: Mapping[str, Any], options: Mapping[str, Scalar]
    ) -> TestSpec:
        """Build a spec from drawn settings and options, which the user's own take priority over."""
        settings = {"nemesis": "all", **drawn, **self._settings, "workload": workload}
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
            near: a configuration from which most settings are inherited.
        """
        workloads = [name for name in self._workloads if name not in hints.skipped]
        workloads = workloads or list(self._workloads)
        inherited = None if near is None else self._drawn_settings(near)
        for attempt in range(_ATTEMPTS):
            if attempt == _ATTEMPTS // 4:  # the suggestions may cause the rejections
                inherited, hints = None, replace(hints, trigger="")
            choices = Choices(Random(seed).child("world").child(str(attempt)), inherited)
            with contextlib.suppress(RequestError, Unsupported):
                spec = self._draw(choices.choice("workload", workloads), seed, choices, hints)
                if resolve(spec, self._catalog).outside <= self._outside[spec.workload]:
                    return spec
        return replace(self._plain[workloads[seed % len(workloads)]], seed=seed)

    def _draw(self, workload: str, seed: int, choices: Choices, hints: Hints) -> TestSpec:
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
            spec = replace(spec, nemesis=self._draw_faults(spec, system, choices, hints))
        if spec.nemesis:
            schedule = {**_FAULT_OPTIONS, **_schedule_options(spec, system, choices, hints)}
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

    def _draw_faults(
        self, spec: TestSpec, system: System, choices: Choices, hints: Hints
    ) -> tuple[str, ...]:
        faults = _withstood_faults(spec, self._catalog, system)
        own = bundled_faults(system.faults_of).system
        weights = {
            **_FAULT_WEIGHTS,
            **own.hunt_weights,
            **dict.fromkeys(own.unsuitable(spec), 0),
        }
        candidates = [name for name in faults for _ in range(weights.get(name, 1))]
        count = choices.choice("fault count", _FAULT_COUNTS[spec.vocabulary == "txn"])
        if hints.trigger or TriggerOptions.of(self._given).points:
            count = max(count, 1)
        drawn = choices.sample("faults", candidates, count, count) if count else ()
        return tuple(dict.fromkeys((*drawn, *self._named_faults)))

    def _with_pace(
        self, spec: TestSpec, system: System, choices: Choices, hints: Hints
    ) -> TestSpec:
        """Draw the rate, the nemesis interval and the duration."""
        election_s = system.election_timeout_s(spec)
        rate_hz, interval_s = 0.0, spec.nemesis_interval_s
        length_s = choices.choice("calm length", _CALM_LENGTHS_S)
        if spec.nemesis:
            rate_hz = choices.choice("rate", _RATES_HZ)
            interval_s = interval_s or round(
                choices.choice("interval", _INTERVALS_T) * election_s, 3
            )
            length_s = choices.choice("length", _LENGTHS_T) * election_s
        shortest_s, longest_s = _LENGTH_RANGE_S
        length_s = min(longest_s, max(shortest_s, length_s, _STARTUPS_MIN * hints.startup_s))
        length_s = round(max(length_s, _INTERVALS_MIN * (interval_s or 0.0)))
        return replace(
            spec,
            rate_hz=self._settings.get("rate", rate_hz),
            nemesis_interval_s=interval_s,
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
            "fault count": len(spec.nemesis),
            "faults": spec.nemesis,
            "ops per key": lifetimes.ops_per_key_min
            and (lifetimes.ops_per_key_min, lifetimes.ops_per_key_max),
            "interval": round(
                (spec.nemesis_interval_s or 0) / system.election_timeout_s(spec), 2
            ),
        }


def _workload_options(workload: str, choices: Choices) -> dict[str, Scalar]:
    declared = _WORKLOADS.get(workload, (1, Options))[1]
    options = {
        name: value
        for name, values in _WORKLOAD_OPTIONS.items()
        if name in declared.declarations()
        and (value := choices.choice(name, values)) is not None
    }
    if issubclass(declared, KeyWindow) and (ops := choices.choice("ops per key", _OPS_PER_KEY)):
        options |= KeyWindow.named(ops_per_key_min=ops[0], ops_per_key_max=ops[1])
    return options


def _withstood_faults(spec: TestSpec, catalog: Catalog, system: System) -> Faults:
    """Return the faults to draw from. The members of a group are drawn only through the group."""
    faults = dict(possible_faults(spec, catalog, system))
    if Fault.CLIENT_LINKS in fault_model_of(system, spec):
        generic = bundled_faults("").nemeses
        faults |= {
            name: generic[name]
            for name in _CLIENT_FAULTS
            if name not in catalog.families and not generic[name].missing(spec, system)
        }
    grouped = {member.name for fault in faults.values() for member in fault.members}
    return {
        name: fault
        for name, fault in faults.items()
        if name not in grouped and not (len(spec.nodes) == 1 and fault.kinds & BETWEEN_NODES)
    }


def _schedule_options(
    spec: TestSpec, system: System, choices: Choices, hints: Hints
) -> dict[str, Scalar]:
    """Draw how the faults overlap, the shapes of partitions, and the event that faults wait for."""
    rotation = choices.choice("rotation", _ROTATIONS)
    options: dict[str, Scalar] = {}
    if "partition" in spec.nemesis and (shapes := choices.choice("shapes", _SHAPES)):
        options |= PartitionOptions.named(shapes=shapes)
    event = hints.trigger or choices.choice("at", _EVENTS)
    restarts = not {"kill", "power", "restart"}.isdisjoint(spec.nemesis)
    if (event == RESTART and not restarts) or (event == DISK_CALL and not system.needs_mounts):
        event = None
    if minority_kinds(fault_model_of(system, spec)):
        event = None  # a waiting fault could strike while another one is active
    if rotation == "chains" and (TriggerOptions.of(spec).points or hints.trigger):
        rotation = "turns"  # the faults of a chain cannot wait
    if event and rotation != "chains":
        options |= TriggerOptions.named(at=event)
    return {**options, **RotationOptions.named(rotation=rotation)}
