"""Records the keys that a test writes to existing servers, so that a client can delete them."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any, Final

from splitbrain.errors import HostError
from splitbrain.systems.clients import Prefixed
from splitbrain.systems.sessions import WholeTransactions

_WRITE_METHODS: Final = frozenset({"put", "cas"})


class TrackedSession:
    """A session that records the keys that it changes."""

    def __init__(self, session: Any, changed: set[str]) -> None:
        self._session = session
        self._changed = changed

    async def close(self) -> None:
        await Prefixed(self._session, "").close()

    def __getattr__(self, name: str) -> Any:
        method = getattr(self._session, name)
        if name not in _WRITE_METHODS:
            return method

        def call(key: str, *arguments: Any) -> Any:
            self._changed.add(key)
            return method(key, *arguments)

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


async def delete_keys(session: Any, keys: Iterable[str], vocabulary: str) -> None:
    """Delete the keys and close the session. Only a ``kv`` client must have a ``delete`` method."""
    try:
        for key in sorted(keys):
            await session.delete(key)
    except AttributeError:
        if vocabulary == "kv":
            raise HostError(
                "the plugin's client class does not define the method delete(key), which "
                "splitbrain needs to remove the test's keys"
            ) from None
    finally:
        await Prefixed(session, "").close()
