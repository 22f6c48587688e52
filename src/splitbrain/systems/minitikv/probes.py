"""The settings of minitikv in a simulated run of composed faults.

The sequence supplies the faults and their timing. These settings choose the code paths, and leave
the cluster fast enough for probes to succeed between two faults.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from splitbrain.contracts.choices import SettingChoices
from splitbrain.contracts.spec import Scalar, TestSpec
from splitbrain.systems.minitikv.options import StoreOptions

_CHOICES: Mapping[str, tuple[Scalar | None, ...]] = {
    "scale": (0.2,),
    "route": ("always",),
    "call-timeout": (0.4,),  # a read must outlast two round trips on slow links
    "lease-reads": (True, True, True, False, False),
    "pre-vote": (True, True, True, False),
    "read-from": ("leader", "leader", "follower"),
    "snapshot-tail": (0,),
    "slow-apply-ms": (0.0, 0.0, 0.0, 30.0),
    "slow-commit-ms": (0.0,),
    "sim-delay-ms": (0.5,),
    "sim-jitter-ms": (1.0,),
    "sim-fsync-ms": (0.5, 4.0),
    "sim-order": ("time",),
    "sim-duplicates": (None, None, 0.5),
    "sim-reordering": (None, None, None, 0.1),
}
_LOG_REPAIRS = (*[(1, 1, 1000)] * 4, (1, 1, 10), (64, 256, 4), (64, 256, 4), (64, 256, 1000))
"""The entries per append, the appends in flight, and the entries between two snapshots.

A snapshot replaces a repair in small steps, so few runs have both.
"""


def probe_options(
    spec: TestSpec, stores: Sequence[str], choices: SettingChoices
) -> Mapping[str, Scalar]:
    """Draw the options of the stores, the clients and the simulator."""
    drawn = {name: choices.choice(name, values) for name, values in _CHOICES.items()}
    options = {name: value for name, value in drawn.items() if value is not None}
    entries, inflight, snapshot_every = choices.choice("log repair", _LOG_REPAIRS)
    options |= StoreOptions.named(
        entries_per_append=entries, inflight=inflight, snapshot_every=snapshot_every
    )
    return options
