"""The workloads, nodes and faults that a hunt may use, given the user's settings.

The user's settings take priority over drawn ones. A drawn configuration may leave the fault model
no further than those settings do, because the hunt would otherwise report failures that the system
never promised to avoid.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from msgspec.structs import replace

from splitbrain.campaigns.hunt.drawing.fault_draws import fault_groups
from splitbrain.campaigns.hunt.drawing.omissions import (
    UNNAMED_WORKLOAD,
    missing_operations,
)
from splitbrain.contracts.clients import OperationOptions
from splitbrain.contracts.deployment import client_factory
from splitbrain.contracts.fault import Fault
from splitbrain.contracts.instrumented import instruments_of
from splitbrain.contracts.option import Options
from splitbrain.contracts.services import services_of
from splitbrain.contracts.settings import DEFAULTS
from splitbrain.contracts.spec import Scalar, TestSpec
from splitbrain.contracts.substrate_traits import node_settings, server_settings, traits_of
from splitbrain.contracts.variation import node_counts
from splitbrain.errors import RequestError, Unsupported
from splitbrain.runner.catalog import Catalog, builtin, make_system
from splitbrain.runner.resolve import abilities_of, resolve
from splitbrain.runner.sequence_selection import SequenceSupport
from splitbrain.runner.specify import faults_of, make_spec, options_of
from splitbrain.runner.substrate_choice import simulated_system
from splitbrain.substrates.docker.compose.cluster_file import cluster_file
from splitbrain.substrates.docker.options import DockerOptions
from splitbrain.systems.client_program.command import affordable_clients, has_client_program
from splitbrain.systems.toml.description import TomlSystem
from splitbrain.workloads.keys import KeyCount, KeyWindow
from splitbrain.workloads.kv import KvOptions
from splitbrain.workloads.txn_keys import TxnWindow
from splitbrain.workloads.txn_micros import MicroOptions

WORKLOADS: Mapping[str, tuple[int, type[Options]]] = {
    "register": (9, KvOptions),
    "kv": (5, KvOptions),
    "set": (5, KeyWindow),
    "cas-register": (1, KeyWindow),
    "watch": (8, KeyCount),
    "leased-keys": (4, Options),
    "queue": (5, Options),
    "kafka": (5, KeyWindow),
    "objects": (9, KeyWindow),
    "listing": (5, KeyWindow),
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
because leases expire by design when their holder is delayed. ``leased-keys`` tests them instead.
"""
_PLUGIN_WEIGHT = 10
_COMPONENT_WEIGHT = 2


