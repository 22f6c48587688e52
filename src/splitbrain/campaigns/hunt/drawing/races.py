"""The settings of a *race*: a short, cheap simulation in which transactions contend for a few keys.

A commit protocol sits above replication, which takes most of a random run's CPU time and lets few
transactions finish. A race therefore usually has the fewest nodes that the system offers, and varies
only what a commit depends on. Times that end in ``_t`` are multiples of the election timeout.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final, TypeVar

import msgspec

from splitbrain.campaigns.hunt.drawing.goals import Race
from splitbrain.contracts.choices import SettingChoices
from splitbrain.contracts.shared_options import RunOptions
from splitbrain.contracts.spec import Scalar
from splitbrain.env.random import Random
from splitbrain.substrates.sim.knobs import KnobOptions, SimOptions
from splitbrain.workloads.txn_micros import MicroOptions

T = TypeVar("T")

WORKLOADS: Final = ("append", "bank", "mix")
"""The workloads that detect a single wrong commit."""
CLIENTS: Final = (6, 12)
OPERATIONS_PER_T: Final = 50.0
_JITTERS_T: Final = (0.002, 0.015, 0.03)
_FSYNCS_T: Final = (0.0005, 0.0005, 0.02)
_TIMEOUTS_T: Final = (0.6, 1.0)
_OPTIONS: Final[Mapping[str, Sequence[Scalar]]] = {
    **SimOptions.named(sim_client_loss=(0.0, 0.0, 0.05)),
    **MicroOptions.named(keys=(3, 6), key_life=(5, 1000, 1000), read_share=(0.3, 0.5)),
    **RunOptions.named(burst_size=(1, 5)),
}


class RaceFaults(msgspec.Struct, frozen=True):
    """The faults of a race, with their timing. A run omits those that it cannot inject."""

    names: tuple[str, ...] = ()
    has_usual_nodes: bool = False
    length_t: float = 4.0
    interval_t: float = 1.0
    quiet_t: float = 0.5


FAULTS: Final = (
    RaceFaults(),
    RaceFaults(),
    RaceFaults(has_usual_nodes=True),
    RaceFaults(("client-net",)),
    RaceFaults(("gc", "split")),
    RaceFaults(("kill", "clock"), length_t=12.0, interval_t=0.2, quiet_t=2.0),
)


class DealtChoices(SettingChoices):
    """Draws without replacement across a hunt's races, so that a few of them cover all values.

    >>> races = [Race("bank", series=1, number=number) for number in range(3)]
    >>> sorted(DealtChoices(race, seed=7).choice("nodes", (1, 3, 5)) for race in races)
    [1, 3, 5]
    """

    def __init__(self, race: Race, seed: int) -> None:
        super().__init__(Random(seed).child("race"))
        self._race = race

    def choice(self, name: str, values: Sequence[T]) -> T:
        cycle, position = divmod(self._race.number, len(values))
        return Random(self._race.series).stream(name, cycle).shuffled(values)[position]


def race_options(choices: SettingChoices, election_s: float) -> dict[str, Scalar]:
    """Let messages overtake each other, and some clients give up in the middle of a commit."""

    def scaled(name: str, values_t: Sequence[float], units_per_s: int = 1) -> float:
        return round(choices.choice(name, values_t) * election_s * units_per_s, 3)

    return {
        **{name: choices.choice(name, values) for name, values in _OPTIONS.items()},
        **KnobOptions.named(
            sim_jitter_ms=scaled("jitter", _JITTERS_T, 1000),
            sim_fsync_ms=scaled("fsync", _FSYNCS_T, 1000),
        ),
        **RunOptions.named(op_timeout=scaled("timeout", _TIMEOUTS_T)),
    }
