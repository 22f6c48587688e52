"""arq repeats the job of a dead worker after 310 s."""

import os

from arq import Retry, create_pool, run_worker
from arq.connections import RedisSettings
from workers import charge, require_one_charge, sweeping

import splitbrain as sb


async def pay(_context: object, order: str) -> None:
    try:
        charge(order)
    except OSError:
        raise Retry(defer=30) from None


@sweeping(f"{{python}} {__file__}")
def test_an_order_is_charged_once(sweep: sb.Sweep) -> None:
    async def enqueue() -> None:
        queue = await create_pool(RedisSettings.from_dsn(sweep.url("queue")))
        try:
            # arq also returns None if the connection breaks during its transaction.
            assert await queue.enqueue_job("pay", "order-1") is not None
        finally:
            await queue.aclose()

    require_one_charge(sweep, enqueue)


if __name__ == "__main__":
    settings = RedisSettings.from_dsn(os.environ["QUEUE"])
    run_worker({"functions": [pay], "redis_settings": settings})
