"""The vocabulary ``kv``: each operation is one request to the session's own member, never repeated."""

from __future__ import annotations

from typing import Any

import splitbrain.systems.etcd.etcd_pb2 as pb
from splitbrain.errors import Definite
from splitbrain.systems.etcd.member import Member
from splitbrain.systems.sessions import decoded, encoded


class KvSession:
    """See ``contracts.workload.Kv``.

    Args:
        member: of this session alone.
        serializable: the member answers reads from its own state, without asking the leader.
    """

    def __init__(self, member: Member, *, serializable: bool) -> None:
        self._member = member
        self._serializable = serializable

    async def get(self, key: str) -> Any:
        request = pb.RangeRequest(key=key.encode(), serializable=self._serializable)
        return _value_in(await self._member.ask(request, leaderless=self._serializable), key)

    async def put(self, key: str, value: Any) -> None:
        await self._member.ask(pb.PutRequest(key=key.encode(), value=encoded(value)))

    async def delete(self, key: str) -> None:
        await self._member.ask(pb.DeleteRangeRequest(key=key.encode()))

    async def cas(self, key: str, old: Any, new: Any) -> None:
        """One transaction, which reads the current value if the comparison fails."""
        name = key.encode()
        if old is None:
            comparison = pb.Compare(target=pb.Compare.MOD, key=name, mod_revision=0)
        else:
            comparison = pb.Compare(target=pb.Compare.VALUE, key=name, value=encoded(old))
        read = pb.RequestOp(request_range=pb.RangeRequest(key=name))
        response = await self._member.ask(
            pb.TxnRequest(compare=[comparison], success=[change_of(name, new)], failure=[read])
        )
        if not response.succeeded:
            current = _value_in(response.responses[0].response_range, key)
            raise Definite("cas-mismatch", f"saw {current}", observed=current)

    async def close(self) -> None:
        await self._member.close()


def change_of(name: bytes, value: Any) -> pb.RequestOp:
    """The part of a transaction that sets a key, or removes it if the value is None."""
    if value is None:
        return pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=name))
    return pb.RequestOp(request_put=pb.PutRequest(key=name, value=encoded(value)))


def end_of(prefix: str) -> bytes:
    """The end of the range of keys that begin with ``prefix``: no text contains the byte 0xff."""
    return prefix.encode() + b"\xff"


def _value_in(response: pb.RangeResponse, key: str) -> Any:
    return decoded(response.kvs[0].value if response.kvs else None, key)
