"""Released workload helpers accept options as dictionaries, and old clients keep working."""

import asyncio
from types import SimpleNamespace

import pytest

from splitbrain import KvClient
from splitbrain.errors import RequestError
from splitbrain.history.op import Op
from splitbrain.workloads.keys import sliding
from splitbrain.workloads.txn_client import lawful_losses, options_of, promised


def test_sliding_takes_a_dictionary():
    option = {"keys": 3, "ops-per-key-min": 7, "ops-per-key-max": 9, "key-skew": 1.5}
    window = sliding(lambda stream, unique: ("read", None), option)
    assert (window.width, window.least, window.most, window.skew) == (3, 7, 9, 1.5)


def test_options_of_takes_a_dictionary():
    option = {"txn-mode": "pessimistic", "commit-path": "async", "isolation": "serializable"}
    how = options_of(option, Op(index=0, process=0, type="invoke", f="read"))
    assert (how.mode, how.path, how.isolation) == ("pessimistic", "async", "serializable")


def test_the_level_option_determines_whether_lost_updates_are_allowed():
    assert lawful_losses({"level": "read-committed"})
    assert lawful_losses({"txn-mode": "pessimistic", "locking-reads": False})
    assert not lawful_losses({"level": "serializable"})
    promised("bank", {"level": "serializable"})
    with pytest.raises(
        RequestError, match="bank workload cannot run at isolation level read-committed"
    ):
        promised("bank", {"level": "read-committed"})


class Reopening(KvClient):
    async def open(self, node):
        return Reopening(self._open_kv, await self._open_kv(node))


class WithOwnInit(KvClient):
    def __init__(self, open_kv):
        self._open_kv = open_kv
        self._session = None


@pytest.mark.parametrize("client_type", [Reopening, WithOwnInit])
def test_subclasses_of_kv_client_can_use_its_opener(client_type):
    async def open_kv(node):
        return SimpleNamespace(get=lambda key: asyncio.sleep(0, f"{key} on {node}"))

    async def read():
        client = await client_type(open_kv=open_kv).open("n2")
        return await client.invoke(Op(process=0, type="invoke", f="read", key="x"))

    assert asyncio.run(read()).value == "x on n2"
