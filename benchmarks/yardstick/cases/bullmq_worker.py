"""BullMQ requeues the job of a dead worker once its lock of 30 s has expired."""

import asyncio
import os

from bullmq import Job, Queue, Worker
from workers import charge, require_one_charge, sweeping

import splitbrain as sb


@sweeping(f"{{python}} {__file__}")
def test_an_order_is_charged_once(sweep: sb.Sweep) -> None:
    async def enqueue() -> None:
        queue = Queue("orders", {"connection": sweep.url("queue")})
        try:
            await queue.add("pay", "order-1", {"attempts": 3, "backoff": 30_000})
        finally:
            await queue.close()

    require_one_charge(sweep, enqueue)


async def work() -> None:
    async def pay(job: Job, _token: str) -> None:
        charge(job.data)

    Worker("orders", pay, {"connection": os.environ["QUEUE"]})
    await asyncio.Event().wait()


if __name__ == "__main__":
    asyncio.run(work())
