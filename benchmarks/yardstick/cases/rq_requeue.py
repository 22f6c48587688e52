"""RQ: if requeueing a failed job fails, the job is neither failed nor queued.

Cause: ``BaseRegistry.requeue`` removes the job from the registry before the transaction that queues it.
Fix: do both in that transaction.
"""

from case import IS_FIXED
from redis import Redis
from rq import Queue
from rq.job import JobStatus
from stacks import on_redis

import splitbrain as sb


@on_redis()
def test_a_job_is_failed_or_queued(sweep: sb.Sweep) -> None:
    queue = Queue(connection=Redis.from_url(sweep.url("redis")))
    failed = queue.failed_job_registry
    job = queue.create_job("math.sqrt", args=(-1,), job_id="root", status=JobStatus.FAILED)
    job.save()
    failed.add(job, ttl=3600)

    def requeue_in_one_transaction() -> None:
        with queue.connection.pipeline() as pipeline:
            failed.remove(job, pipeline=pipeline)
            queue._enqueue_job(job, pipeline=pipeline)
            pipeline.execute()

    requeue = sweep.act(requeue_in_one_transaction if IS_FIXED else lambda: failed.requeue(job))

    @sweep.eventually
    def job_is_kept() -> None:
        assert queue.job_ids + failed.get_job_ids() == ["root"]
        assert queue.job_ids or not requeue.ok
