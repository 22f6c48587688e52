"""Clients report stored bytes that cannot be decoded, and every model treats them as garbage."""

from __future__ import annotations

import asyncio
from typing import Any

import msgspec
import pytest

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.transactions.evidence import Footprint
from splitbrain.contracts.workload import Txn
from splitbrain.errors import Definite, Undecodable
from splitbrain.harness.workers import NEVER_NS, ClientWorker
from splitbrain.history.history import History
from splitbrain.history.op import Op
from splitbrain.runner.catalog import builtin
from splitbrain.runner.checking.evaluation import evaluate_history
from splitbrain.systems.minitikv.sessions import KvSession
from splitbrain.workloads.clients import KvClient
from splitbrain.workloads.set import SetClient
from splitbrain.workloads.txn_client import TxnClient, run_micros
from splitbrain.workloads.unique_ids import IdsClient


class Raw:
    """A raw client for a store that has the same bytes under every key."""

    def __init__(self, held: bytes) -> None:
        self.stored = held

    async def get(self, key: bytes) -> bytes:
        return self.stored

    async def cas(self, key: bytes, old: bytes | None, new: bytes) -> None:
        raise Definite("cas-mismatch", observed=self.stored)


def completion_of(client: Any, op: Op) -> Op:
    """Run an operation, and return its completion as it would appear in the history."""

    async def main() -> Op:
        completion: asyncio.Future[Op] = asyncio.get_running_loop().create_future()
        failed: Any = completion.set_exception
        worker = ClientWorker(
            0, lambda thread, op: completion.set_result(op), failed, client, "n1"
        )
        worker.start()
        worker.give(op, NEVER_NS)
        try:
            return await asyncio.wait_for(completion, 5)
        finally:
            await worker.stop()

    return asyncio.run(main())


async def open_session(held: bytes) -> KvSession:
    return KvSession(Raw(held), None)  # type: ignore[arg-type]


@pytest.mark.parametrize(
    ("make", "f", "value", "held", "shown"),
    [
        (KvClient, "read", None, b"[1, 2", "[1, 2"),
        (KvClient, "cas", [1, 2], b"\xff\x00", "0xff00"),
        (lambda opener: SetClient(opener, 3), "read", None, b"7", "7"),
        (lambda opener: SetClient(opener, 3), "add", 1, b'"ab"', "'ab'"),
        (lambda opener: IdsClient(opener, 1, 3), "generate", None, b"[1]", "[1]"),
    ],
)
def test_a_client_records_the_undecodable_value(
    make: Any, f: str, value: Any, held: bytes, shown: str
) -> None:
    op = Op(index=0, process=0, type="invoke", f=f, key=3, value=value)
    end = completion_of(make(lambda node: open_session(held)), op)
    assert (end.type, (end.error or "").partition(":")[0]) == ("fail", "undecodable")
    assert end.ext is not None
    assert end.ext["undecodable"]["seen"] == shown


class Session:
    """A transactional session in which the value of every key is a number."""

    async def transact(self, body: Any, options: Any, footprint: Footprint) -> Any:
        footprint.start_ts = 7
        return await body(self)

    async def get(self, key: str) -> Any:
        return 7


def test_a_transaction_records_the_undecodable_value_and_its_footprint() -> None:
    async def act(session: Any, op: Op, foot: Footprint) -> Any:
        async def body(txn: Txn) -> Any:
            return await run_micros(txn, op.value, str, mode="optimistic", locking=False)

        return await session.transact(body, None, foot)

    client = TxnClient(None, act, Session())  # type: ignore[arg-type]
    end = asyncio.run(
        client.invoke(Op(process=0, type="invoke", f="txn", value=[["append", 3, 1]]))
    )
    assert end.type == "fail"
    assert end.ext is not None
    assert end.ext["start_ts"] == 7
    assert end.ext["undecodable"] == {"seen": "7", "key": "3"}


@pytest.mark.parametrize("model", ["register", "kv", "set"])
def test_an_undecodable_value_is_an_anomaly_in_every_model(model: str) -> None:
    error = Undecodable(b"[1, 2")
    invocation = Op(process=0, type="invoke", f="read", key=3)
    end = msgspec.structs.replace(invocation, type="fail", error=str(error), ext=error.ext)
    result = evaluate_history(History([invocation, end]), builtin(), Budget(5), model=model)
    assert [(a.kind, a.key, a.ops) for a in result.anomalies] == [("garbage-read", 3, (0, 1))]
    assert "[1, 2" in result.summary
