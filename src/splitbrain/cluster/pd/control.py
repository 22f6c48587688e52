"""PD's administrative control verbs.

Each verb is a class whose tag is the verb's name and whose fields are its arguments. A verb that
must survive a leader change becomes a log command, and any other verb becomes an operator. The
reply only reports whether the action was started. The leader's status shows when it has finished.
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
    """Transfer all leaders away from a store. With ``stop``, allow it to have leaders again."""

    store: int
    stop: bool = False

    def command(self, state: PdState, now_ms: int) -> Command:
        return Evict(self.store, self.stop)


class SetStore(msgspec.Struct, tag_field="verb", tag="set-store"):
    """Set a store's state. ``offline`` drains it and makes it a tombstone, and ``up`` cancels that."""

    store: int
    state: Literal["up", "offline"]

    def command(self, state: PdState, now_ms: int) -> Command:
        new_state = StoreState[self.state.upper()]
        error = state.state_change_error(self.store, new_state)
        if error is not None:
            raise ValueError(str(getattr(error, "message", error)))
        return Change(SetStoreState(self.store, new_state), now_ms)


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
    """Move the region's peer from store ``source`` to store ``to``."""

    region: int
    source: int
    to: int

    def operator(self, view: ClusterView) -> Operator | None:
        info = _region(view, self.region)
        peer = info.region.peer_on(self.source)
        if peer is None or not view.accepts_peer(self.to, info):
            raise ValueError(
                f"cannot move a peer of region {self.region} from store {self.source} to "
                f"store {self.to}: the source store must have a peer of the region, and the "
                "target store must be up and must not already have one"
            )
        return replace_peer(view, "move-peer", Kind.ADMIN, info, peer, self.to)


class SplitRegion(msgspec.Struct, tag_field="verb", tag="split-region"):
    """Split a region at these hexadecimal keys, or in the middle if there are none.

    If ``version`` is set, the region is only split if it still has that version. This keeps a retry
    from splitting it twice.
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

    The merge is not started while either region has an operator. In that case, schedulers skip both
    regions for a while so that a retry can succeed.
    """

    region: int
    into: int

    def operator(self, view: ClusterView) -> Operator | None:
        info = _region(view, self.region)
        neighbours = {each.region.id: each for each in view.regions.neighbours(self.region)}
        if self.into not in neighbours:
            raise ValueError(f"region {self.into} is not adjacent to region {self.region}")
        operator = merge_region(view, "merge-region", Kind.ADMIN, info, neighbours[self.into])
        if operator is None:
            # Otherwise, schedulers might keep one of the regions busy at every attempt.
            view.operators.pause_scheduling((self.region, self.into), view.now_ns)
        return operator


class PlaceRanges(msgspec.Struct, tag_field="verb", tag="place-ranges"):
    """Replace all placement rules. Each rule is (start, end, label, value).

    The bounds are hexadecimal. Rules must be sent again to each new leader.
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
    """Run one of :data:`LEADER_VERBS`.

    Returns:
        Whether the action was started, or a command that the caller must propose.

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
