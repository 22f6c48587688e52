"""walrus: two concurrent requests both pass a rate limit of one.

Cause: ``RateLimit.limit`` reads the length of a list, and adds to it in a later command.
Fix: the package's ``RateLimitLua``.
"""

from case import IS_FIXED
from stacks import on_redis
from walrus import Database
from walrus.rate_limit import RateLimit, RateLimitLua

import splitbrain as sb


@on_redis()
def test_only_one_request_passes(sweep: sb.Sweep) -> None:
    limiter = RateLimitLua if IS_FIXED else RateLimit
    database = Database.from_url(sweep.url("redis"))

    def is_allowed() -> bool:
        return not limiter(database, "logins", limit=1, per=60).limit("ada")

    requests = sweep.race(is_allowed, is_allowed)

    @sweep.eventually
    def limit_holds() -> None:
        allowed = sum(request.ok and request.value for request in requests)
        assert allowed <= 1
