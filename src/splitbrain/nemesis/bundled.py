"""The base of splitbrain's own faults: how they describe themselves, and how they are discovered.

Each module of ``faults`` has one family of faults and is discovered automatically.  The family
describes its faults, and draws, starts and stops them.
"""

from __future__ import annotations

import importlib
import pkgutil
from collections.abc import Collection, Iterable, Mapping, Sequence
from functools import cache
from typing import Any, ClassVar, Final

import msgspec

from splitbrain.contracts.fault import Fault, Proof
from splitbrain.contracts.option import Option
from splitbrain.contracts.test import World
from splitbrain.env.random import Stream
from splitbrain.nemesis.base import Act, Draft, Outcome, down, mask, resolve_targets
from splitbrain.nemesis.ledger import HOLDS, Entry, Harm, Ledger, Undo
from splitbrain.nemesis.needs import Needs

# Moments of minitikv, by the change that causes them.
HAND_OVER: Final = ("raft-transfer-asked", "raft-transfer-sent", "raft-transfer-received")
NEW_MEMBERS: Final = (
    *("raft-conf-proposed", "raft-joint-entered", "raft-joint-left", "raft-promoted"),
    *(
        "raft-snapshot-sent",
        "raft-snapshot-restored",
        "store-peer-created",
        "store-peer-removed",
    ),
)
MERGE: Final = ("store-merge-prepared", "store-merge-waits", "store-merge-committed")
SPLIT: Final = ("store-split",)


class Description(msgspec.Struct, frozen=True):
    """One fault, or a group of faults that are drawn under one name.

    Attributes:
        name: as in ``--nemesis NAME``; the operations of a fault are start-NAME and stop-NAME.
        words: its description in ``splitbrain list nemeses``; empty: only schedules can name it.
        legend: its name in the legend of a report; empty for a group.
        members: the faults of a group.
        kind: the kind of fault that the substrate must support, if its name differs.
        in_all: its position in ``--nemesis all``; 0: not included.
        in_waves: its position among the faults that ``all`` adds when faults come in waves.
        in_sample: its position among the faults of which ``all`` adds a few, chosen by the seed.
        harm: how it hides the effects of other faults.
        once: it is over as soon as it has happened, and has no stop.
        first_alone: its effect can be measured only on links without other faults, so the first time
            it starts alone.
        slowness: for a fault that mostly waits for its effect, while others may start: how long it
            takes, from 1 to 5.
        is_instant: it needs no time to be injected, so a random fault may wait for a moment.
        preferred_moments: the moments for which most of its random faults wait, if they are possible.
        caused_moments: the moments that it causes, of those at which other faults may strike.
        required_parameters: parameters that a schedule must give.
        needs: what the system under test must have.
    """

    name: str
    words: str = ""
    legend: str = ""
    members: tuple[str, ...] = ()
    kind: Fault | None = None
    in_all: int = 0
    in_waves: int = 0
    in_sample: int = 0
    harm: Harm = Harm.NONE
    once: bool = False
    first_alone: bool = False
    slowness: int = 0
    is_instant: bool = False
    preferred_moments: tuple[str, ...] = ()
    caused_moments: tuple[str, ...] = ()
    required_parameters: tuple[str, ...] = ()
    needs: Needs = Needs()

    @property
    def kinds(self) -> frozenset[Fault]:
        """The kinds of which the substrate must support one; empty: it need not support any."""
        names = {self.name, self.kind, *self.members}
        return frozenset(kind for kind in Fault if kind in names)


