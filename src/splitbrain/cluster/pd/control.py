"""Verbs for administrators of PD, beyond the requests of clients.

Each verb is a class: its tag is the verb's name, its fields are the arguments.  It becomes a command
for the log, if it must survive the leader, or else an operator.  The reply only says whether that was
started; the leader's status shows when it is done.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Literal, TypeAlias

import msgspec

from splitbrain.cluster.messages.pd import SetStoreState
from splitbrain.cluster.messages.pd_types import StoreState
from splitbrain.cluster.pd.cluster import Cluster
from splitbrain.cluster.pd.operator_builder import (
    AllocateIds,
    ClusterView,
    Placement,
    Rule,
    merge_region,
    move_leader,
    replace_peer,
)
from splitbrain.cluster.pd.operators import Kind, Operator, Split
from splitbrain.cluster.pd.regions import RegionInfo
from splitbrain.cluster.pd.state import Change, Command, Evict, PdState


class EvictLeader(msgspec.Struct, tag_field="verb", tag="evict-leader"):
    """Transfer all leaders away from the store; with ``stop`` it may have leaders again."""

    store: int
    stop: bool = False

    def command(self, state: PdState, now_ms: int) -> Command:
        return Evict(self.store, self.stop)


class SetStore(msgspec.Struct, tag_field="verb", tag="set-store"):
    """``offline``: empty the store, then make it a tombstone; ``up``: cancel that."""

    store: int
    state: Literal["up", "offline"]

    def command(self, state: PdState, now_ms: int) -> Command:
        state_wanted = StoreState[self.state.upper()]
        error = state.state_change_error(self.store, state_wanted)
        if error is not None:
            raise ValueError(str(getattr(error, "message", error)))
        return Change(SetStoreState(self.store, state_wanted), now_ms)


class MoveLeader(msgspec.Struct, tag_field="verb", tag="move-leader"):
    """Transfer the region's leadership to the peer on store ``to``."""

    region: int
    to: int

    def operator(self, view: ClusterView) -> Operator | None:
        info = _region(view, self.region)
        if info.region.peer_on(self.to) is None:
            raise ValueError(f"region {self.region} has no peer on store {self.to}")
        return move_leader("move-leader", Kind.ADMIN, info, self.to)


class MovePeer(msgspec.Struct, tag_field="verb", tag="move-peer", rename={"source": "from"}):
    """Replace the region's peer on one store by a peer on store ``to``."""

    region: int
    source: int
    to: int

    def operator(self, view: ClusterView) -> Operator | None:
        info = _region(view, self.region)
        peer = info.region.peer_on(self.source)
        if peer is None or not view.accepts_peer(self.to, info):
            raise ValueError(
                f"region {self.region} has no peer on store {self.source}, or store {self.to} has "
                f"one, or is not up"
            )
        return replace_peer(view, "move-peer", Kind.ADMIN, info, peer, self.to)


class SplitRegion(msgspec.Struct, tag_field="verb", tag="split-region"):
    """Split at these keys (hexadecimal); none: in the middle.

    With a ``version``: only if the region still has it, so that a retry does not split twice.
    """

    region: int
    keys: tuple[str, ...] = ()
    version: int | None = None

    def operator(self, view: ClusterView) -> Operator | None:
        region = _region(view, self.region).region
        if self.version not in (None, region.epoch.version):
            return None
        goals = (Split(region.epoch.version, tuple(map(bytes.fromhex, self.keys))),)
        return Operator("split-region", Kind.ADMIN, region.id, region.epoch, goals)


class MergeRegion(msgspec.Struct, tag_field="verb", tag="merge-region"):
    """Merge the region into an adjacent one.

    Not started while one of them has an operator.  Then schedulers ignore both for a while, so that a
    retry succeeds.
    """

    region: int
    into: int

    def operator(self, view: ClusterView) -> Operator | None:
        info = _region(view, self.region)
        neighbours = {each.region.id: each for each in view.regions.neighbours(self.region)}
        if self.into not in neighbours:
            raise ValueError(f"region {self.into} is no neighbour of {self.region}")
        operator = merge_region(view, "merge-region", Kind.ADMIN, info, neighbours[self.into])
        if operator is None:
            # Otherwise schedulers might keep one of them busy at every attempt.
            view.operators.pause_scheduling((self.region, self.into), view.now_ns)
        return operator


class PlaceRanges(msgspec.Struct, tag_field="verb", tag="place-ranges"):
    """Replace all placement rules; each one is (start, end, label, value).

    The bounds are hexadecimal.  Rules must be sent again to each new leader.
    """

    rules: tuple[tuple[str, str, str, str], ...]

    def placement(self) -> Placement:
        return Placement(
            Rule(bytes.fromhex(start), bytes.fromhex(end), label, value)
            for start, end, label, value in self.rules
        )


ReplicatedVerb: TypeAlias = EvictLeader | SetStore
Verb: TypeAlias = (
    ReplicatedVerb | MoveLeader | MovePeer | SplitRegion | MergeRegion | PlaceRanges
)
LEADER_VERBS = (
    "evict-leader",
    "set-store",
    "move-leader",
    "move-peer",
    "split-region",
    "merge-region",
    "place-ranges",
)


def run_verb(
    cluster: Cluster,
    now_ns: int,
    now_ms: int,
    allocate_ids: AllocateIds,
    verb: str,
    arguments: Mapping[str, Any],
) -> Command | bool:
    """Carry out one of :data:`LEADER_VERBS`.

    Returns:
        Whether it was started; or a command that must be proposed.

    Raises:
        ValueError: an argument is missing or invalid.
    """
    try:
        command: Verb = msgspec.convert({**arguments, "verb": verb}, Verb, strict=False)
        if isinstance(command, ReplicatedVerb):
            if command.store not in cluster.state.stores:
                raise ValueError(f"there is no store {command.store}")
            return command.command(cluster.state, now_ms)
        if isinstance(command, PlaceRanges):
            cluster.placement = command.placement()
            return True
        operator = command.operator(cluster.view(now_ns, allocate_ids))
    except (msgspec.ValidationError, ValueError) as error:
        raise ValueError(f"{verb}: {error}") from error
    return operator is not None and cluster.add_operators([operator], now_ns) > 0


def _region(view: ClusterView, region_id: int) -> RegionInfo:
    info = view.regions.get(region_id)
    if info is None:
        raise ValueError(f"there is no region {region_id}")
    return info
