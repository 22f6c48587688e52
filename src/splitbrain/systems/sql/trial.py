"""Tries the statements of a variant on the server before the run.

A dialect may not match the server's version, and some statements are derived from a plugin's text.
Without this trial, a rejected statement would fail every operation, and a wrong one would look like
an anomaly.
"""

from __future__ import annotations

import copy
from collections.abc import Awaitable, Callable
from typing import Any, Final

from msgspec.structs import replace

from splitbrain.checkers.transactions.evidence import Footprint
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.workload import TxnOptions
from splitbrain.errors import Definite, HostError, Undetermined
from splitbrain.systems.common.sessions import closing
from splitbrain.systems.common.sql_connection import Connection
from splitbrain.systems.common.sql_guarantees import isolation_of
from splitbrain.systems.sql.layout import Layout
from splitbrain.systems.sql.options import MIXED, SqlOptions
from splitbrain.systems.sql.session import KvSession, TxnSession
from splitbrain.systems.sql.table import SECONDARY_INDEX
from splitbrain.systems.sql.variants import Variant

Connect = Callable[[], Awaitable[Connection]]

_KEY: Final = "trial"
_UNRELATED_ERRORS: Final = ("no-connection", "no-login", "timeout", "connection-lost")
"""The errors that do not show whether the server supports a statement."""


async def try_variant(
    layout: Layout, options: SqlOptions, spec: TestSpec, connect: Connect
) -> Variant:
    """Add the secondary indexes, and return the variant without the ``mixed`` values that fail.

    Raises:
        HostError: a value that was named in an option does not work.
    """
    variant = layout.variant
    plain = Variant(tables=variant.tables, key_type=variant.key_type)

    async def works(candidate: Variant, label: str, *, required: bool) -> bool:
        trial = copy.copy(layout)
        trial.variant = candidate
        try:
            await _try(trial, spec, connect)
        except (Definite, Undetermined) as error:
            if error.code in _UNRELATED_ERRORS:
                raise HostError(f"cannot try {label} on the server: {error}") from error
            if required:
                raise HostError(
                    f"{label} does not work on this {layout.first.dialect.system} server: "
                    f"{error.detail}. Choose another value; see docs/reference/workload-details.md"
                ) from error
            return False
        return True

    if replace(variant, pause_ms=0.0) == Variant():
        return variant
    label = f"sql-tables={variant.tables} with sql-key-type={variant.key_type}"
    await works(plain, label, required=True)
    accesses = [
        access
        for access in variant.accesses
        if await works(
            replace(plain, accesses=(access,)),
            f"option sql-access={access}",
            required=MIXED not in options.sql_access,
        )
    ]
    upserts = [
        form
        for form in variant.upserts
        if await works(
            replace(plain, upserts=(form,)),
            f"option sql-upsert={form}",
            required=MIXED not in options.sql_upsert,
        )
    ]
    return replace(variant, accesses=tuple(accesses), upserts=tuple(upserts))


async def _try(layout: Layout, spec: TestSpec, connect: Connect) -> None:
    """Insert, overwrite and delete one row, and check what is read back."""
    if SECONDARY_INDEX in layout.variant.accesses:
        async with closing(await connect()) as connection:
            for statement in layout.index:
                await connection.ask(statement)

    async def write_twice(session: Any) -> None:
        await session.delete(_KEY)  # an earlier trial may have failed halfway
        for value in (1, 2):
            await session.put(_KEY, value)
            _expect(await session.get(_KEY), value)
        await session.delete(_KEY)

    async def body(txn: Any) -> None:
        await write_twice(txn)
        if layout.first.append:
            for element in (1, 2):
                await txn.append(_KEY, element)
            _expect([value for _, value in await txn.scan(_KEY, f"{_KEY}\0")], [[1, 2]])
            await txn.delete(_KEY)

    if spec.vocabulary == "txn":
        async with closing(TxnSession(connect, layout, isolation_of(spec))) as transactions:
            await transactions.transact(body, TxnOptions(), Footprint())
    else:
        async with closing(KvSession(await connect(), layout)) as kv:
            await write_twice(kv)


def _expect(found: object, expected: object) -> None:
    if found != expected:
        raise Definite("wrong-result", f"a single client wrote {expected}, but read {found}")
