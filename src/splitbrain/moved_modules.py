"""Modules that were renamed: programs that import them by their old names continue to work.

A renamed module leaves a line in ``MOVED`` and no file.  An import of the old name returns the module
of the new name itself, so that its classes and its state exist once.  A module whose names went to
other modules has its entry in ``moved_names``, and is made from that.

This module is loaded only when a module is imported that does not exist.
"""

from __future__ import annotations

import sys
from collections.abc import Mapping, Sequence
from importlib import import_module
from importlib.abc import Loader
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Any, Final

from splitbrain.moved_names import MOVED_NAMES

__all__ = ["MOVED", "find_spec"]

MOVED: Final = {
    "splitbrain.checkers.everywhere": "splitbrain.checkers.replicated_set",
    "splitbrain.checkers.found": "splitbrain.checkers.result_text",
    "splitbrain.checkers.holders": "splitbrain.checkers.lock",
    "splitbrain.checkers.isolation.registers_checker": "splitbrain.checkers.isolation.checker",
    "splitbrain.checkers.isolation.registers_explain": "splitbrain.checkers.isolation.explain",
    "splitbrain.checkers.kinds": "splitbrain.checkers.renamed_kinds",
    "splitbrain.checkers.linearizable.antichain": "splitbrain.checkers.linearizable.dominance",
    "splitbrain.checkers.linearizable.frontier": "splitbrain.checkers.linearizable.dominance",
    "splitbrain.checkers.linearizable.plain": "splitbrain.checkers.linearizable.contradictions",
    "splitbrain.checkers.linearizable.possible": "splitbrain.checkers.linearizable.possible_states",
    "splitbrain.checkers.linearizable.states": "splitbrain.checkers.linearizable.explain",
    "splitbrain.checkers.only": "splitbrain.checkers.function_filter",
    "splitbrain.checkers.sound": "splitbrain.checkers.result_contract",
    "splitbrain.checkers.telling": "splitbrain.checkers.result_text",
    "splitbrain.cluster.client.tally": "splitbrain.cluster.client.conflict_stats",
    "splitbrain.cluster.complaints": "splitbrain.cluster.rate_limited_log",
    "splitbrain.cluster.messages.regional": "splitbrain.cluster.messages.region_admin",
    "splitbrain.cluster.messages.stale": "splitbrain.cluster.messages.safe_ts",
    "splitbrain.cluster.mvcc.engine": "splitbrain.cluster.mvcc.decision",
    "splitbrain.cluster.mvcc.listing": "splitbrain.cluster.mvcc.list_records",
    "splitbrain.cluster.mvcc.memory": "splitbrain.cluster.mvcc.concurrency_manager",
    "splitbrain.cluster.pd.answers": "splitbrain.cluster.pd.queries",
    "splitbrain.cluster.pd.plans": "splitbrain.cluster.pd.operator_builder",
    "splitbrain.cluster.rpc.caller": "splitbrain.cluster.rpc.grpc_caller",
    "splitbrain.cluster.rpc.connected": "splitbrain.cluster.rpc.wait_connected",
    "splitbrain.cluster.rpc.fields": "splitbrain.cluster.rpc.protobuf_fields",
    "splitbrain.cluster.rpc.names": "splitbrain.cluster.rpc.node_names",
    "splitbrain.cluster.rpc.options": "splitbrain.cluster.rpc.channel_options",
    "splitbrain.cluster.rpc.own_service": "splitbrain.cluster.rpc.minitikv_service",
    "splitbrain.cluster.rpc.pd": "splitbrain.cluster.rpc.static_pd",
    "splitbrain.cluster.rpc.port": "splitbrain.cluster.rpc.shared_port",
    "splitbrain.cluster.store.middles": "splitbrain.cluster.store.split_keys",
    "splitbrain.commands.drill.ahead": "splitbrain.commands.drill.worker_pool",
    "splitbrain.commands.drill.durations": "splitbrain.contracts.durations",
    "splitbrain.commands.drill.here": "splitbrain.commands.drill.in_process",
    "splitbrain.commands.drill.lines": "splitbrain.contracts.toml_lines",
    "splitbrain.commands.drill.made": "splitbrain.commands.drill.run_outcome",
    "splitbrain.commands.drill.whole": "splitbrain.commands.drill.execution",
    "splitbrain.commands.experiment.whole": "splitbrain.commands.experiment.execution",
    "splitbrain.env.realdisk": "splitbrain.env.real_disk",
    "splitbrain.env.skew": "splitbrain.env.skewed_clock",
    "splitbrain.env.verbs": "splitbrain.env.control_verbs",
    "splitbrain.env.watched": "splitbrain.env.disk_metrics",
    "splitbrain.harness.generator.bounds": "splitbrain.harness.generator.limits",
    "splitbrain.harness.generator.change": "splitbrain.harness.generator.transform",
    "splitbrain.harness.mistakes": "splitbrain.harness.plugin_errors",
    "splitbrain.history.edn_quick": "splitbrain.history.edn_ops",
    "splitbrain.history.edn_reader": "splitbrain.history.edn_data",
    "splitbrain.history.edn_write": "splitbrain.history.edn",
    "splitbrain.history.foreign": "splitbrain.history.foreign_json",
    "splitbrain.history.gathered": "splitbrain.history.event_order",
    "splitbrain.history.tuples": "splitbrain.history.independent",
    "splitbrain.nemesis.recast": "splitbrain.nemesis.follow_leader",
    "splitbrain.results.evidence": "splitbrain.results.anomalies",
    "splitbrain.results.experiment.course": "splitbrain.results.experiment.measurements",
    "splitbrain.results.experiment.words": "splitbrain.results.experiment.outcome_text",
    "splitbrain.results.report.over_time": "splitbrain.results.report.time_charts",
    "splitbrain.results.report.overview": "splitbrain.results.report.rate_charts",
    "splitbrain.results.report.room": "splitbrain.results.report.size_limits",
    "splitbrain.results.sentence": "splitbrain.results.verdict_text",
    "splitbrain.substrates.agent.asking": "splitbrain.substrates.agent.arguments",
    "splitbrain.substrates.ssh.far": "splitbrain.substrates.ssh.remote",
    "splitbrain.systems.client_program.given": "splitbrain.systems.client_program.existing_system",
    "splitbrain.systems.client_program.spoken": "splitbrain.systems.client_program.client_adapter",
    "splitbrain.systems.elsewhere": "splitbrain.systems.endpoint_system",
    "splitbrain.systems.etcd.given": "splitbrain.systems.etcd.existing_cluster",
    "splitbrain.systems.minitikv.places": "splitbrain.systems.minitikv.node_roles",
    "splitbrain.systems.redis.given": "splitbrain.systems.redis.existing_servers",
    "splitbrain.systems.running_already": "splitbrain.systems.existing_system",
    "splitbrain.workloads.by_cas": "splitbrain.workloads.compare_and_swap",
    "splitbrain.workloads.everywhere": "splitbrain.workloads.crdts",
    "splitbrain.workloads.final": "splitbrain.workloads.final_reads",
    "splitbrain.workloads.learning": "splitbrain.workloads.adaptive_generator",
    "splitbrain.workloads.stored": "splitbrain.workloads.stored_values",
}
"""Old name -> new name.  The modules of a renamed package have moved with it."""


