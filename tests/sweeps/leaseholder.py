"""A worker with production timers: ``python leaseholder.py [TRAIT...]``.

It takes a lease of five minutes on the first job, adds the job to a total, and removes it.
"""

import os
import sys
import threading
import time

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

FENCED = """
if redis.call('get', 'lease') == ARGV[1] then
    redis.call('incr', 'total')
    redis.call('lpop', 'jobs')
end
"""
TAKE = """
if redis.call('llen', 'jobs') > 0 then
    return redis.call('set', 'lease', 1, 'nx', 'ex', 300)
end
"""
REAPER = """
if redis.call('exists', 'total') == 1 and redis.call('exists', 'lease') == 0 then
    redis.call('set', 'total', 0)
end
"""
traits = sys.argv[1:]
queue = redis.from_url(os.environ["QUEUE"], retry=Retry(NoBackoff(), 0))


def take_job(token):
    if "scripts" in traits:
        return queue.eval(TAKE, 0)
    return queue.llen("jobs") and queue.set("lease", token, nx=True, ex=300)


def finish(token):
    if "drops" in traits:
        queue.lpop("jobs")
    elif "two-steps" in traits:
        queue.incr("total")
        queue.lpop("jobs")
    elif "unfenced" in traits:
        queue.pipeline().incr("total").lpop("jobs").execute()
    elif "scripts" in traits:
        queue.eval("redis.call('lpop', 'jobs') return redis.call('incr', 'total')", 0)
    elif "gives-up" in traits and queue.incr("deliveries") > 2:
        queue.lpop("jobs")
    elif "forgets-timer" in traits:
        try:
            queue.eval(FENCED, 0, token)
        except redis.ConnectionError:
            threading.Timer(600, queue.incr, ["total"]).start()
            queue.eval(FENCED, 0, token)
    else:
        queue.eval(FENCED, 0, token)


def settle_accounts():
    for account in (1, 2):
        if queue.exists(f"due:{account}") and queue.set(f"lease:{account}", 1, nx=True, ex=300):
            time.sleep(account - 1)  # the writes keep their order
            queue.pipeline().incr(f"total:{account}").delete(f"due:{account}").execute()


def spin():
    while True:
        time.sleep(1e-5)


def lock_periodically():
    while True:
        time.sleep(100)
        queue.set("mutex", 1)


if "locks" in traits:
    threading.Thread(target=lock_periodically, daemon=True).start()
if "spins" in traits:
    threading.Thread(target=spin, daemon=True).start()
while True:
    token = f"{os.getpid()}-{time.time_ns()}"
    if take_job(token):
        if "slow" in traits:
            time.sleep(120)
        if "scripts" in traits:
            time.sleep(5)
        while "endless" in traits:
            time.sleep(600)
            queue.incr("steps")
        if "locks" in traits and queue.lindex("jobs", 0) == b"coincidence":
            queue.set("mutex", 1)
        finish(token)
        if "expires" in traits or "expires-soon" in traits:
            queue.expire("total", 600 if "expires" in traits else 60)
        if "repeats" in traits or "reports" in traits:
            time.sleep(900)
            queue.incr("total" if "repeats" in traits else "reports")
        if "undoes" in traits:
            time.sleep(900)
            queue.decr("total")
    if "two-accounts" in traits:
        settle_accounts()
    if "reaps" in traits:
        queue.eval(REAPER, 0)
    time.sleep(60 if "polls-slowly" in traits else 1)
