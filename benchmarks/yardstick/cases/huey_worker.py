"""huey: with ``acks=True``, a task runs, or moves to the dead-letter queue when its lease expires.

The lease has its default length of five minutes, and the sweep has its default timers.
"""

import os

import pytest
from huey import RedisHuey
from huey.api import TaskWrapper

import splitbrain as sb

STACK = sb.Stack(
    {
        "redis": sb.Service("redis"),
        "worker": sb.Service(command=f"{{python}} {__file__}", env={"REDIS_URL": "{redis}"}),
    }
)


def create_task(url: str) -> TaskWrapper:
    huey = RedisHuey("mail", url=url, acks=True)

    def send_mail(address: str) -> None:
        huey.storage.conn.sadd("sent", address)

    send_mail.__module__ = "mail"  # the same name in the test and in the worker
    return huey.task(retries=3)(send_mail)


@pytest.mark.sweep(STACK)
def test_a_task_runs_or_is_dead_lettered(sweep: sb.Sweep) -> None:
    send_mail = create_task(sweep.url("redis"))
    huey = send_mail.huey
    enqueued = sweep.act(lambda: send_mail("ada"))

    @sweep.eventually
    def task_is_not_lost() -> None:
        assert huey.storage.conn.sismember("sent", "ada") or huey.dlq_count() or not enqueued.ok


if __name__ == "__main__":
    create_task(os.environ["REDIS_URL"]).huey.create_consumer().run()
