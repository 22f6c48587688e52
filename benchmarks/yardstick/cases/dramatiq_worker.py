"""Dramatiq requeues the messages of a dead worker in its maintenance, which runs at random times.

If the reply to a fetch is lost, the message stays with that worker for as long as it lives. The check
accepts a message that is still stored.
"""

import os

import dramatiq
from dramatiq.brokers.redis import RedisBroker
from workers import charge, require_one_charge, sweeping

import splitbrain as sb

dramatiq.set_broker(RedisBroker(url=os.environ.get("QUEUE")))
pay = dramatiq.actor(charge, actor_name="pay")


@sweeping("{python} -m dramatiq dramatiq_worker --processes 1")
def test_an_order_is_charged_once(sweep: sb.Sweep) -> None:
    broker = RedisBroker(url=sweep.url("queue"))
    require_one_charge(
        sweep,
        lambda: broker.enqueue(pay.message("order-1")),
        is_kept=lambda: bool(broker.client.hlen("dramatiq:default.msgs")),
    )
