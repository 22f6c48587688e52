"""What the plan of a hunt can choose from."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import cached_property

import msgspec

from splitbrain.campaigns.hunt.drawing.fault_draws import fault_groups, main_weights
from splitbrain.campaigns.hunt.drawing.goals import ClusterNeeds
from splitbrain.campaigns.hunt.drawing.plan_draws import PlanDraws
from splitbrain.campaigns.hunt.drawing.probing import COMPOSED
from splitbrain.campaigns.hunt.drawing.scope import HuntScope
from splitbrain.contracts.capabilities import SelfManaged, capabilities_of
from splitbrain.contracts.services import services_of
from splitbrain.nemesis.rotation import RotationOptions
from splitbrain.nemesis.triggers.points import TriggerOptions
from splitbrain.runner.catalog import make_system

_STRONGEST = ("append", "kv", "register", "set", "queue")
"""The workloads whose checkers see the most in a few operations."""
_LEADS_MAX = 2
"""Sequences are planned for this many bundled workloads, and for as many of a plugin's."""
_OWN_WEIGHT = 4
"""A system's own operations, such as compactions, run more of its code than other faults do."""
_SERVER_FULL_LOADS = 4
"""Isolation is most of what a single transactional server can get wrong, and it needs no fault."""


class Inventory(msgspec.Struct, frozen=True, kw_only=True):
    """What a hunt can try.

    Attributes:
        workloads: all workloads. Those of plugins come first.
        leads: the strongest bundled workloads, one for each vocabulary. The one with transactions
            comes first. If no bundled workload can run, it is that of a plugin.
        plugin_leads: the workloads of plugins, which play sequences in addition to the leads.
        sequences: for each of these, the sequences that apply, other than composed faults.
        needs_faults: whether the user's settings rule out runs without faults.
        full_loads: the number of runs at full load with drawn settings.
        has_composed_faults: whether the system has replicas, and withstands their faults.
        has_disk_calls: whether sequences can step through crash points.
        workload_groups: the workloads of each vocabulary, repeated by weight, with the strongest
            first. A plugin's workload is a group of its own.
        main_faults: the weights of the faults that cause failovers.
        other_faults: the weights of the remaining faults that the hunt draws.
        fault_members: see ``Target.fault_members``.
        has_leader: whether the usual cluster reports a leader, and the hunt may target it.
        is_stack: whether the system has services, which only random faults reach in turn.
        varies_clients: whether the user has left the number of clients to the hunt.
        can_share: whether several runs can use a cluster that the first of them starts.
    """

    workloads: Sequence[str]
    leads: Sequence[str]
    plugin_leads: Sequence[str]
    sequences: Mapping[str, Mapping[str, ClusterNeeds]]
    needs_faults: bool
    full_loads: int
    has_composed_faults: bool
    has_disk_calls: bool
    workload_groups: Mapping[str, Sequence[str]]
    main_faults: Mapping[str, int]
    other_faults: Mapping[str, int]
    fault_members: Mapping[str, frozenset[str]]
    has_leader: bool
    is_simulated: bool
    is_stack: bool
    varies_clients: bool
    can_share: bool


class Survey:
    """Finds out which workloads lead a hunt, and which sequences they can play."""

    def __init__(self, scope: HuntScope) -> None:
        self._scope = scope
        self._plugin_workloads = [
            name for name in scope.plain if name in scope.catalog.plugin_workloads
        ]
        self._bundled_workloads = [
            name for name in scope.plain if name not in self._plugin_workloads
        ]
        self._by_vocabulary: dict[str, list[str]] = {}
        for name in dict.fromkeys((*_STRONGEST, *self._bundled_workloads)):
            if name in self._bundled_workloads:
                # Object stores serve listings and objects with different code.
                vocabulary = name if name == "listing" else scope.plain[name].vocabulary
                weight = scope.workloads.count(name)
                self._by_vocabulary.setdefault(vocabulary, []).extend([name] * weight)
        strongest = [names[0] for names in self._by_vocabulary.values()]
        self._leads = strongest[:_LEADS_MAX] or self._plugin_workloads[:1]
        others = [name for name in self._plugin_workloads if name not in self._leads]
        self._plugin_leads = others[:_LEADS_MAX]

    @cached_property
    def _results(self) -> Mapping[str, tuple[dict[str, ClusterNeeds], dict[str, str]]]:
        draws = PlanDraws(self._scope)
        return {name: draws.survey(name) for name in (*self._leads, *self._plugin_leads)}

    @property
    def sequences(self) -> tuple[str, ...]:
        """The sequences that some lead workload can play."""
        return tuple({name: None for needs, _ in self._results.values() for name in needs})

    @property
    def reasons(self) -> Mapping[str, str]:
        """Why the first lead workload cannot play each of the other sequences."""
        _, reasons = self._results[self._leads[0]]
        return reasons

    def _workload_groups(self) -> dict[str, list[str]]:
        """Name each group after its first workload. The cheapest lead comes first."""
        groups = {name: [name] for name in self._plugin_workloads}
        groups |= {names[0]: names for names in self._by_vocabulary.values()}
        return {self._leads[-1]: groups[self._leads[-1]], **groups}

    def inventory(
        self, faults: Sequence[str], fault_members: Mapping[str, frozenset[str]]
    ) -> Inventory:
        scope = self._scope
        lead = scope.plain[self._leads[0]]
        system = make_system(lead, scope.catalog)
        needs_faults = bool(
            scope.named_faults or scope.named_sequences or TriggerOptions.of(scope.given).points
        )
        full_loads = 0
        if lead.vocabulary == "txn" and not needs_faults:
            full_loads = 1 if len(lead.nodes) > 1 else _SERVER_FULL_LOADS
        starts_clusters = not scope.is_simulated and not scope.has_running_servers
        if scope.named_sequences:
            faults = ()
        has_leader = len(lead.nodes) > 1 and capabilities_of(system).has_leaders
        main = main_weights(lead)
        own = fault_groups(lead, system, scope.catalog)["own"]
        return Inventory(
            workloads=(*self._plugin_workloads, *self._bundled_workloads),
            leads=self._leads,
            plugin_leads=self._plugin_leads,
            sequences={
                workload: {name: cluster for name, cluster in needs.items() if name != COMPOSED}
                for workload, (needs, _) in self._results.items()
            },
            needs_faults=needs_faults,
            full_loads=full_loads,
            has_composed_faults=COMPOSED in self.sequences,
            has_disk_calls=capabilities_of(system).is_external,
            workload_groups=self._workload_groups(),
            main_faults={name: main[name] for name in faults if name in main},
            other_faults={
                name: _OWN_WEIGHT if name in own else 1 for name in faults if name not in main
            },
            fault_members=fault_members,
            has_leader=has_leader and not RotationOptions.of(lead).targets,
            is_simulated=scope.is_simulated,
            is_stack=bool(services_of(system, lead)),
            varies_clients="concurrency" not in scope.settings,
            can_share=starts_clusters and not isinstance(system, SelfManaged),
        )
