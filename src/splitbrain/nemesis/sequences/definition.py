"""The declaration of a fault sequence."""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import Any, Final

import msgspec

from splitbrain.errors import UnknownName

MAINTENANCE: Final = "maintenance"
"""Stands for all routine operations of a system, such as compactions and shard moves."""
ALIASES: Final[Mapping[str, tuple[str, ...]]] = {
    "compact": ("compact", "snapshot"),
    "crash": ("power", "kill"),
    "failover": ("transfer", "power", "kill"),
    "membership": ("change-members", "move-peer"),
    "outage": ("partition", "power", "kill", "pause"),
    "slow-replies": ("lost-reply", "client-delay"),
}
"""Names that stand for any of several faults, unless the test has a fault of that name."""
PRESETS: Final = (
    "small-batches",
    "snapshots",
    "retries",
    "shards",
    "many-keys",
    "leases",
    "long-timeouts",
)
"""The kinds of settings that a sequence can request from a hunt."""

Script = Callable[[Any], Awaitable[None]]


class PlayAbandoned(BaseException):
    """A play cannot reach the state that its next step needs.

    ``except Exception`` in a sequence does not catch it. Details go in parentheses, which a hunt omits
    when it counts the reasons.
    """


class FaultSequence(msgspec.Struct, frozen=True, kw_only=True):
    """A script with its requirements, which are the arguments of ``sequence``."""

    script: Script
    needs: tuple[str, ...]
    uses: tuple[str, ...]
    min_nodes: int
    presets: tuple[str, ...]
    crash_points: bool
    stops_majority: bool
    spares_leader: bool
    requests: bool = False
    leaderless: bool = False
    reads_back: bool = False
    counts_resources: bool = False

    @property
    def description(self) -> str:
        """The first line of the script's docstring."""
        return (inspect.getdoc(self.script) or "").partition("\n")[0]

    def __call__(self, play: Any) -> Awaitable[None]:
        return self.script(play)


def sequence(
    *,
    needs: str | Iterable[str],
    uses: str | Iterable[str] = (),
    min_nodes: int = 1,
    presets: str | Iterable[str] = (),
    crash_points: bool = False,
    stops_majority: bool = False,
    spares_leader: bool = False,
    requests: bool = False,
    leaderless: bool = False,
    reads_back: bool = False,
    counts_resources: bool = False,
) -> Callable[[Script], FaultSequence]:
    """Declare a fault sequence: an ``async`` function that takes a ``Play``.

    A plugin lists its sequences by name in the table ``FAULT_SEQUENCES``.

    Args:
        needs: the faults without which the sequence cannot be played. ``crash`` stands for
            ``power`` or ``kill``, and ``maintenance`` for any of the system's routine operations.
            ``outage`` stands for a partition, a crash or a pause. If a system has no ``compact``,
            its action ``snapshot`` takes that place.
        uses: further faults, which the sequence injects only if ``Play.has`` them.
        min_nodes: the smallest number of nodes.
        presets: the settings that a hunt supplies if the system has them: ``small-batches``,
            ``snapshots``, ``retries``, ``shards``, ``many-keys``, ``leases`` and ``long-timeouts``.
        crash_points: whether the sequence calls ``Play.crash_during``.
        stops_majority: whether it crashes or pauses more than a minority of the nodes at once.
        spares_leader: whether its faults affect only followers.
        requests: whether its faults wait for ``before-request`` or ``after-request``.
        leaderless: whether it is meant for systems that report no leader. Other systems play it
            only if the test names it.
        reads_back: whether it ends by reading the data of the nodes that it struck. One response
            from each node then confirms the recovery.
        counts_resources: whether it calls ``Play.count_resources``.
    """
    for name in _names(presets):
        if name not in PRESETS:
            raise UnknownName("preset", name, PRESETS)

    def declare(script: Script) -> FaultSequence:
        if not inspect.iscoroutinefunction(script):
            raise TypeError("a fault sequence must be defined with async def")
        return FaultSequence(
            script=script,
            needs=_names(needs),
            uses=_names(uses),
            min_nodes=min_nodes,
            presets=_names(presets),
            crash_points=crash_points,
            stops_majority=stops_majority,
            spares_leader=spares_leader,
            requests=requests,
            leaderless=leaderless,
            reads_back=reads_back,
            counts_resources=counts_resources,
        )

    return declare


def by_name(*sequences: FaultSequence) -> dict[str, FaultSequence]:
    return {declared.script.__name__.replace("_", "-"): declared for declared in sequences}


def _names(names: str | Iterable[str]) -> tuple[str, ...]:
    return (names,) if isinstance(names, str) else tuple(names)
