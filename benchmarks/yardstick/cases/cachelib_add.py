"""cachelib: if ``RedisCache.add`` fails, its key can stay forever, although it has a timeout.

Cause: ``add`` sends SETNX and then EXPIRE. A retry finds the key, and sets no expiry.
Fix: one SET with NX and EX.
"""

from cachelib import RedisCache
from case import IS_FIXED
from redis import Redis
from stacks import on_redis

import splitbrain as sb


class AtomicCache(RedisCache):
    def add(self, key: str, value: object, timeout: int) -> bool:
        dump = self.serializer.dumps(value)
        return bool(self._write_client.set(self._get_prefix() + key, dump, nx=True, ex=timeout))


@on_redis()
def test_an_added_key_expires(sweep: sb.Sweep) -> None:
    redis = Redis.from_url(sweep.url("redis"))
    cache = AtomicCache(redis) if IS_FIXED else RedisCache(redis)
    added = sweep.act(lambda: cache.add("lock", "ada", timeout=300))

    @sweep.eventually
    def key_expires() -> None:
        assert redis.ttl("lock") > 0 or (not redis.exists("lock") and not added.ok)