class _Forward(Loader):
    """Finds and loads modules by their old names."""

    def find_spec(
        self, fullname: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        package, _, name = fullname.rpartition(".")
        if fullname not in MOVED and package not in MOVED:
            return None
        new_name = MOVED.get(fullname) or f"{MOVED[package]}.{name}"
        return ModuleSpec(fullname, self, origin=new_name)

    def create_module(self, spec: ModuleSpec) -> None:
        """Let Python create the module as usual."""

    def exec_module(self, module: ModuleType) -> None:
        """Replace the empty module that was created for the old name by the module of the new one."""
        spec = module.__spec__
        assert spec is not None
        assert spec.origin is not None
        sys.modules[spec.name] = import_module(spec.origin)


class _Reassemble(Loader):
    """Makes a module of names that live in other modules now; each is imported when it is used."""

    def __init__(self, homes: Mapping[str, str]) -> None:
        self._homes = homes

    def create_module(self, spec: ModuleSpec) -> None:
        """Let Python create the module as usual."""

    def exec_module(self, module: ModuleType) -> None:
        def look_up(name: str) -> Any:
            if name not in self._homes:
                raise AttributeError(f"module {module.__name__!r} has no attribute {name!r}")
            home, _, new_name = self._homes[name].partition(":")
            return getattr(import_module(f"splitbrain.{home}"), new_name or name)

        vars(module).update(__all__=list(self._homes), __getattr__=look_up)


_FORWARD: Final = _Forward()


def find_spec(fullname: str) -> ModuleSpec | None:
    """The import spec of a module that has moved; None for any other.

    After the first one, old names are looked up before all others.  Otherwise a package imported by its
    old name would load its modules a second time.
    """
    if homes := MOVED_NAMES.get(fullname.removeprefix("splitbrain.")):
        return ModuleSpec(fullname, _Reassemble(homes))
    spec = _FORWARD.find_spec(fullname)
    if spec is not None and _FORWARD not in sys.meta_path:
        sys.meta_path.insert(0, _FORWARD)
    return spec
