"""redis-py: ``Lock.acquire`` is one SET with NX and an expiry, so at most one client gets the lock."""

from redis import Redis
from redis.connection import parse_url
from stacks import on_redis

import splitbrain as sb


@on_redis()
def test_one_client_gets_the_lock(sweep: sb.Sweep) -> None:
    def connect() -> Redis:
        return Redis(**parse_url(sweep.url("redis")))  # unlike from_url, this retries

    def acquire() -> bool:
        return connect().lock("report", timeout=300).acquire(blocking=False)

    clients = sweep.race(acquire, acquire)

    @sweep.eventually
    def lock_is_exclusive() -> None:
        holders = sum(client.ok and client.value for client in clients)
        assert holders <= 1
        assert connect().ttl("report") > 0 or holders == 0
