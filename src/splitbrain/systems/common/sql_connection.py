"""The interface to a SQL driver."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple, Protocol


class Answer(NamedTuple):
    """The result of a statement.

    Attributes:
        rows: the selected rows. All stored values are text.
        met: the number of matched rows, including rows that already had the new value.
    """

    rows: Sequence[Sequence[Any]]
    met: int


class Connection(Protocol):
    """A connection that never retries a statement.

    Opening one raises ``Definite("no-login")`` if the server rejects the login, and
    ``Definite("no-connection")`` if the server does not respond.

    A connection may have the attribute ``is_idle``, which is true if it is usable and certainly has
    no open transaction. Without it, the connection is replaced after a conflict at commit.
    """

    @property
    def closed(self) -> bool:
        """Whether the connection is no longer usable."""

    async def ask(self, statement: str, *values: object) -> Answer:
        """Execute one statement. Outside a transaction, it is committed immediately.

        Raises:
            Definite: the statement had no effect.
            Undetermined: the outcome is unknown, and the connection is no longer usable.
        """

    async def commit(self) -> None:
        """Commit the transaction. Raises the same exceptions as ``ask``."""

    async def confirm(self) -> None:
        """Confirm that the server was still the primary when it served the preceding reads.

        Also call this after a statement that changed nothing, such as the deletion of an absent
        key.

        Raises:
            Undetermined: another server may have taken over.
        """

    async def close(self) -> None:
        """Close the connection, which rolls back any open transaction."""
