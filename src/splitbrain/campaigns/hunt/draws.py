"""The common part of the draws for real nodes (``real``) and for simulated programs (``programs``).

The draws depend on each other, so they are made in this order: the workload, the number of nodes,
the options of the workload and of the system, and finally the faults that the system withstands
with those options. A configuration that ``resolve`` rejects is drawn again. Anything that the user
has specified stays fixed.
"""

from __future__ import annotations

import contextlib
from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from typing import Any

import msgspec
from msgspec.structs import replace

from splitbrain.contracts.fault import Fault, minority_kinds
from splitbrain.contracts.option import Options
from splitbrain.contracts.settings import DEFAULTS
from splitbrain.contracts.shared_options import RunOptions
from splitbrain.contracts.spec import Scalar, TestSpec
from splitbrain.contracts.system import Choices, System, fault_model_of
from splitbrain.env.random import Random
from splitbrain.errors import RequestError, Unsupported
from splitbrain.nemesis.rotation import RotationOptions
from splitbrain.runner.catalog import Catalog, builtin, make_system
from splitbrain.runner.resolve import abilities_of, resolve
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

_RESTING = RunOptions.named(served_clients="rest")
"""Under heavy contention, busy clients can starve the others, which would look like an outage.

This suits only clients that do not depend on each other, as a watcher depends on the writers.
"""
FAULT_OPTIONS: Mapping[str, Scalar] = {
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


class Draws(ABC):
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

    def omitted_faults(self) -> list[str]:
        """Explain why main kinds of faults are never drawn, unless the user has ruled them out.

        The fault model of a bundled system is not mentioned, because the user cannot extend it.
        """
        if not self._draws_faults or self._has_endpoints:
            return []
        test = resolve(next(iter(self._plain.values())), self._catalog)
        spec, model = test.spec, fault_model_of(test.system, test.spec)
        available, reasons = abilities_of(
            spec, test.system, test.substrate, self._catalog, clocks=False
        )
        kinds = [Fault.KILL, Fault.POWER]
        kinds += [Fault.PARTITION, Fault.PAUSE] if len(spec.nodes) > 1 else []
        notes = [
            f"the hunt omits the {kind} fault: {reasons[kind]}"
            for kind in kinds
            if kind in model and kind not in available
        ]
        undeclared = [kind for kind in kinds if kind not in (*model, *self._named_faults)]
        if undeclared and spec.system in self._catalog.plugin_systems:
            notes.append(
                f"the hunt omits faults that are not in the fault_model of {spec.system}: "
                f"{', '.join(undeclared)}. To add them, see docs/guides/add-a-database.md"
            )
        return notes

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
            near: a configuration from which most settings are inherited.
        """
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

    @abstractmethod
    def _draw(
        self, workload: str, seed: int, near: TestSpec | None, choices: Choices, hints: Hints
    ) -> TestSpec:
        """Draw one configuration of a workload, which ``resolve`` may still reject."""

    def _drawn_spec(
        self,
        workload: str,
        drawn: Mapping[str, Any],
        options: Mapping[str, Scalar],
        system: System,
        choices: Choices,
        roles: Sequence[str | None],
    ) -> TestSpec:
        """Build a spec, and draw the system's own options and which of ``roles`` its faults target."""
        plain, options = self._plain[workload], dict(options)
        if workload in _WORKLOADS and plain.vocabulary in ("kv", "txn"):
            options |= self._builtin(_RESTING)
        resolved = resolve(self._spec(workload, drawn, options), self._catalog).spec
        own = self._catalog.stored_options(system.world_options(resolved, choices))
        options |= own if plain.system in self._catalog.plugin_systems else self._builtin(own)
        is_free = drawn["nodes"] > 1 and not minority_kinds(fault_model_of(system, resolved))
        targets = choices.choice("targets", roles if is_free else (None,))
        aim = self._builtin(RotationOptions.named(targets=targets) if targets else {})
        spec = self._spec(workload, drawn, options | aim)
        return replace(spec, vocabulary=resolved.vocabulary)

    def _with_faults(self, spec: TestSpec, faults: Sequence[str]) -> TestSpec:
        """Set the drawn faults, and those that the user named."""
        return replace(spec, nemesis=tuple(dict.fromkeys((*faults, *self._named_faults))))

    def _without_schedule(self, options: Mapping[str, Scalar]) -> dict[str, Scalar]:
        """Remove the drawn options that have no effect in a run without faults."""
        unused = RotationOptions.declarations().keys() - self._given.keys()
        return {name: value for name, value in options.items() if name not in unused}

    def _builtin(self, options: Mapping[str, Scalar]) -> dict[str, Scalar]:
        """Leave out the built-in options whose names a plugin uses for its own."""
        own = self._catalog.overridden_options
        return {name: value for name, value in options.items() if name not in own}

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


def declared_options(workload: str) -> type[Options]:
    """Return the class that declares the options that a hunt may draw for a workload."""
    return _WORKLOADS.get(workload, (1, Options))[1]


def may_wait(spec: TestSpec, system: System) -> bool:
    """Whether faults may wait for events. A waiting fault can strike while another is active."""
    return not minority_kinds(fault_model_of(system, spec))
