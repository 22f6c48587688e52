"""pottery: after a lost reply, ``RedisSimpleQueue.get`` silently drops an item, and returns the next.

Cause: redis-py raises ``WatchError`` for a connection that breaks during EXEC. ``get`` takes that for a
conflict with another client, and repeats the transaction.
Fix: a pipeline that lets the ``ConnectionError`` reach the caller.
"""

from case import IS_FIXED
from pottery import RedisSimpleQueue
from redis import Redis, WatchError
from redis.client import Pipeline
from stacks import on_redis

import splitbrain as sb

original_execute = Pipeline.execute


def execute(pipeline: Pipeline) -> list[object]:
    try:
        return original_execute(pipeline)
    except WatchError as error:
        raise (error.__context__ or error) from None


if IS_FIXED:
    Pipeline.execute = execute


@on_redis()
def test_get_returns_the_first_item(sweep: sb.Sweep) -> None:
    queue = RedisSimpleQueue(redis=Redis.from_url(sweep.url("redis")), key="mail")
    queue.put("first")
    queue.put("second")
    item = sweep.act(lambda: queue.get(timeout=5))

    @sweep.eventually
    def no_item_is_skipped() -> None:
        assert not item.ok or (item.value, queue.qsize()) == ("first", 1)
