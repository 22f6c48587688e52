"""Makes a MySQL statement fail as it does in a deadlock, or on a server with ``read_only``.

The server gets a SIGNAL instead of the statement, so SHOW ERRORS also reports the error. A deadlock
and a rejected commit roll back the whole transaction, so they are preceded by a ROLLBACK, whose reply
is removed. After a rejected write, the transaction continues.
"""

from __future__ import annotations

from collections.abc import Sequence

from splitbrain.substrates.proxy.protocols.base import DEADLOCK, READ_ONLY, ParsedCall
from splitbrain.substrates.proxy.protocols.sql import SqlStatement
from splitbrain.substrates.proxy.protocols.stream import ByteStream, Reading
from splitbrain.substrates.proxy.protocols.transactions import Execution

_ERRORS = {
    DEADLOCK: (
        1213,
        "40001",
        "Deadlock found when trying to get lock; try restarting transaction",
    ),
    READ_ONLY: (
        1290,
        "HY000",
        "The {} server is running with the --read-only option so it cannot execute this statement",
    ),
}


def packet(payload: bytes, sequence_number: int = 0) -> bytes:
    return len(payload).to_bytes(3, "little") + bytes([sequence_number]) + payload


class MySQLErrors:
    """The injected errors of one connection.

    Attributes:
        product: the server's name in its messages.
        query_head: what precedes the text in a COM_QUERY.
    """

    def __init__(self) -> None:
        self.product = "MySQL"
        self.query_head = b"\x03"
        self._is_exempt = False
        self._replies: dict[ParsedCall, list[bytes]] = {}

    def possible(
        self, statements: Sequence[SqlStatement], execution: Execution
    ) -> tuple[str, ...]:
        """Return the errors that the first statement of a request can get.

        ROLLBACK cannot end an XA transaction, and locked tables prevent both errors.
        """
        for statement in statements:
            if statement.creates_temporary_table or statement.signature.startswith(
                ("XA ", "LOCK ")
            ):
                self._is_exempt = True
        if self._is_exempt:
            return ()
        first = statements[0]
        if first.row_locks:
            return (DEADLOCK, READ_ONLY) if first.row_locks.may_wait else (READ_ONLY,)
        return (READ_ONLY,) if first.kind == "commit" and execution.transaction.changed else ()

    def requests(self, call: ParsedCall, error: str, statement: SqlStatement) -> bytes:
        """Return the packets that replace a request."""
        number, state, text = _ERRORS[error]
        text = text.format(self.product)
        queries = [
            f"SIGNAL SQLSTATE '{state}' SET MYSQL_ERRNO = {number}, MESSAGE_TEXT = '{text}'"
        ]
        # The reply is also replaced, because some compatible servers do not have SIGNAL.
        replies = [
            packet(b"\xff" + number.to_bytes(2, "little") + f"#{state}{text}".encode(), 1)
        ]
        if error == DEADLOCK or statement.kind == "commit":
            queries.insert(0, "ROLLBACK AND NO CHAIN NO RELEASE")
            replies.insert(0, b"")
        self._replies[call] = replies
        return b"".join(packet(self.query_head + query.encode()) for query in queries)

    def edit_reply(self, server: ByteStream, call: ParsedCall) -> Reading[None]:
        """Edit the server's next packets if ``call``, which they answer, has been replaced."""
        for reply in self._replies.pop(call, ()):
            size = 4 + int.from_bytes((yield from server.peek_withheld(3)), "little")
            yield from server.peek_withheld(size)
            server.replace(size, reply)
