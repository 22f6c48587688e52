"""Draws what only a simulation of an ``Instrumented`` system offers to its random faults."""

from __future__ import annotations

from splitbrain.checkers.kinds import REPLICAS
from splitbrain.contracts.choices import SettingChoices
from splitbrain.contracts.instrumented import instruments_of
from splitbrain.contracts.shared_options import RunOptions
from splitbrain.contracts.spec import Scalar, TestSpec
from splitbrain.contracts.system import SystemUnderTest
from splitbrain.nemesis.faults.partition import PartitionOptions
from splitbrain.nemesis.rotation import RotationOptions
from splitbrain.nemesis.triggers.points import TriggerOptions, trigger_point_names
from splitbrain.runner.faults import bundled_faults

_WAITING_SHARES = (0.0, 0.5, 0.9)
"""The fraction of the faults that wait for a trigger point."""
_AWAITED_MAX = 3
_WAVE_INTERVALS = 3.0
"""The approximate time between the ends of two fault waves, in nemesis intervals."""


def instrument_options(
    spec: TestSpec, system: SystemUnderTest, choices: SettingChoices
) -> dict[str, Scalar]:
    """Return the options for a run whose faults and nemesis interval have been drawn."""
    if not (spec.is_simulated and spec.nemesis and spec.nemesis_interval_s):
        return {}
    options = _trigger_options(spec, system, choices)
    if REPLICAS in RunOptions.of(spec).check:
        own = bundled_faults(instruments_of(system).faults_of).system
        options |= RunOptions.named(
            compare_every_s=round(_WAVE_INTERVALS * spec.nemesis_interval_s, 3),
            require_recovery=own.must_recover(spec),
        )
    return options


def _trigger_options(
    spec: TestSpec, system: SystemUnderTest, choices: SettingChoices
) -> dict[str, Scalar]:
    """Let faults wait for any trigger point, or only for those in the middle of a cluster change.

    If the system has its own faults, one of the run's must cause that change.
    """
    instruments = instruments_of(system)
    points = trigger_point_names(instruments.places)
    if not points or RotationOptions.of(spec).rotation == "chains":
        return {}
    bundled = bundled_faults(instruments.faults_of)
    election = bundled.system.election_moment
    if PartitionOptions.of(spec).shapes == ("next-leader",) and election in points:
        return TriggerOptions.named(trigger_points=max(_WAITING_SHARES), at=election)
    share = choices.choice("moments", _WAITING_SHARES)
    faults = [bundled.nemeses[name] for name in spec.nemesis if name in bundled.nemeses]
    halfway = [name for name in points if instruments.places[name].halfway]
    if instruments.faults_of:
        halfway = [name for name in points if any(name in it.caused_moments for it in faults)]
    if not (share and halfway and choices.choice("halfway", (False, True, True))):
        return TriggerOptions.named(trigger_points=share)
    awaited = [
        *choices.sample("awaited", halfway, 1, _AWAITED_MAX),
        *(name for fault in faults for name in fault.preferred_moments),
    ]
    return TriggerOptions.named(trigger_points=share, at=",".join(dict.fromkeys(awaited)))
