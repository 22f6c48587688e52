"""The target of a hunt: the settings that hold in every run, and worlds that have them."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

import msgspec

from splitbrain.campaigns.hunt.steering import Choice
from splitbrain.campaigns.hunt.worlds import draw_world
from splitbrain.contracts.settings import SETTINGS
from splitbrain.contracts.spec import TestSpec
from splitbrain.errors import RequestError
from splitbrain.runner.catalog import Catalog, make_system, resolve
from splitbrain.runner.draws import with_draws
from splitbrain.runner.specify import faults_of, make_spec, options_of

_SIMULATED = frozenset({"system", "on", "bugs", "options", "load"})
"""Settings that a simulated hunt accepts: its worlds draw all others."""
_REAL: Mapping[str, Any] = {"nemesis": "all", "time_limit": 30.0}
"""Defaults of runs on real nodes."""


class Target:
    """The system under test, as the user describes it.

    Args:
        workloads: to choose from; empty: those that suit the system.
        settings: of ``splitbrain run``, by name; only those that the user gave.
        catalog: of names.

    Raises:
        RequestError: a malformed setting, or an unknown name.
        Unsupported: this system cannot be tested on this substrate.
    """

    def __init__(
        self, workloads: Sequence[str], settings: Mapping[str, Any], catalog: Catalog
    ) -> None:
        self.simulated = settings.get("on", "sim") == "sim"
        drawn_settings = sorted(settings.keys() - _SIMULATED)
        if self.simulated and drawn_settings:
            raise RequestError(
                f"{SETTINGS[drawn_settings[0]].flag}: a simulated hunt draws that for each run; "
                "leave it out"
            )
        self._workloads = tuple(workloads)
        self._settings = settings
        self._catalog = catalog
        for workload in workloads:
            resolve(self._draw_spec(Choice(0), (workload,)), catalog)
        resolve(self.world(Choice(0)), catalog)

    @property
    def places(self) -> tuple[str, ...]:
        """The rare states that a simulated run may reach; the same for all workloads."""
        if not self.simulated:
            return ()
        places = make_system(self.world(Choice(0)), self._catalog).places
        return tuple(name for name, place in places.items() if not place.prevented)

    def world(self, choice: Choice) -> TestSpec:
        """The spec of a choice."""
        return self._draw_spec(choice, self._workloads)

    def _draw_spec(self, choice: Choice, workloads: Sequence[str]) -> TestSpec:
        system = self._settings.get("system", SETTINGS["system"].default)
        world = draw_world(
            choice.seed, self._catalog, workloads=workloads, system=system, near=choice.near
        )
        if not self.simulated:
            fixed_settings = {"workload": world.workload, "seed": choice.seed}
            settings = {**_REAL, **self._settings, **fixed_settings}
            spec = make_spec(settings, self._catalog)
            has_draws = "all" in faults_of(settings["nemesis"])
            return with_draws(spec, self._catalog) if has_draws else spec
        return msgspec.structs.replace(
            world,
            bugs=tuple(dict.fromkeys(self._settings.get("bugs", ()))),
            load=tuple(self._settings.get("load", ())),
            options={**world.options, **options_of(self._settings.get("options", {}))},
        )
