"""The kinds of runs that a hunt's plan requests. A run without a goal is entirely random."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence

import msgspec


class ClusterNeeds(msgspec.Struct, frozen=True, kw_only=True):
    """What a sequence needs of a cluster. Sequences with equal needs can share one.

    Attributes:
        presets: those of its presets that change anything for the system.
        is_secondary: whether it isolates or pauses a leader, although the system has none. The
            sequences for such systems inject the same faults.
        has_clock_faults, counts_resources: whether it is one of the few that look for clock bugs,
            or for leaks.
        goes_first: whether it gets the first run to itself, because the system fails over so slowly
            that a run of several plays takes minutes to reach a verdict.
    """

    nodes: int
    presets: frozenset[str]
    has_crash_points: bool
    is_leaderless: bool
    is_secondary: bool = False
    has_clock_faults: bool = False
    counts_resources: bool = False
    goes_first: bool = False


class Smoke(msgspec.Struct, frozen=True):
    """A short run with default settings and without faults.

    Attributes:
        has_two_clients: whether only two clients work, at full speed. Few other operations then
            overlap with a race, and none can explain its outcome.
    """

    workload: str
    seconds: float = 2.0
    has_two_clients: bool = False

    def __str__(self) -> str:
        return "each workload"


class FullLoad(msgspec.Struct, frozen=True):
    """A run without faults at the highest rate.

    Attributes:
        is_varied: whether the system's settings are drawn, and the clients race to create keys.
    """

    workload: str
    is_varied: bool = False

    def __str__(self) -> str:
        return "full load"


class Sequences(msgspec.Struct, frozen=True):
    """A run in which fault sequences share one cluster.

    Attributes:
        workload: "" for a random one.
        is_varied: whether the settings are drawn, including whether clients work throughout.
            Otherwise only the presets change them.
        crash_points: the crash points that each sequence has already tried.
        limit_s: the wall-clock time after which the run must end.
    """

    workload: str
    names: tuple[str, ...]
    rounds: int = 1
    is_varied: bool = False
    variant: int = 0
    crash_points: Mapping[str, Sequence[str]] = {}
    limit_s: float = math.inf

    def __str__(self) -> str:
        return "sequence variations" if self.is_varied else "fault sequences"


class ComposedFaults(msgspec.Struct, frozen=True):
    """A run of composed faults. See ``Sequences`` for the attributes."""

    workload: str = ""
    is_varied: bool = False
    limit_s: float = math.inf

    def __str__(self) -> str:
        return "composed faults"


class DenseFaults(msgspec.Struct, frozen=True):
    """A short run under steady load, in which these kinds of faults follow each other closely.

    Attributes:
        keys: the number of keys in use at a time, or None for a random number.
        strikes_leader: whether the faults strike the leader in turn, with the default settings.
        limit_s: the wall-clock time in which each kind must strike.
    """

    workload: str
    names: tuple[str, ...]
    keys: int | None = None
    strikes_leader: bool = False
    limit_s: float = math.inf

    @property
    def is_varied(self) -> bool:
        return not self.strikes_leader

    def __str__(self) -> str:
        return "faults of the leader" if self.strikes_leader else "dense faults"


class EachService(msgspec.Struct, frozen=True):
    """A run in which one fault strikes the services of a stack in turn."""

    workload: str
    fault: str

    def __str__(self) -> str:
        return "each service"


class Race(msgspec.Struct, frozen=True):
    """A simulation of contended transactions.

    Attributes:
        series: the seed that all races of a hunt share.
        number: the number of earlier races in the series.
    """

    workload: str
    series: int
    number: int

    def __str__(self) -> str:
        return "transaction races"


Goal = Smoke | FullLoad | EachService | Sequences | ComposedFaults | DenseFaults | Race
