"""The client of the ``watch`` workload."""

import asyncio

from splitbrain.contracts.watch import WatchBatch
from splitbrain.history.op import Op
from splitbrain.workloads.watch_client import WatchClient


class SlowFeed:
    async def watch(self, prefix, start):
        await asyncio.sleep(0.7)
        yield WatchBatch(progress=1)


def test_resume_succeeds_although_its_first_response_takes_longer_than_a_poll():
    async def open_session(node):
        return SlowFeed()

    async def resume():
        client = await WatchClient(open_session, atomic=True, catch_up_s=1).open("n1")
        try:
            return await client.invoke(Op(time_ns=0, process=0, type="invoke", f="resume"))
        finally:
            await client.close()

    assert asyncio.run(resume()).value == [{"start": {}}, {"progress": 1}]
