"""The requests behind etcd's routine operations, and the observations that prove them."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any, Final

import splitbrain.systems.etcd.etcd_pb2 as pb
from splitbrain import Definite, Testbed, Undetermined
from splitbrain.systems.common.sessions import closing
from splitbrain.systems.etcd.member import Access, Member
from splitbrain.systems.etcd.metrics import metrics_of
from splitbrain.systems.etcd.settings import peer_url

_TIMEOUT_S: Final = 2.0
_DEFRAGMENT_TIMEOUT_S: Final = 5.0
_KEY: Final = b"ready"
"""A key to read. It need not exist."""
_DEFRAGMENTATIONS: Final = "etcd_disk_backend_defrag_duration_seconds_count"


def _connect(testbed: Testbed, node: str, timeout_s: float = _TIMEOUT_S) -> Any:
    return closing(Member(testbed.client_address(node), Access(timeout_s=timeout_s)))


async def _member_ids(testbed: Testbed, member: Member) -> Mapping[str, int]:
    """Return the id of each node's member, as of the latest committed change."""
    await member.ask(pb.RangeRequest(key=_KEY))  # the list alone may be stale
    response = await member.ask(pb.MemberListRequest())
    # A member has no name until it has started.
    ids = {url: each.id for each in response.members for url in each.peer_urls}
    nodes = testbed.nodes
    return {name: ids[url] for name, node in nodes.items() if (url := peer_url(node)) in ids}


@contextmanager
def _before_any_change() -> Iterator[None]:
    """Report a failed query as a definite failure of the operation that needed it."""
    try:
        yield
    except Undetermined as error:
        raise Definite(error.code, error.detail) from None


async def members(testbed: Testbed, node: str) -> list[str]:
    async with _connect(testbed, node) as member:
        return list(await _member_ids(testbed, member))


async def remove(testbed: Testbed, node: str, via: str) -> None:
    async with _connect(testbed, via) as member:
        with _before_any_change():
            ids = await _member_ids(testbed, member)
        if node in ids:
            await member.ask(pb.MemberRemoveRequest(id=ids[node]))


async def add(testbed: Testbed, node: str, via: str) -> None:
    async with _connect(testbed, via) as member:
        await member.ask(pb.MemberAddRequest(peer_urls=[peer_url(testbed.node(node))]))


async def move_leader(testbed: Testbed, leader: str, to: str) -> None:
    async with _connect(testbed, to) as target, _connect(testbed, leader) as member:
        with _before_any_change():
            status = await target.ask(pb.StatusRequest(), leaderless=True)
        await member.ask(pb.MoveLeaderRequest(target_id=status.header.member_id))


async def compact(testbed: Testbed, node: str) -> None:
    """Discard all revisions but the latest, on every member."""
    async with _connect(testbed, node) as member:
        latest = (await member.ask(pb.RangeRequest(key=_KEY))).header.revision
        await member.ask(pb.CompactionRequest(revision=latest))


async def oldest_revision(testbed: Testbed, node: str) -> int:
    """Find the oldest revision that the node's member can read, by bisection."""
    async with _connect(testbed, node) as member:
        low, high = 1, (await member.ask(pb.RangeRequest(key=_KEY))).header.revision
        while low < high:
            middle = (low + high) // 2
            try:
                await member.ask(pb.RangeRequest(key=_KEY, revision=middle, serializable=True))
            except Definite as error:
                if error.code != "collected":
                    raise
                low = middle + 1
            else:
                high = middle
        return low


async def defragment(testbed: Testbed, node: str) -> None:
    async with _connect(testbed, node, _DEFRAGMENT_TIMEOUT_S) as member:
        await member.ask(pb.DefragmentRequest(), leaderless=True)


def defragmentations(testbed: Testbed, node: str) -> int:
    """Return the count in the member's metrics. The file does not shrink unless it has free pages."""
    address = testbed.client_address(node)
    if count := metrics_of(address, _TIMEOUT_S).get(_DEFRAGMENTATIONS):
        return int(float(count))
    raise Definite("not-supported", f"etcd does not report the metric {_DEFRAGMENTATIONS}")
