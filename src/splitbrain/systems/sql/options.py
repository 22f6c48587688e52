"""The options that select a variant of the SQL."""

from __future__ import annotations

from typing import Final, Literal

from splitbrain.contracts.option import Options, option
from splitbrain.systems.sql.table import PRIMARY_KEY, SCAN, SECONDARY_INDEX

MIXED: Final = "mixed"
ON_CONFLICT: Final = "on-conflict"
UPDATE_INSERT: Final = "update-insert"
MERGE: Final = "merge"
SELECT_FOR_UPDATE: Final = "select-for-update"
DELETE_INSERT: Final = "delete-insert"
ACCESSES: Final = (PRIMARY_KEY, SECONDARY_INDEX, SCAN)
UPSERTS: Final = (ON_CONFLICT, UPDATE_INSERT, MERGE, SELECT_FOR_UPDATE, DELETE_INSERT)


class SqlOptions(Options, owner="sql"):
    sql_tables: int = option(
        1, "Number of SQL tables across which the keys are spread.", between=(1, 32)
    )
    sql_key_type: Literal["text", "integer"] = option(
        "text", "The type of the primary key of the SQL tables."
    )
    sql_access: tuple[str, ...] = option(
        (PRIMARY_KEY,),
        "How SQL statements find the row of a key. Each read or write uses one of the listed "
        "values at random. 'mixed' stands for all values that the server supports.",
        some_of=(*ACCESSES, MIXED),
        alone=MIXED,
    )
    sql_upsert: tuple[str, ...] = option(
        (ON_CONFLICT,),
        "The SQL statements that insert or overwrite a row. Each write uses one of the listed "
        "values at random. 'mixed' stands for all values that the server and the test support.",
        some_of=(*UPSERTS, MIXED),
        alone=MIXED,
    )
    sql_pause_ms: float = option(
        0.0,
        "Clients pause between SQL statements for a random time of up to this many milliseconds.",
        between=(0, 100),
    )
