"""The run configurations of a hunt: short runs with frequent faults, each drawn from a seed.

A configuration is a plain TestSpec. Every random choice is stored as a flag or an option, so
``splitbrain run`` can reproduce the run. Configurations stay within the system's fault model. The
system contributes its own options (``System.world_options``) and its fault preferences
(``SystemFaults``).

``Steering`` chooses the next seed, ``Target`` applies the user's settings, and
``draw_configuration`` draws everything else.
"""

from __future__ import annotations

import contextlib
from collections.abc import Mapping, Sequence
from typing import Any

import msgspec

from splitbrain.campaigns.hunt.findings import HuntTotals
from splitbrain.campaigns.hunt.simulated import draw_configuration, suitable_workloads
from splitbrain.contracts.settings import DEFAULTS, SETTINGS
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.system import Choices
from splitbrain.env.random import Random
from splitbrain.errors import RequestError, Unsupported
from splitbrain.runner.catalog import Catalog, make_system
from splitbrain.runner.draws import with_draws
from splitbrain.runner.resolve import resolve
from splitbrain.runner.specify import faults_of, make_spec, options_of

_FRESH = 0.5
"""The fraction of configurations that are drawn from scratch."""
_SEEDS = 1_000_000_000


class Choice(msgspec.Struct, frozen=True):
    """Identifies the next configuration to run.

    Attributes:
        seed: the seed of both the configuration and its run.
        near: a configuration from which most settings are inherited, or None to start from scratch.
    """

    seed: int
    near: TestSpec | None = None


class Steering:
    """Chooses the next configuration.

    It is either drawn from scratch or derived from one that reached a rare coverage point. The n-th
    choice depends on the hunt's seed, on n, and on the coverage at the time of the choice.

    >>> Steering(7).choose(0, HuntTotals()) == Steering(7).choose(0, HuntTotals())
    True
    """

    def __init__(self, seed: int) -> None:
        self._random = Random(seed).child("hunt")

    def choose(self, number: int, knowledge: HuntTotals) -> Choice:
        """Choose the configuration for run ``number``.

        A coverage point is chosen with a probability inversely proportional to the number of runs
        that reached it.
        """
        stream = self._random.stream(number)
        seed = stream.randrange(_SEEDS)
        if stream.random() < _FRESH:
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
"""The settings that a simulated hunt accepts. All others are drawn for each run."""
_REAL: Mapping[str, Any] = {"nemesis": "all", "time_limit": 30.0}
"""Default settings for runs on real nodes."""


class Target:
    """The system under test, as specified by the user.

    Args:
        workloads: the workloads to choose from. If empty, all that the system and the settings
            support.
        settings: the ``splitbrain run`` settings that the user specified, by name.

    Raises:
        RequestError: a setting is malformed, or a name is unknown.
        Unsupported: the system cannot be tested on this substrate.
    """

    def __init__(
        self, workloads: Sequence[str], settings: Mapping[str, Any], catalog: Catalog
    ) -> None:
        self.simulated = settings.get("on", "sim") == "sim"
        drawn_settings = sorted(settings.keys() - _SIMULATED)
        if self.simulated and drawn_settings:
            raise RequestError(
                f"{SETTINGS[drawn_settings[0]].flag} cannot be used with a simulated hunt, "
                "which chooses this setting at random for each run. Remove the flag"
            )
        self.load: tuple[str, ...] = tuple(settings.get("load", ()))
        self._workloads = tuple(workloads)
        self._settings = settings
        self._catalog = catalog
        for workload in workloads:
            resolve(self._draw_spec(Choice(0), (workload,)), catalog)
        if not workloads and not self.simulated:
            self._workloads = self._accepted_workloads()
        resolve(self.configuration(Choice(0)), catalog)

    def _accepted_workloads(self) -> tuple[str, ...]:
        """Return the default workloads that the settings allow, repeated according to weight.

        If there is none, drawing from the empty result raises the error for a default workload.
        """
        system = self._settings.get("system", DEFAULTS["system"])
        spec = TestSpec(workload="", system=system, substrate="sim")
        weighted = tuple(
            suitable_workloads(make_system(spec, self._catalog), spec, self._catalog)
        )
        accepted = set()
        for workload in dict.fromkeys(weighted):
            with contextlib.suppress(RequestError, Unsupported):
                resolve(self._real_spec(workload, seed=0), self._catalog)
                accepted.add(workload)
        return tuple(workload for workload in weighted if workload in accepted)

    def _real_spec(self, workload: str, seed: int) -> TestSpec:
        settings = {**_REAL, **self._settings, "workload": workload, "seed": seed}
        return make_spec(settings, self._catalog)

    @property
    def places(self) -> tuple[str, ...]:
        """The coverage points that a simulated run can reach, whatever its workload."""
        if not self.simulated:
            return ()
        places = make_system(self.configuration(Choice(0)), self._catalog).places
        return tuple(name for name, point in places.items() if not point.prevented)

    def configuration(self, choice: Choice) -> TestSpec:
        """Return the configuration that a choice identifies."""
        return self._draw_spec(choice, self._workloads)

    def _draw_spec(self, choice: Choice, workloads: Sequence[str]) -> TestSpec:
        system = self._settings.get("system", DEFAULTS["system"])
        configuration = draw_configuration(
            choice.seed, self._catalog, workloads=workloads, system=system, near=choice.near
        )
        if not self.simulated:
            spec = self._real_spec(configuration.workload, choice.seed)
            spec = _with_system_options(spec, self._catalog)
            has_draws = "all" in faults_of({**_REAL, **self._settings}["nemesis"])
            return with_draws(spec, self._catalog) if has_draws else spec
        return msgspec.structs.replace(
            configuration,
            bugs=tuple(dict.fromkeys(self._settings.get("bugs", ()))),
            load=self.load,
            options={**configuration.options, **options_of(self._settings.get("options", {}))},
        )


def _with_system_options(spec: TestSpec, catalog: Catalog) -> TestSpec:
    """Draw the system's options for a run on real nodes, except those that the user specified.

    A system with ``draws`` is skipped, because ``with_draws`` chooses its options on real nodes.
    """
    system = make_system(spec, catalog)
    if system.draws is not None:
        return spec
    choices = Choices(Random(spec.seed).child("world"))
    options = system.world_options(resolve(spec, catalog).spec, choices)
    return msgspec.structs.replace(spec, options={**options, **spec.options})
