"""Queries the status of a member."""

from __future__ import annotations

from typing import Final

import splitbrain.systems.etcd.etcd_pb2 as pb
from splitbrain import Definite, HostError, Undetermined
from splitbrain.systems.etcd.member import Member
from splitbrain.systems.etcd.settings import numbers_of

_MIN_VERSION: Final = (3, 3)
"""The first version that can compare ranges. Without that, a transaction would miss new keys."""


async def status_of(member: Member, place: str) -> pb.StatusResponse:
    """Return the status of a member.

    Raises:
        HostError: the member's version is too old.
        Definite: the member is unreachable.
        Undetermined: the request timed out, or the connection was lost.
    """
    status: pb.StatusResponse = await member.ask(pb.StatusRequest(), leaderless=True)
    if numbers_of(status.version) < _MIN_VERSION:
        min_version = ".".join(map(str, _MIN_VERSION))
        raise HostError(
            f"{place} runs etcd {status.version}, but splitbrain requires {min_version} or "
            "later"
        )
    return status


async def version_of(member: Member, place: str) -> str:
    """Return a member's version, or "" if its release reports it only to the root role."""
    try:
        return (await status_of(member, place)).version
    except (Definite, Undetermined) as error:
        if error.detail.endswith("permission denied"):
            return ""
        raise


async def cluster_id(member: Member, key: str) -> int:
    """Read a key linearizably, which requires a leader, and return the id of the cluster."""
    return int((await member.ask(pb.RangeRequest(key=key.encode()))).header.cluster_id)


async def leader_term(member: Member, node: str) -> int:
    """Return the member's term if it is the leader, or 0 if it is not or does not respond."""
    try:
        status = await status_of(member, node)
    except (Definite, Undetermined):
        return 0
    return status.raft_term if status.leader == status.header.member_id else 0
