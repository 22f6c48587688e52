"""The run configurations of a hunt: short runs with frequent faults, each drawn from a seed.

A configuration is a plain TestSpec. Every random choice is stored as a flag or an option, so
``splitbrain run`` can reproduce the run. Configurations stay within the system's fault model.

A ``Chooser`` chooses the next seed, and ``Target`` turns it into a configuration with the user's
settings. The draws themselves are in ``drawing``.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from functools import cached_property
from typing import Any

from splitbrain.campaigns.hunt.drawing.draws import Draws
from splitbrain.campaigns.hunt.drawing.omissions import left_out_faults
from splitbrain.campaigns.hunt.drawing.plan_draws import PlanDraws
from splitbrain.campaigns.hunt.drawing.scope import HuntScope
from splitbrain.campaigns.hunt.planning.chooser import (
    Chooser,
    ConfigurationChoice,
    PlannedRuns,
)
from splitbrain.campaigns.hunt.planning.inventory import Survey
from splitbrain.campaigns.hunt.planning.plan import HuntPlan
from splitbrain.contracts.capabilities import capabilities_of
from splitbrain.contracts.clients import OperationOptions
from splitbrain.contracts.instrumented import instruments_of
from splitbrain.contracts.spec import TestSpec
from splitbrain.runner.catalog import Catalog, make_system, make_workload
from splitbrain.runner.faults import faults_of
from splitbrain.runner.specify import options_of
from splitbrain.runner.substrate_choice import hunt_candidates, prepared_on, simulated_system
from splitbrain.systems.client_program.command import has_client_program
from splitbrain.workloads.object_store.traffic import hunt_estimate

_SAMPLES = 20
"""How many configurations are examined for the faults that they support."""


class Target:
    """The system under test, as specified by the user.

    Args:
        workloads: the workloads to choose from. If empty, all that the system and the settings
            support.
        settings: the ``splitbrain run`` settings that the user specified, by name. Without
            ``on``, the best available substrate is used.

    Attributes:
        real: the scope on real nodes, or None if the hunt is simulated.
        given_options: the names of the options that the user specified.

    Raises:
        RequestError: a setting is malformed, or a name is unknown.
        Unsupported: the system cannot be tested on this substrate.
    """

    def __init__(
        self, workloads: Sequence[str], settings: Mapping[str, Any], catalog: Catalog
    ) -> None:
        self.load: tuple[str, ...] = tuple(settings.get("load", ()))
        self.given_options = frozenset(options_of(settings.get("options", {})))
        self._workloads = tuple(workloads)
        self._settings = settings
        self._catalog = catalog
        for name in workloads:
            if name not in catalog.workloads:
                raise catalog.unknown("workload", name, catalog.workloads)
        self._scope = self._best_scope(hunt_candidates(settings, catalog))
        self.real = None if self._scope.is_simulated else self._scope

    @property
    def simulates_program(self) -> bool:
        """Whether the simulator runs the system's own ``program``."""
        if not self.simulated:
            return False
        system, _ = simulated_system(self._settings, self._catalog)
        return capabilities_of(system).has_program or bool(self._settings.get("client_program"))

    @property
    def simulated(self) -> bool:
        return self.real is None

    def chooser(self, seed: int, seconds: float = math.inf) -> Chooser:
        """Return the chooser for a hunt with this seed and time limit, which begins now."""
        plan = HuntPlan(self._survey.inventory(self.faults, self.fault_members), seconds)
        return PlannedRuns(seed, self.configuration(ConfigurationChoice(0)), plan)

    @cached_property
    def _survey(self) -> Survey:
        return Survey(self._scope)

    @property
    def sequences(self) -> tuple[str, ...]:
        """The fault sequences that the hunt can play."""
        return self._survey.sequences

    @cached_property
    def workloads(self) -> tuple[str, ...]:
        """The workloads that the hunt can run."""
        return tuple(self._scope.plain)

    @cached_property
    def faults(self) -> tuple[str, ...]:
        """The faults that the hunt can inject. Some need a certain workload, size or option."""
        return tuple(
            dict.fromkeys(
                name for sample in self._samples for name in self._scope.faults_for(sample)
            )
        )

    @property
    def has_faults(self) -> bool:
        """Whether the hunt is meant to inject any fault."""
        return bool(self.faults or self._scope.named_sequences)

    @cached_property
    def fault_members(self) -> Mapping[str, frozenset[str]]:
        """The names under which each fault is injected. A group, such as ``network``, has several."""
        spec = self.configuration(ConfigurationChoice(0))
        system = make_system(spec, self._catalog)
        nemeses = faults_of(spec, system, self._catalog.families).nemeses
        return {
            name: frozenset((name, *(member.name for member in fault.members)))
            for name, fault in nemeses.items()
        }

    def faults_by_vocabulary(self, skipped: Collection[str]) -> dict[str, list[str]]:
        """Return the ``faults`` that the workloads of each vocabulary can meet."""
        possible: defaultdict[str, set[str]] = defaultdict(set)
        for spec in self._scope.plain.values():
            if spec.workload not in skipped:
                possible[spec.vocabulary].update(self._scope.faults_for(spec))
        # The remaining faults depend on the cluster's size or settings.
        remaining = set(self.faults).difference(*possible.values())
        return {
            vocabulary: [name for name in self.faults if name in names | remaining]
            for vocabulary, names in possible.items()
        }

    @property
    def all_faults(self) -> tuple[str, ...]:
        """``faults``, and those that the sequences inject under other names."""
        support = self._scope.sequence_support(next(iter(self._scope.plain.values())))
        return tuple(dict.fromkeys((*self.faults, *support.faults_for(self.sequences))))

    @cached_property
    def _samples(self) -> Sequence[TestSpec]:
        if self._scope.named_sequences:
            return list(self._scope.plain.values())  # sequences rule out random faults
        return [self.configuration(ConfigurationChoice(seed)) for seed in range(_SAMPLES)]

    def left_out(self) -> dict[str, dict[str, str]]:
        """Return the workloads, faults and sequences that the hunt does not use, with the reasons."""
        workloads, reasons = self._scope.left_out_workloads(), self._survey.reasons
        richest = max(
            self._samples,
            key=lambda sample: (len(set(self._scope.faults_for(sample))), len(sample.nodes)),
        )
        faults = left_out_faults(richest, self.faults, self._catalog)
        sequences = {name: text for name, text in reasons.items() if name not in self.sequences}
        return {"workloads": workloads, "faults": faults, "sequences": sequences}

    def omitted_faults(self) -> list[str]:
        """Explain why main kinds of faults are never drawn."""
        return self._scope.omitted_faults()

    def client_notes(self) -> list[str]:
        """Point out a client program whose workloads the hunt must find by trial."""
        spec = self.configuration(ConfigurationChoice(0))
        is_known = self._workloads or OperationOptions.of(spec).client_operations
        if is_known or not has_client_program(spec):
            return []
        note = (
            "the client program does not declare its operations, so the hunt tries all workloads. "
            "See docs/reference/client-programs.md"
        )
        return [note]

    def traffic_estimates(self, seconds: float) -> list[str]:
        """Describe the traffic of each workload on an existing object store."""
        if self.real is None:
            return []
        rate_hz = self._settings.get("rate")
        estimates = (
            hunt_estimate(spec, make_workload(spec, self._catalog), seconds, rate_hz)
            for spec in self.real.plain.values()
            if spec.has_endpoints and spec.vocabulary == "objects"
        )
        return list(filter(None, estimates))

    def _best_scope(self, substrates: Sequence[str]) -> HuntScope:
        """Use the substrate that can inject the most of the faults that the system withstands."""

        def scope_on(substrate: str) -> HuntScope:
            return HuntScope(
                self._workloads, {**self._settings, "on": substrate}, self._catalog
            )

        candidates = prepared_on(substrates, scope_on, self._catalog)
        return max(candidates, key=lambda scope: scope.fault_kinds)

    @property
    def places(self) -> tuple[str, ...]:
        """The coverage points that a simulated run can reach, whatever its workload."""
        if not self.simulated:
            return ()
        places = instruments_of(
            make_system(self.configuration(ConfigurationChoice(0)), self._catalog)
        ).places
        return tuple(name for name, point in places.items() if not point.prevented)

    def configuration(self, choice: ConfigurationChoice) -> TestSpec:
        """Return the configuration that a choice identifies."""
        if choice.goal is not None:
            return PlanDraws(self._scope).draw_for(choice.goal, choice.seed, choice.hints)
        return Draws(self._scope).draw(choice.seed, choice.hints)
