"""pydocket delivers the task of a dead worker again after five minutes."""

import asyncio
import os
from datetime import timedelta

from docket import Docket, Retry, Worker
from workers import charge, require_one_charge, sweeping

import splitbrain as sb

RETRY = Retry(attempts=3, delay=timedelta(seconds=30))


async def pay(order: str, _retry: Retry = RETRY) -> None:
    charge(order)


@sweeping(f"{{python}} {__file__}")
def test_an_order_is_charged_once(sweep: sb.Sweep) -> None:
    async def enqueue() -> None:
        async with Docket(url=sweep.url("queue")) as docket:
            await docket.add(pay)("order-1")

    require_one_charge(sweep, enqueue)


async def work() -> None:
    async with Docket(url=os.environ["QUEUE"]) as docket, Worker(docket) as worker:
        docket.register(pay)
        await worker.run_forever()


if __name__ == "__main__":
    asyncio.run(work())
