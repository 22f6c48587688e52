"""The run configurations of a hunt: short runs with frequent faults, each drawn from a seed.

A configuration is a plain TestSpec. Every random choice is stored as a flag or an option, so
``splitbrain run`` can reproduce the run. Configurations stay within the system's fault model.

``Steering`` chooses the next seed, and ``Target`` turns it into a configuration with the user's
settings. The draws themselves are in ``simulated``, ``real`` and ``programs``.
"""

from __future__ import annotations

import contextlib
from collections.abc import Mapping, Sequence
from typing import Any

import msgspec

from splitbrain.campaigns.hunt.draws import Draws, Hints
from splitbrain.campaigns.hunt.feedback import Feedback
from splitbrain.campaigns.hunt.findings import HuntTotals
from splitbrain.campaigns.hunt.programs import ProgramDraws
from splitbrain.campaigns.hunt.real import RealDraws
from splitbrain.campaigns.hunt.simulated import draw_configuration
from splitbrain.contracts.settings import DEFAULTS, SETTINGS
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.system import System
from splitbrain.env.random import Random
from splitbrain.errors import RequestError, UnknownName, Unsupported
from splitbrain.runner.catalog import Catalog, make_system
from splitbrain.runner.resolve import resolve
from splitbrain.runner.specify import options_of
from splitbrain.systems.program import ProgramSystem

_FRESH, _FRESH_REAL = 0.5, 0.7
"""The fraction of configurations that are drawn from scratch, in simulation and on real nodes."""
_SEEDS = 1_000_000_000
_REDRAWS = 20
"""How often a simulated configuration is drawn again if it conflicts with the user's options."""


class Choice(msgspec.Struct, frozen=True):
    """Identifies the next configuration to run.

    Attributes:
        seed: the seed of both the configuration and its run.
        near: a configuration from which most settings are inherited, or None to start from scratch.
        hints: what the earlier runs of a program contribute.
    """

    seed: int
    near: TestSpec | None = None
    hints: Hints = Hints()


class Steering:
    """Chooses the next configuration.

    It is either drawn from scratch or derived from one that reached a rare coverage point. The n-th
    choice depends on the hunt's seed, on n, and on the coverage at the time of the choice.

    >>> Steering(7).choose(0, HuntTotals()) == Steering(7).choose(0, HuntTotals())
    True

    Args:
        feedback: for a program, the replacement for a system's own coverage points.
    """

    def __init__(self, seed: int, feedback: Feedback | None = None) -> None:
        self._feedback = feedback
        self._random = Random(seed).child("hunt")

    def choose(self, number: int, knowledge: HuntTotals) -> Choice:
        """Choose the configuration for run ``number``.

        A coverage point is chosen with a probability inversely proportional to the number of runs
        that reached it.
        """
        stream = self._random.stream(number)
        seed = stream.randrange(_SEEDS)
        is_fresh = stream.random() < (_FRESH if self._feedback is None else _FRESH_REAL)
        if self._feedback is not None:
            if is_fresh:
                return Choice(seed, None, self._feedback.hints())
            return Choice(seed, *self._feedback.suggest(stream, knowledge))
        if is_fresh:
            return Choice(seed)
        rarity = {
            name: 1 / point.runs
            for name, point in knowledge.places.items()
            if point.configurations
        }
        if not rarity:
            return Choice(seed)
        point = knowledge.places[stream.weighted(dict(sorted(rarity.items())))]
        return Choice(seed, stream.choice(point.configurations))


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
        real: the draws for real nodes, or None if the hunt is simulated.
        simulates_program: whether the simulator runs the programs of a ``ProgramSystem``.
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
        self.real: RealDraws | None = None
        self._draws: Draws | None = None
        self.simulates_program = False
        for name in workloads:
            if name not in catalog.workloads:
                raise UnknownName("workload", name, catalog.workloads)
        if (substrates := self._substrates()) != ("sim",):
            self._draws = self.real = self._best_draws(substrates)
            return
        if isinstance(self._simulated_system()[0], ProgramSystem) or settings.get(
            "client_program"
        ):
            self._draws = ProgramDraws(workloads, settings, catalog)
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

    def omitted_faults(self) -> list[str]:
        """Explain why main kinds of faults are never drawn."""
        return [] if self._draws is None else self._draws.omitted_faults()

    def _substrates(self) -> tuple[str, ...]:
        """Return the substrates to consider."""
        settings = self._settings
        if "on" in settings:
            return (settings["on"],)
        for setting, substrate in _IMPLIED_SUBSTRATES.items():
            if settings.get(setting):
                return (substrate,)
        system, spec = self._simulated_system()
        if settings.get("client_program") or isinstance(system, ProgramSystem):
            return "local", "netns"
        try:
            with contextlib.suppress(RequestError):  # it is raised again for a complete spec
                system.validate(spec)
        except Unsupported:
            return "local", "netns"
        return ("sim",)

    def _simulated_system(self) -> tuple[System, TestSpec]:
        """Return the system, and the incomplete spec from which it was created."""
        spec = TestSpec(
            workload="",
            system=self._settings.get("system", DEFAULTS["system"]),
            substrate="sim",
            options=options_of(self._settings.get("options", {})),
            load=self.load,
        )
        return make_system(spec, self._catalog), spec

    def _best_draws(self, substrates: Sequence[str]) -> RealDraws:
        """Use the substrate that can inject the most of the faults that the system withstands."""
        candidates, errors = [], []
        for substrate in substrates:
            settings = {**self._settings, "on": substrate}
            try:
                candidates.append(RealDraws(self._workloads, settings, self._catalog))
            except (RequestError, Unsupported) as error:
                errors.append(error)
        if not candidates:
            raise errors[0]
        return max(candidates, key=lambda draws: draws.fault_kinds)

    @property
    def places(self) -> tuple[str, ...]:
        """The coverage points that a simulated run can reach, whatever its workload."""
        if not self.simulated:
            return ()
        places = make_system(self.configuration(Choice(0)), self._catalog).places
        return tuple(name for name, point in places.items() if not point.prevented)

    def configuration(self, choice: Choice) -> TestSpec:
        """Return the configuration that a choice identifies."""
        if self._draws is not None:
            return self._draws.draw(choice.seed, choice.near, choice.hints)
        spec = self._simulation(choice, self._workloads)
        for attempt in range(_REDRAWS if self.given_options else 0):
            with contextlib.suppress(RequestError, Unsupported):
                resolve(spec, self._catalog)
                break
            seed = Random(choice.seed).stream("redraw", attempt).randrange(_SEEDS)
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