class HuntScope:
    """The configurations that the user's settings allow on one substrate.

    Args:
        workloads: the workloads that the user named. If empty, the system's default workloads.
        settings: the ``splitbrain run`` settings that the user specified, including ``on``.

    Attributes:
        workloads: the workloads to draw from, repeated by weight.
        component_workloads: the default workloads that test a component of a simulated system.
        plain: each workload's test without any draws.
        given: the options that the user specified.
        draws_faults: whether the hunt may add faults to the user's ``named_faults``.
        named_sequences: the sequences to which the user has restricted the hunt, if any.
        has_existing_nodes: whether all runs use the same servers, containers or hosts.
        has_running_servers: whether the nodes run the system with their own commands.
        fault_kinds: the number of fault kinds that the system withstands and the substrate supports.

    Raises:
        RequestError, Unsupported: a named workload cannot run, or no workload can.
    """

    def __init__(
        self, workloads: Sequence[str], settings: Mapping[str, Any], catalog: Catalog
    ) -> None:
        self.settings = settings
        self.catalog = catalog
        self.substrate: str = settings["on"]
        traits = traits_of(self.substrate)
        self.is_simulated = traits.is_simulated
        self.given = catalog.stored_options(options_of(settings.get("options", {})))
        selectors = ("endpoints", *node_settings())
        existing = {name for name in selectors if settings.get(name) or name in self.given}
        docker = DockerOptions.of({"compose": settings.get("compose", ""), **self.given})
        self.has_existing_nodes = bool(existing) and not docker.is_copy
        self._controls_servers = traits.controls_endpoints or "endpoints" not in existing
        self.has_running_servers = not existing.isdisjoint(server_settings())
        named_faults = faults_of(settings.get("nemesis", "all"))
        self.draws_faults = "all" in named_faults
        self.named_faults = tuple(name for name in named_faults if name != "all")
        self.component_workloads: Sequence[str] = ()
        if self.is_simulated:
            system, _ = simulated_system(settings, catalog)
            self.component_workloads = instruments_of(system).component_workloads
        self.plain = {name: self._plain_spec(name) for name in workloads}
        self.workloads = tuple(workloads) or self._default_workloads()
        self.named_sequences = {name for spec in self.plain.values() for name in spec.sequences}
        tests = [resolve(spec, catalog) for spec in self.plain.values()]
        self._outside = {test.spec.workload: test.outside for test in tests}
        """The faults outside the fault model that the user has requested, by workload."""
        self.fault_kinds = len(tests[0].faults)
        self.settings = {**affordable_clients(tests[0].spec), **settings}
        if docker.is_copy:  # before the time limit begins, and only once for all workers
            cluster_file(docker).build()

    def faults_for(self, spec: TestSpec) -> Sequence[str]:
        """Return the faults that the hunt may inject with the nodes and options of a spec."""
        if self.named_sequences:
            return self.plain[spec.workload].nemesis
        if not self.draws_faults:
            return self.named_faults
        groups = fault_groups(spec, make_system(spec, self.catalog), self.catalog)
        return (*(name for names in groups.values() for name in names), *self.named_faults)

    def sequence_support(self, spec: TestSpec) -> SequenceSupport:
        """Return the sequences that the hunt may play with the nodes and options of a spec."""
        spec = replace(spec, nemesis=self.named_faults)
        return SequenceSupport(spec, self.catalog, all_withstood=self.draws_faults)

    def left_out_workloads(self) -> dict[str, str]:
        """Return why a workload is not drawn, for those that are defaults or could run."""
        plain = next(iter(self.plain.values()))
        reasons = {}
        for name in self.catalog.workloads:
            if name in self.plain:
                continue
            try:
                reason = missing_operations(replace(plain, workload=name), self.catalog)
                if not reason:
                    self._plain_spec(name)
            except (RequestError, Unsupported) as error:
                reason = error.without_subject()  # so that workloads can share it
            if not reason or name in WORKLOADS or name not in builtin().workloads:
                reasons[name] = reason or UNNAMED_WORKLOAD
        return reasons

    def omitted_faults(self) -> list[str]:
        """Explain why main kinds of faults are never drawn, unless the user has ruled them out.

        The fault model of a bundled system is not mentioned, because the user cannot extend it.
        """
        if not self.draws_faults or not self._controls_servers:
            return []
        test = resolve(next(iter(self.plain.values())), self.catalog)
        spec = test.spec
        model = test.system.faults(test.spec).kinds
        available, reasons = abilities_of(
            spec, test.system, test.substrate, self.catalog, clocks=False
        )
        kinds = [Fault.KILL, Fault.POWER]
        if len(spec.nodes) > 1:
            kinds += [Fault.PARTITION, Fault.PAUSE]
        notes = [
            f"the hunt omits the {kind} fault: {reasons[kind]}"
            for kind in kinds
            if kind in model and kind not in available
        ]
        undeclared = [kind for kind in kinds if kind not in (*model, *self.named_faults)]
        if self.has_running_servers:
            undeclared = [kind for kind in undeclared if kind in available]
        if undeclared and spec.system in self.catalog.plugin_systems:
            page = "guides/stacks" if services_of(test.system, spec) else "reference/systems"
            if isinstance(test.system, TomlSystem):
                page = "reference/system-files"
            notes.append(
                f"the hunt omits faults that are not in the fault model of {spec.system}: "
                f"{', '.join(undeclared)}. To add them, see docs/{page}.md"
            )
        return notes

    def _default_workloads(self) -> tuple[str, ...]:
        """Return the workloads that can run, repeated by weight.

        The default workloads include those of plugins. The remaining bundled ones are used only if
        no default workload can run.
        """
        errors: dict[str, RequestError | Unsupported] = {}
        own = [name for name in self.catalog.workloads if name not in builtin().workloads]
        weights = {name: weight for name, (weight, _) in WORKLOADS.items()}
        weights |= dict.fromkeys(self.component_workloads, _COMPONENT_WEIGHT)
        weights |= dict.fromkeys(own, _PLUGIN_WEIGHT)
        for names in (weights, self.catalog.workloads):
            for name in names:
                try:
                    self.plain[name] = self._plain_spec(name)
                except (RequestError, Unsupported) as error:
                    errors[name] = error
            if names is weights and "kafka" in self.plain and not self._declares_logs():
                del self.plain["kafka"], weights["kafka"]
            if self.plain:
                break
        else:  # an error about one workload hides the cause
            raise min(errors.values(), key=lambda error: error.setting == "workload")
        queue = self.plain.get("queue")
        if len(self.plain) > 1 and queue and queue.vocabulary == "txn":
            del self.plain["queue"]  # a queue made of transactions takes long to drain
        if any(plain.vocabulary == "txn" for plain in self.plain.values()):
            # Without replication, the other workloads check little that transactions do not.
            weights |= {
                name: max(1, weights.get(name, 1) // 3)
                for name, plain in self.plain.items()
                if len(plain.nodes) == 1 and plain.vocabulary == "kv" and name not in own
            }
        return tuple(name for name in self.plain for _ in range(weights.get(name, 1)))

    def _declares_logs(self) -> bool:
        """Whether ``kafka`` is known to suit the clients."""
        spec = self.plain["kafka"]
        if spec.vocabulary != "kafka":
            return False
        if has_client_program(spec):
            return bool(OperationOptions.of(spec).client_operations)
        users = [name for name, plain in self.plain.items() if plain.vocabulary == "kafka"]
        if users == ["kafka"]:
            return True
        # The plugin's workload may use its own vocabulary of this name.
        client = client_factory(make_system(spec, self.catalog), "kafka")
        return hasattr(client, "committed_offset")

    def spec(
        self, workload: str, drawn: Mapping[str, Any], options: Mapping[str, Scalar]
    ) -> TestSpec:
        """Build a spec from drawn settings and options, which the user's own take priority over."""
        nemesis = "all" if self._controls_servers else "none"
        settings = {"nemesis": nemesis, **drawn, **self.settings, "workload": workload}
        return make_spec({**settings, "options": {**options, **self.given}}, self.catalog)

    def _plain_spec(self, workload: str) -> TestSpec:
        """Return a workload's test without any draws, with the first node count that works."""
        bare = TestSpec(
            workload=workload,
            system=self.settings.get("system", DEFAULTS["system"]),
            substrate=self.substrate,
            options=self.given,
            load=tuple(self.settings.get("load", ())),
        )
        errors = []
        for count in dict.fromkeys((*self.node_counts(bare), DEFAULTS["nodes"])):
            try:
                drawn = {"nodes": count, "seed": 0, "time_limit": 30.0}
                return resolve(self.spec(workload, drawn, {}), self.catalog).spec
            except (RequestError, Unsupported) as error:
                errors.append(error)
        raise errors[0]

    def node_counts(self, spec: TestSpec) -> Sequence[int]:
        if spec.traits.has_fixed_configuration:  # a draw is rejected if the number has changed
            return (len(spec.nodes),)
        if self.has_existing_nodes or self.has_running_servers or "nodes" in self.settings:
            return (self.settings.get("nodes", DEFAULTS["nodes"]),)
        return node_counts(make_system(spec, self.catalog).variations, spec)

    def allows(self, spec: TestSpec) -> bool:
        """Whether a test leaves the fault model no further than the user has requested.

        Raises:
            RequestError, Unsupported: the test cannot run.
        """
        return resolve(spec, self.catalog).outside <= self._outside[spec.workload]
