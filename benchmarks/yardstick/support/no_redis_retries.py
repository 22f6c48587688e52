"""A pytest plugin that turns off the default retries of ``redis.Redis(...)``."""

from functools import partialmethod

from redis import Redis
from redis.backoff import NoBackoff
from redis.retry import Retry

Redis.__init__ = partialmethod(Redis.__init__, retry=Retry(NoBackoff(), 0))
