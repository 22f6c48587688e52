"""Sends transactions to etcd in one request, if their steps are known in advance.

etcd isolates the steps of one request with other code than reads at a past revision. The session
tests both ways, by taking turns.
"""

from __future__ import annotations

import itertools
from collections.abc import Sequence
from functools import partial
from typing import Any

import splitbrain.systems.etcd.etcd_pb2 as pb
from splitbrain import Definite, Footprint, Txn, TxnOptions, Undecodable, Undetermined
from splitbrain.systems.etcd.member import Member
from splitbrain.systems.etcd.session import TxnSession, change_of, value_in

Micros = Sequence[Sequence[Any]]


class WholeTxnSession(TxnSession):
    """Adds the method ``whole``, whose reads are always linearizable."""

    def __init__(self, member: Member, prefix: str) -> None:
        super().__init__(member, prefix)
        self._takes_one_request = itertools.cycle((True, False))

    async def whole(self, micros: Micros) -> list[list[Any]]:
        if _fits_one_request(micros) and next(self._takes_one_request):
            values = await self._in_one_request(micros)
        else:
            body = partial(_step_by_step, micros)
            values = await self.transact(body, TxnOptions(), Footprint())
        return [
            [kind, key, value] for (kind, key, _), value in zip(micros, values, strict=True)
        ]

    async def _in_one_request(self, micros: Micros) -> list[Any]:
        steps = []
        for kind, key, value in micros:
            name = f"{self._prefix}{key}".encode()
            if kind == "r":
                steps.append(pb.RequestOp(request_range=pb.RangeRequest(key=name)))
            else:
                steps.append(change_of(name, value))
        try:
            response = await self._member.ask(pb.TxnRequest(success=steps))
        except Undetermined as error:
            if all(kind == "r" for kind, _, _ in micros):
                raise Definite(error.code, error.detail) from error
            raise
        return [
            value_in(result.response_range, str(key)) if kind == "r" else value
            for (kind, key, value), result in zip(micros, response.responses, strict=True)
        ]


def _fits_one_request(micros: Micros) -> bool:
    """A request can neither append to a value nor write a key twice."""
    written = [key for kind, key, _ in micros if kind != "r"]
    has_append = any(kind == "append" for kind, _, _ in micros)
    return not has_append and len(set(written)) == len(written)


async def _step_by_step(micros: Micros, txn: Txn) -> list[Any]:
    values = []
    for kind, key, value in micros:
        name = str(key)
        if kind == "append":
            elements = await txn.get(name)
            if not isinstance(elements, list | None):
                raise Undecodable(repr(elements), key=name)
            await txn.put(name, [*(elements or []), value])
        elif kind == "w":
            await txn.put(name, value)
        values.append(await txn.get(name) if kind == "r" else value)
    return values
