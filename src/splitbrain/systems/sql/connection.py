"""The interface to a database's driver."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple, Protocol


class Answer(NamedTuple):
    """The result of a statement.

    Attributes:
        rows: that it selected; all stored values are text.
        met: how many rows it matched, also if they had the new value already.
    """

    rows: Sequence[Sequence[Any]]
    met: int


class Connection(Protocol):
    """A connection that never retries a statement.

    Opening one raises ``Definite("no-login")`` if the server refuses the login, and
    ``Definite("no-connection")`` if it does not answer.
    """

    @property
    def closed(self) -> bool:
        """It can no longer be used."""

    async def ask(self, statement: str, *values: object) -> Answer:
        """Execute one statement, which is committed at once unless a transaction was begun.

        Raises:
            Definite: it was not done.
            Undetermined: the outcome is unknown; the connection can no longer be used.
        """

    async def commit(self) -> None:
        """End a transaction; raises the same."""

    async def confirm(self) -> None:
        """Confirm that the server that answered the reads so far was still the primary.

        Call it also after a statement that changed nothing, such as the deletion of an absent key.

        Raises:
            Undetermined: another server may have taken over.
        """

    async def close(self) -> None:
        """Close it; a transaction that was not committed is rolled back."""
