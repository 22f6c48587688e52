"""The queues of a test, and which of them may have unacknowledged messages.

The broker requeues an unacknowledged message only when it notices that its consumer is gone.  Until
then the queue looks empty, but is not.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from splitbrain.errors import Definite

_POLL_S: Final = 0.05


class Ledger:
    """The queues, and until when clients may hold messages of them.

    Args:
        notices_s: how long the broker needs at most to notice that a client is gone.

    Attributes:
        queues: all that were ever declared.
    """

    def __init__(self, notices_s: float) -> None:
        self.queues: set[str] = set()
        self._notices_s = notices_s
        self._takes_in_flight: Counter[str] = Counter()
        self._requeued_by_s: dict[str, float] = {}

    @contextmanager
    def taking(self, queue: str) -> Iterator[None]:
        """Wraps the taking of messages: after an error the client may still hold one."""
        self._takes_in_flight[queue] += 1
        try:
            yield
        except BaseException as error:
            if not (isinstance(error, Definite) and error.code == "empty"):
                now = asyncio.get_running_loop().time()
                self._requeued_by_s[queue] = now + self._notices_s
            raise
        finally:
            self._takes_in_flight[queue] -= 1

    async def given_back(self, queue: str) -> None:
        """Wait until no client holds messages of the queue."""
        loop = asyncio.get_running_loop()
        while True:
            remaining_s = self._requeued_by_s.get(queue, 0.0) - loop.time()
            if remaining_s <= 0 and not self._takes_in_flight[queue]:
                return
            await asyncio.sleep(max(remaining_s, _POLL_S))
