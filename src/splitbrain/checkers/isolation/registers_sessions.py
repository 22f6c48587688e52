"""The order of each client's transactions."""

from __future__ import annotations

from collections.abc import Collection

import msgspec
import numpy as np

from splitbrain.checkers.isolation.components import Ints
from splitbrain.checkers.isolation.graph import column
from splitbrain.checkers.isolation.registers import Mask, Registers


class Sessions(msgspec.Struct, frozen=True, eq=False):
    """Sequences of transactions.

    Attributes:
        number: the number of each transaction's session,
        place: and its position there, from 1.
    """

    number: Ints
    place: Ints


def clients(registers: Registers) -> tuple[Ints, Mask]:
    """The number of each transaction's client, from 0, and whether it was acknowledged."""
    names = column(registers.transactions, "process")
    return np.unique(names, return_inverse=True)[1], column(registers.transactions, "end") >= 0


def sessions_of(registers: Registers, starts: Collection[int] = ()) -> Sessions:
    """One session for each client, and one for each transaction that was observed but not acknowledged.

    Args:
        registers: the transactions.
        starts: transactions that begin a new session of their client.
    """
    client, is_acknowledged = clients(registers)
    is_separate = np.zeros(len(is_acknowledged), bool)
    is_separate[registers.write_by] = ~is_acknowledged[registers.write_by]
    order = np.lexsort((client, is_separate))
    client = client[order]
    is_start = np.diff(client, prepend=-1) != 0
    is_start |= is_separate[order] | np.isin(order, np.fromiter(starts, np.int64, len(starts)))
    session, position = np.empty((2, len(order)), np.int64)
    begins = np.flatnonzero(is_start)
    session[order] = np.cumsum(is_start) - 1
    position[order] = np.arange(len(order)) - begins[session[order]] + 1
    return Sessions(session, position)
