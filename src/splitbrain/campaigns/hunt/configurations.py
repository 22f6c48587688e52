"""The run configurations of a hunt: short runs with frequent faults, each drawn from a seed.

A configuration is a plain TestSpec. Every random choice is stored as a flag or an option, so
``splitbrain run`` can reproduce the run. Configurations stay within the system's fault model.

A ``Chooser`` chooses the next seed, and ``Target`` turns it into a configuration with the user's
settings. The draws themselves are in ``simulated`` and ``draws``.
"""

from __future__ import annotations

import contextlib
from collections.abc import Mapping, Sequence
from functools import cached_property
from typing import Any

import msgspec

from splitbrain.campaigns.hunt.chooser import SEEDS, Choice, Chooser, ProgramChooser, Steering
from splitbrain.campaigns.hunt.draws import Draws
from splitbrain.campaigns.hunt.omissions import UNNAMED_WORKLOAD, left_out_faults
from splitbrain.campaigns.hunt.plan import Inventory, Plan, lead_workloads
from splitbrain.campaigns.hunt.plan_draws import PlanDraws
from splitbrain.campaigns.hunt.scope import Scope
from splitbrain.campaigns.hunt.simulated import draw_configuration, suitable_workloads
from splitbrain.contracts.capabilities import capabilities_of
from splitbrain.contracts.instrumented import instruments_of
from splitbrain.contracts.services import services_of
from splitbrain.contracts.settings import DEFAULTS, SETTINGS
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.system import SystemUnderTest
from splitbrain.env.random import Random
from splitbrain.errors import RequestError, UnknownName, Unsupported
from splitbrain.nemesis.trigger_points import TriggerOptions
from splitbrain.runner.catalog import Catalog, make_system
from splitbrain.runner.draws import possible_faults
from splitbrain.runner.resolve import resolve
from splitbrain.runner.specify import options_of
from splitbrain.systems.lifecycle import validate_system

_REDRAWS = 20
"""How often a simulated configuration is drawn again if it conflicts with the user's options."""
_SERVER_CALM_RUNS = 5
"""Isolation is most of what a single transactional server can get wrong, and it needs no fault."""
_SAMPLES = 20
"""How many configurations are examined for the faults that they support."""
_SIMULATED = frozenset({"system", "on", "bugs", "options", "load"})
"""The settings that a system written for the simulator accepts. All others are drawn for each run."""
_IMPLIED_SUBSTRATES = {
    "endpoints": "local",
    "compose": "docker",
    "containers": "docker",
    "hosts": "ssh",
    "hosts_file": "ssh",
}