class BundledFamily:
    """A family of faults on one running system.

    Each start first records in the ledger what it is about to do, and how to undo it.
    """

    described: ClassVar[tuple[Description, ...]] = ()

    def __init__(self, world: World, ledger: Ledger | None = None) -> None:
        self.faults = frozenset(fault.name for fault in self.described if fault.legend)
        self._world = world
        self._ledger = ledger or Ledger()

    def kinds(self, name: str) -> frozenset[Fault]:
        return descriptions()[name].kinds & self._world.faults

    def draft(self, name: str, stream: Stream) -> Draft:
        """Draw the next fault under this name."""
        raise NotImplementedError

    async def start(self, act: Act) -> Outcome:
        """Apply the fault and observe it."""
        raise NotImplementedError

    async def stop(self, act: Act) -> Outcome:
        """Undo the fault and observe that it is gone."""
        await self._ledger.end(act.fault, act.id)
        return act.targets, act.parameters, ()

    async def heal(self) -> Outcome:
        """Nothing: the ledger undoes everything."""
        return (), {}, ()

    def _drawable(self, name: str) -> Sequence[str]:
        """The faults that are drawn under this name and are possible here."""
        return [fault for fault in descriptions()[name].members if fault in self._world.faults]

    # -- helpers ---------------------------------------------------------------------------------

    def _record_start(
        self,
        act: Act,
        *,
        nodes: Iterable[str] = (),
        links: Iterable[tuple[str, str]] = (),
        undo: Undo | None = None,
        start_data: Any = None,
    ) -> Entry:
        """Record the fault in the ledger; call this before the fault is injected."""
        harm = descriptions()[act.fault].harm
        return self._ledger.record_start(
            act.id, act.fault, harm, nodes=nodes, links=links, undo=undo, start_data=start_data
        )

    def _entry(self, act: Act) -> Entry | None:
        """The ledger's entry of a fault, if its start has stored data for its stop."""
        entries = self._ledger.active_entries(act.fault, id=act.id)
        return next(
            (entry for entry in reversed(entries) if entry.start_data is not None), None
        )

    async def _restart_if_free(self, name: str) -> None:
        """Restart a node that has ended, unless another fault keeps it dead."""
        node = self._world.testbed.node(name)
        other_fault = self._ledger.disturbance((name,), HOLDS & ~Harm.PAUSED)
        if other_fault is None and node.state().status in ("exited", "killed"):
            await node.restart()

    async def _targets(self, act: Act) -> tuple[tuple[str, ...], Mapping[str, Any]]:
        """The target nodes of a fault, and its parameters with the current leader."""
        primaries = await self._world.running.primaries()
        leader = {"leader": primaries[0]} if primaries else {}
        return resolve_targets(self._world, act, primaries), {**act.parameters, **leader}

    def _down(self, node: str) -> str | None:
        return down(self._world, node, self._ledger)

    def _masked(
        self, target: str, effective: bool | None, observed: str, *, nodes: Collection[str] = ()
    ) -> Proof:
        """A proof; ``masked`` if another fault keeps the target or one of ``nodes`` dead or paused."""
        return mask(self._world, target, nodes or (target,), effective, observed, self._ledger)


@cache
def _modules() -> Sequence[Any]:
    from splitbrain.nemesis import faults

    return [
        importlib.import_module(f"{faults.__name__}.{module.name}")
        for module in pkgutil.iter_modules(faults.__path__)
    ]


@cache
def families() -> Mapping[str, type[BundledFamily]]:
    """Each family by the names of its faults and groups."""
    return {
        description.name: family
        for module in _modules()
        for family in vars(module).values()
        if isinstance(family, type)
        and issubclass(family, BundledFamily)
        and family.__module__ == module.__name__
        for description in vars(family).get("described", ())
    }


@cache
def descriptions() -> Mapping[str, Description]:
    """All faults and groups by name; those of ``--nemesis all`` come first, in their order."""
    described = [
        fault for family in dict.fromkeys(families().values()) for fault in family.described
    ]
    described.sort(key=lambda fault: (not fault.in_all, fault.in_all, fault.name))
    return {fault.name: fault for fault in described}


@cache
def bundled_options() -> Mapping[str, Option]:
    """The options of single faults."""
    return {
        name: option
        for module in _modules()
        for name, option in vars(module).get("OPTIONS", {}).items()
    }
