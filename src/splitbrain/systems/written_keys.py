"""Records the keys that a test writes, so that a client can delete or compare them.

A key is recorded before its request is sent, because a write that fails or times out may still take
effect.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from typing import Any, Final

from splitbrain.contracts.objects import OBJECT_WRITES
from splitbrain.errors import HostError
from splitbrain.systems.clients import Prefixed
from splitbrain.systems.sessions import WholeTransactions

KEY_WRITES: Final = frozenset({"put", "cas"})
ALL_WRITES: Final = KEY_WRITES | {"write_many", "enqueue", "dequeue", "drain", *OBJECT_WRITES}
"""The methods that can create a key or a queue. Some brokers create a queue when it is read."""
LOG_WRITES: Final = frozenset({"create_log", "send", "poll", "committed_offset"})
"""The methods that can be the first to use a log."""


class TrackedSession:
    """A session that records the keys that it changes."""

    def __init__(
        self, session: Any, changed: set[str], writes: Collection[str] = KEY_WRITES
    ) -> None:
        self._session = session
        self._changed = changed
        self._writes = writes

    async def close(self) -> None:
        await Prefixed(self._session, "").close()

    def __getattr__(self, name: str) -> Any:
        method = getattr(self._session, name)
        if name not in self._writes:
            return method

        def call(key: str, *arguments: Any, **named: Any) -> Any:
            if name == "write_many":  # it takes a prefix, and the changes by suffix
                self._changed.update(key + suffix for suffix in arguments[0])
            else:
                self._changed.add(key)
            return method(key, *arguments, **named)

        return call


class TrackedTransactions(WholeTransactions):
    system = "a system given with --endpoints"

    def __init__(self, session: Any, prefix: str, changed: set[str]) -> None:
        super().__init__(prefix, changed)
        self._session = session

    async def do(self, steps: list[list[Any]]) -> Sequence[Sequence[Any]]:
        results: Sequence[Sequence[Any]] = await self._session.whole(steps)
        return results

    async def transact_rows(self, steps: list[list[Any]]) -> Any:
        return await self._session.transact_rows(steps)

    async def close(self) -> None:
        await Prefixed(self._session, "").close()


async def delete_keys(session: Any, keys: Iterable[str]) -> None:
    """Delete the keys and close the session.

    Raises:
        HostError: the client has no ``delete`` method.
    """
    try:
        for key in sorted(keys):
            await session.delete(key)
    except AttributeError:
        raise HostError(
            "the plugin's client class does not define the method delete(key), which "
            "splitbrain needs to remove the test's keys"
        ) from None
    finally:
        await Prefixed(session, "").close()
