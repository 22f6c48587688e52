"""The kinds of runs that a hunt's plan requests. A run without a goal is entirely random."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import msgspec


class Smoke(msgspec.Struct, frozen=True):
    """A short run with default settings and without faults, which catches a broken plugin."""

    workload: str

    def __str__(self) -> str:
        return "smoke test"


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
        is_varied: whether the settings are drawn. Otherwise only the presets change them.
        crash_points: the crash points that each sequence has already tried.
    """

    workload: str
    names: tuple[str, ...]
    rounds: int = 1
    is_varied: bool = False
    variant: int = 0
    crash_points: Mapping[str, Sequence[str]] = {}

    def __str__(self) -> str:
        return "sequence variations" if self.is_varied else "fault sequences"


class Faults(msgspec.Struct, frozen=True):
    """A random run with these kinds of faults."""

    names: tuple[str, ...]
    workload: str = ""

    def __str__(self) -> str:
        return "each kind of fault"


class EachService(msgspec.Struct, frozen=True):
    """A run in which one fault strikes the services of a stack in turn."""

    workload: str
    fault: str

    def __str__(self) -> str:
        return "each service"


Goal = Smoke | FullLoad | EachService | Sequences | Faults
