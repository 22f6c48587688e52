"""What experiments have shown about the cause of a finding."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

import msgspec

WEAKER: Final[Mapping[str, tuple[str, ...]]] = {
    "power": ("kill",),
    "oom": ("kill",),
    "bit-flip": ("kill",),
    "truncate": ("kill",),
    "stale-block": ("kill",),
    "kill": ("restart", "pause"),
    "upgrade": ("restart",),
    "delete": ("restart",),
    "evict": ("restart",),
    "partition": ("transfer", "pause"),
    "restart": ("transfer",),
    "pause": ("transfer",),
}
"""The faults that have only a part of a fault's effects.

For example, a kill restarts a node, and also makes it unreachable for a while, as a pause does. Any
fault that takes the leader away also moves the leadership, as a transfer does.
"""


class Diagnosis(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The result of the experiments of `shrink`.

    Attributes:
        statement: the conclusion and its counts, as one sentence.
        established: whether the experiments have settled which faults the failure needs.
        needs: the weakest faults that were enough, by name. It is empty if the cause is not
            established, or if the failure needs no fault.
        role: `leader` or `follower` if the fault was shown to be harmless on the other role.
        unsettled: the questions that the experiments left open.
    """

    statement: str
    established: bool = False
    needs: tuple[str, ...] = ()
    role: str = ""
    unsettled: tuple[str, ...] = ()


def weaker_faults(fault: str) -> tuple[str, ...]:
    """Return all faults that are weaker than this one, starting with the closest ones.

    >>> weaker_faults("power")
    ('kill', 'restart', 'pause', 'transfer')
    """
    closest = WEAKER.get(fault, ())
    further = (name for each in closest for name in weaker_faults(each))
    return tuple(dict.fromkeys((*closest, *further)))


def could_meet(needs: Iterable[str], faults: Iterable[str]) -> bool:
    """Whether a run that injected these faults had each of ``needs``, or a stronger fault.

    The names are those in a history, such as ``delay``, and not groups such as ``network``.

    >>> could_meet(["restart"], ["power", "delay"]), could_meet(["power"], ["kill"])
    (True, False)
    """
    return set(needs) <= {name for fault in faults for name in (fault, *weaker_faults(fault))}
