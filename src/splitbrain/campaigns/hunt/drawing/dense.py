"""The load and the timing of a dense run on real nodes.

With an election timeout of half a second, such a run lasts about ten seconds and has about one fault
per second. Between faults, the system gets just enough time to acknowledge some writes.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

import msgspec

from splitbrain.campaigns.hunt.drawing.distributions import SHORT_LIVED_KEYS
from splitbrain.campaigns.hunt.drawing.fault_draws import RESTARTING, SILENT
from splitbrain.campaigns.hunt.drawing.goals import DenseFaults
from splitbrain.contracts.choices import SettingChoices
from splitbrain.contracts.spec import Scalar, TestSpec
from splitbrain.nemesis.faults.partition import PartitionOptions
from splitbrain.nemesis.rotation import RotationOptions
from splitbrain.workloads.keys import KeyWindow

CLIENTS_PER_NODE: Final = 5
"""A run with spare clients has twice as many."""
_LENGTH_S: Final = 10.0
_STARTUPS_MIN: Final = 3
"""A run lasts at least this many times as long as its startup."""
_RATES_HZ: Final = (100.0, 100.0, 200.0)
_ROTATIONS: Final = ("turns", "storm")
_INTERVALS_T: Final = (0.5, 1.0, 2.0)
_FAILOVER_INTERVALS_T: Final = (1.0, 2.0, 2.0, 3.0)
_QUIET_T: Final = (0.5, 0.5, 1.0, 2.0)
_LEADER_INTERVAL_T, _LEADER_QUIET_T = 4.0, 1.0
_STORM_INTERVALS: Final = 4
_RESTART_SHARE: Final = 0.4
"""After a crash, the next fault waits for at least this fraction of the cluster's startup time."""


class Timing(msgspec.Struct, frozen=True, kw_only=True):
    rate_hz: float
    interval_s: float
    quiet_s: float
    length_s: float


def has_spare_clients(goal: DenseFaults, node_count: int) -> bool:
    """Whether a node may fall silent while the others continue."""
    return node_count > 1 and not SILENT.isdisjoint(goal.names)


def key_options(goal: DenseFaults, choices: SettingChoices) -> Mapping[str, Scalar]:
    """Return the goal's number of keys. Half of the runs soon retire each key."""
    options = KeyWindow.named(keys=goal.keys) if goal.keys else {}
    if choices.choice("short-lived keys", (False, True)) and not goal.strikes_leader:
        fewest, most = SHORT_LIVED_KEYS
        options |= KeyWindow.named(ops_per_key_min=fewest, ops_per_key_max=most)
    return options


def schedule_options(goal: DenseFaults, choices: SettingChoices) -> Mapping[str, Scalar]:
    if not goal.strikes_leader:
        return RotationOptions.named(rotation=choices.choice("dense rotation", _ROTATIONS))
    options = RotationOptions.named(rotation="turns", targets="leader")
    if "partition" in goal.names:
        options |= PartitionOptions.named(shapes="isolate-leader")
    return options


def draw_timing(
    goal: DenseFaults,
    spec: TestSpec,
    choices: SettingChoices,
    *,
    election_s: float,
    startup_s: float,
) -> Timing:
    """Draw a timing with which each of the spec's faults strikes at least once."""
    intervals_t = _INTERVALS_T if SILENT.isdisjoint(spec.nemesis) else _FAILOVER_INTERVALS_T
    interval_t = choices.choice("interval", intervals_t)
    quiet_t = choices.choice("quiet", _QUIET_T)
    if goal.strikes_leader:
        interval_t, quiet_t = _LEADER_INTERVAL_T, _LEADER_QUIET_T
    interval_s = spec.nemesis_interval_s or interval_t * election_s
    quiet_s = quiet_t * election_s
    if not RESTARTING.isdisjoint(spec.nemesis):
        quiet_s = max(quiet_s, _RESTART_SHARE * startup_s)
    kinds = len(spec.nemesis)
    round_s = kinds * (interval_s + quiet_s)
    if RotationOptions.of(spec).rotation == "storm":  # its quiet periods depend on the interval
        interval_s = max(interval_s, 2 * quiet_s)
        round_s = _STORM_INTERVALS * interval_s
    # A short hunt of a slow system must also reach every kind.
    speedup = max(1.0, round_s / max(_LENGTH_S, goal.limit_s))
    restarts_s = kinds * spec.traits.delays.restart_s
    length_s = max(_LENGTH_S, round_s / speedup, _STARTUPS_MIN * startup_s, restarts_s)
    return Timing(
        rate_hz=choices.choice("rate", _RATES_HZ),
        interval_s=spec.nemesis_interval_s or round(interval_s / speedup, 3),
        quiet_s=round(quiet_s / speedup, 3),
        length_s=float(round(min(length_s, max(_LENGTH_S, goal.limit_s)))),
    )
