"""RQ: a worker with several queues loses a job if the reply to its dequeue is lost.

Cause: for several queues, ``Queue.dequeue_any`` uses LPOP or BLPOP, after which no list has the job.
Fix: dequeue from one queue at a time. RQ then moves the job to an intermediate list, from which its
maintenance recovers it as a failed job.
"""

from case import IS_FIXED
from redis import Redis
from rq import Queue
from stacks import on_redis

import splitbrain as sb


@on_redis()
def test_a_job_is_delivered_or_kept(sweep: sb.Sweep) -> None:
    redis = Redis.from_url(sweep.url("redis"))
    high, low = Queue("high", connection=redis), Queue("low", connection=redis)
    high.enqueue("math.sqrt", 4, job_id="root")

    def dequeue() -> object:
        if IS_FIXED:
            return Queue.dequeue_any([high], None, redis) or Queue.dequeue_any(
                [low], None, redis
            )
        return Queue.dequeue_any([high, low], None, redis)

    delivery = sweep.act(dequeue)

    @sweep.eventually
    def job_is_kept() -> None:
        kept = high.job_ids + high.intermediate_queue.get_job_ids()
        assert delivery.value or kept == ["root"]
