"""With ``acks_late``, Celery's Redis transport restores the task of a dead worker after an hour.

It loses a task between its ``BRPOP`` and the transaction that records it, so those are excluded.
"""

import os

from celery import Celery
from workers import charge, require_one_charge, sweeping

import splitbrain as sb

app = Celery("celery_worker", broker=os.environ.get("QUEUE"))


@app.task(name="pay", acks_late=True, reject_on_worker_lost=True, autoretry_for=(OSError,))
def pay(order: str) -> None:
    charge(order)


@sweeping(
    "{python} -m celery --app celery_worker worker --concurrency 1",
    exclude=["BRPOP celery*", "MULTI[ZADD unacked_index, HSET unacked]"],
)
def test_an_order_is_charged_once(sweep: sb.Sweep) -> None:
    with Celery(broker=sweep.url("queue"), set_as_current=False) as producer:
        require_one_charge(sweep, lambda: producer.send_task("pay", ["order-1"]))
