"""Lets a server find what has changed in a table, so that the other rows are not transferred again.

The server divides the rows into buckets by their hashes, and returns a digest of each bucket. Only the
buckets that no earlier read has seen are fetched. Nothing is written to the server.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import chain
from typing import Final

from splitbrain.sweeps.states.tables import (
    BYTES_MAX,
    ROWS_MAX,
    BucketDigest,
    Record,
    TableRows,
)

HASH: Final = "splitbrain_hash"
"""The column with a row's hash, which must not have the name of another."""
BUCKETS: Final = 64
BUCKET: Final = f"{HASH} & {BUCKETS - 1}"
"""The number of a row's bucket, in the SQL of PostgreSQL and MySQL."""


def digests_query(hashed_rows: str) -> str:
    """Return the query for a table's digests, given one for ``HASH`` and ``row_bytes``."""
    digest = f"{BUCKET}, count(*), sum(row_bytes), sum({HASH})"
    return f"SELECT {digest} FROM ({hashed_rows}) hashed GROUP BY 1"  # noqa: S608


def read_buckets(
    table: TableRows,
    earlier: Sequence[TableRows],
    digest_rows: Iterable[Sequence[int]],
    fetch: Callable[[str], Mapping[int, Sequence[Record]]],
) -> None:
    """Fill a table, and share what it has in common with its ``earlier`` reads.

    Args:
        digest_rows: the result of ``digests_query``.
        fetch: returns the records of each bucket that meets a condition on ``HASH``.
    """
    digests = {BucketDigest(*map(int, row)) for row in digest_rows}
    count = sum(digest.rows for digest in digests)
    if count > ROWS_MAX or sum(digest.size for digest in digests) > BYTES_MAX:
        table.keep_only_count(count, fingerprint=frozenset(digests))
        return
    for other in earlier:
        if other.buckets.keys() == digests and not other.is_counted:
            table.buckets, table.rows = other.buckets, other.rows
            return
    for other in earlier:
        table.buckets |= {key: other.buckets[key] for key in digests & other.buckets.keys()}
    if missing := digests - table.buckets.keys():
        fetched = fetch(f"{BUCKET} IN ({', '.join(str(each.number) for each in missing)})")
        for digest in missing:
            records = fetched.get(digest.number, ())
            # Without transactions, the bucket may have changed since. Its key must then be another.
            table.buckets[digest._replace(rows=len(records))] = records
    table.rows = Counter(chain.from_iterable(table.buckets.values()))
