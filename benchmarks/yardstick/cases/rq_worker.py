"""RQ retries the job of a dead worker in its maintenance, which runs every ten minutes.

A job that has been dequeued, but not begun, is moved to the failed jobs. The check accepts that.
"""

from redis import Redis
from rq import Queue, Retry
from workers import charge, require_one_charge, sweeping

import splitbrain as sb


@sweeping("{python} -m rq.cli worker --with-scheduler --url {queue}")
def test_an_order_is_charged_once(sweep: sb.Sweep) -> None:
    queue = Queue(connection=Redis.from_url(sweep.url("queue")))
    require_one_charge(
        sweep,
        lambda: queue.enqueue(charge, "order-1", retry=Retry(3, interval=30)),
        is_kept=lambda: queue.failed_job_registry.count > 0,
    )