class Target:
    """The system under test, as specified by the user.

    Args:
        workloads: the workloads to choose from. If empty, all that the system and the settings
            support.
        settings: the ``splitbrain run`` settings that the user specified, by name. Without
            ``on``, the best available substrate is used.

    Attributes:
        real: the scope on real nodes, or None if the hunt is simulated.
        simulates_program: whether the simulator runs the system's own ``program``.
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
        self.real: Scope | None = None
        self._scope: Scope | None = None
        self.simulates_program = False
        for name in workloads:
            if name not in catalog.workloads:
                raise UnknownName("workload", name, catalog.workloads)
        if (substrates := self._substrates()) != ("sim",):
            self._scope = self.real = self._best_scope(substrates)
            return
        if capabilities_of(self._simulated_system()[0]).has_program or settings.get(
            "client_program"
        ):
            self._scope = Scope(workloads, settings, catalog)
            self.simulates_program = True
            return
        if drawn_settings := sorted(settings.keys() - _SIMULATED):
            raise RequestError(
                f"{SETTINGS[drawn_settings[0]].flag} cannot be used with a simulated hunt, "
                "which chooses this setting at random for each run. Remove the flag, or "
                "select real nodes with --on"
            )
        for workload in workloads:
            resolve(self._simulation(Choice(0), (workload,)), catalog)
        resolve(self.configuration(Choice(0)), catalog)

    @property
    def simulated(self) -> bool:
        return self.real is None

    def chooser(self, seed: int) -> Chooser:
        """Return the chooser for a hunt with this seed."""
        if self._scope is None:
            return Steering(seed)
        scope = self._scope
        lead = scope.plain[next(iter(self._surveys))]
        calm_runs = (
            1 if lead.vocabulary != "txn" else 2 if len(lead.nodes) > 1 else _SERVER_CALM_RUNS
        )
        needs_faults = scope.named_faults or TriggerOptions.of(scope.given).points
        inventory = Inventory(
            sizes={workload: sizes for workload, (sizes, _) in self._surveys.items()},
            sequences=self._catalog.sequences,
            calm_runs=0 if needs_faults else calm_runs,
            has_disk_calls=capabilities_of(make_system(lead, self._catalog)).is_external,
            faults=self.faults,
            is_stack=bool(services_of(make_system(lead, self._catalog), lead)),
        )
        return ProgramChooser(seed, self.configuration(Choice(0)), Plan(inventory))

    @cached_property
    def _surveys(self) -> Mapping[str, tuple[dict[str, int], dict[str, str]]]:
        """The result of ``PlanDraws.survey`` for each lead workload."""
        if self._scope is None:
            return {}
        draws = PlanDraws(self._scope)
        return {workload: draws.survey(workload) for workload in lead_workloads(self._scope)}

    @property
    def sequences(self) -> tuple[str, ...]:
        """The fault sequences that the hunt can play."""
        return tuple({name: None for sizes, _ in self._surveys.values() for name in sizes})

    @cached_property
    def workloads(self) -> tuple[str, ...]:
        """The workloads that the hunt can run."""
        if self._scope is not None:
            return tuple(self._scope.plain)
        return self._workloads or self._simulated_workloads()

    @cached_property
    def faults(self) -> tuple[str, ...]:
        """The faults that the hunt can inject. Some need a certain workload, size or option."""
        return tuple(
            dict.fromkeys(name for it in self._samples for name in self._faults_for(it))
        )

    @cached_property
    def _samples(self) -> Sequence[TestSpec]:
        return [self.configuration(Choice(seed)) for seed in range(_SAMPLES)]

    def _faults_for(self, spec: TestSpec) -> Sequence[str]:
        if self._scope is not None:
            return self._scope.faults_for(spec)
        faults = possible_faults(spec, self._catalog, make_system(spec, self._catalog))
        grouped = {member.name for fault in faults.values() for member in fault.members}
        return [name for name in faults if name not in grouped]

    def left_out(self) -> dict[str, dict[str, str]]:
        """Return the workloads, faults and sequences that the hunt does not use, with the reasons."""
        if self._scope is not None:
            workloads = self._scope.left_out_workloads()
        else:
            unnamed = (
                name for name in self._simulated_workloads() if name not in self.workloads
            )
            workloads = dict.fromkeys(unnamed, UNNAMED_WORKLOAD)
        richest = max(
            self._samples, key=lambda it: (len(set(self._faults_for(it))), len(it.nodes))
        )
        faults = left_out_faults(richest, self.faults, self._catalog)
        _, reasons = next(iter(self._surveys.values()), ({}, {}))
        sequences = {
            name: reasons.get(
                name, "this system's simulation aims faults at its trigger points"
            )
            for name in self._catalog.sequences
            if name not in self.sequences
        }
        return {"workloads": workloads, "faults": faults, "sequences": sequences}

    def _simulated_workloads(self) -> tuple[str, ...]:
        system, spec = self._simulated_system()
        bare = msgspec.structs.replace(spec, options={})
        return tuple(dict.fromkeys(suitable_workloads(system, bare, self._catalog)))

    def omitted_faults(self) -> list[str]:
        """Explain why main kinds of faults are never drawn."""
        return [] if self._scope is None else self._scope.omitted_faults()

    def _substrates(self) -> tuple[str, ...]:
        """Return the substrates to consider."""
        settings = self._settings
        if "on" in settings:
            return (settings["on"],)
        for setting, substrate in _IMPLIED_SUBSTRATES.items():
            if settings.get(setting):
                return (substrate,)
        system, spec = self._simulated_system()
        if services_of(system, spec):
            return ("local",)  # only its proxies can lose the replies between services
        if settings.get("client_program") or capabilities_of(system).is_external:
            return "local", "netns"
        try:
            with contextlib.suppress(RequestError):  # it is raised again for a complete spec
                validate_system(system, spec)
        except Unsupported:
            return "local", "netns"
        return ("sim",)

    def _simulated_system(self) -> tuple[SystemUnderTest, TestSpec]:
        """Return the system, and the incomplete spec from which it was created."""
        spec = TestSpec(
            workload="",
            system=self._settings.get("system", DEFAULTS["system"]),
            substrate="sim",
            options=options_of(self._settings.get("options", {})),
            load=self.load,
        )
        return make_system(spec, self._catalog), spec

    def _best_scope(self, substrates: Sequence[str]) -> Scope:
        """Use the substrate that can inject the most of the faults that the system withstands."""
        candidates, errors = [], []
        for substrate in substrates:
            settings = {**self._settings, "on": substrate}
            try:
                candidates.append(Scope(self._workloads, settings, self._catalog))
            except (RequestError, Unsupported) as error:
                errors.append(error)
        if not candidates:
            raise errors[0]
        return max(candidates, key=lambda scope: scope.fault_kinds)

    @property
    def places(self) -> tuple[str, ...]:
        """The coverage points that a simulated run can reach, whatever its workload."""
        if not self.simulated:
            return ()
        places = instruments_of(
            make_system(self.configuration(Choice(0)), self._catalog)
        ).places
        return tuple(name for name, point in places.items() if not point.prevented)

    def configuration(self, choice: Choice) -> TestSpec:
        """Return the configuration that a choice identifies."""
        if self._scope is not None and choice.goal is not None:
            return PlanDraws(self._scope).draw_for(choice.goal, choice.seed, choice.hints)
        if self._scope is not None:
            return Draws(self._scope).draw(choice.seed, choice.hints)
        spec = self._simulation(choice, self._workloads)
        for attempt in range(_REDRAWS if self.given_options else 0):
            with contextlib.suppress(RequestError, Unsupported):
                resolve(spec, self._catalog)
                break
            seed = Random(choice.seed).stream("redraw", attempt).randrange(SEEDS)
            spec = self._simulation(Choice(seed), self._workloads)
        return spec

    def _simulation(self, choice: Choice, workloads: Sequence[str]) -> TestSpec:
        system = self._settings.get("system", DEFAULTS["system"])
        configuration = draw_configuration(
            choice.seed, self._catalog, workloads=workloads, system=system, near=choice.near
        )
        return msgspec.structs.replace(
            configuration,
            bugs=tuple(dict.fromkeys(self._settings.get("bugs", ()))),
            load=self.load,
            options={**configuration.options, **options_of(self._settings.get("options", {}))},
        )
