"""Rows on the stores of their region.

If the primary key of a table begins with a column ``region``, the rows of each region are one range of
keys.  The placement driver gets the rule that this range belongs on stores with that label.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Collection, Iterable
from typing import Final, TypeAlias

from splitbrain.cluster import Client
from splitbrain.cluster.frontends.tables import Span, Table, Tables, Transactions
from splitbrain.cluster.mvcc.codec import encode_key
from splitbrain.errors import Definite, Undetermined

Labels: TypeAlias = Collection[tuple[str, str]]
"""Names and values of labels."""
Rules: TypeAlias = list[tuple[str, str, str, str]]
"""For each range its start and end in hexadecimal, and the name and value of the label."""

_COLUMN: Final = "region"
_POLL_S: Final = 2.0
"""A new leader of the placement driver has the rules after this time at most."""


def rules_of(tables: Iterable[Table], labels: Labels) -> Rules:
    """Where the rows of these tables belong."""
    return [
        (encode_key(span.start).hex(), encode_key(span.end).hex(), label, value)
        for table in tables
        if table.key[0].lower() == _COLUMN and table.columns
        for label, value in sorted(labels)
        for span in (Span.below(table.start([value])),)
    ]


async def keep_placed(
    client: Client, labels: Labels, tell: Callable[[Rules], Awaitable[None]]
) -> None:
    """Send the rules to the placement driver periodically, until cancelled."""

    async def read(tables: Tables) -> Rules:
        return rules_of(await tables.all(), labels)

    last_rules: Rules = []
    while True:
        with contextlib.suppress(Definite, Undetermined):
            rules = await Transactions(client).run(read)
            if rules or last_rules:
                await tell(rules)
                last_rules = rules
        await asyncio.sleep(_POLL_S)
