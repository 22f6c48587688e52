"""Django: ``RedisCache.incr`` recreates a key that was just deleted or has expired, without an expiry.

Cause: ``RedisCacheClient.incr`` sends EXISTS, and then INCRBY.
Fix: do both in one script.
"""

from case import IS_FIXED
from django.core.cache.backends.redis import RedisCache, RedisCacheClient
from stacks import on_redis

import splitbrain as sb

SCRIPT = """
if redis.call('EXISTS', KEYS[1]) == 1 then
    return redis.call('INCRBY', KEYS[1], ARGV[1])
end
"""


def incr(client: RedisCacheClient, key: str, delta: int) -> int:
    value = client.get_client(key, write=True).eval(SCRIPT, 1, key, delta)
    if value is None:
        raise ValueError(f"Key '{key}' not found.")
    return value


if IS_FIXED:
    RedisCacheClient.incr = incr


@on_redis()
def test_a_deleted_counter_stays_deleted(sweep: sb.Sweep) -> None:
    def cache() -> RedisCache:
        return RedisCache(sweep.url("redis"), {})

    cache().set("logins", 5, timeout=300)
    _, deletion = sweep.race(lambda: cache().incr("logins"), lambda: cache().delete("logins"))

    @sweep.eventually
    def counter_is_gone() -> None:
        assert cache().get("logins") is None or not deletion.ok
