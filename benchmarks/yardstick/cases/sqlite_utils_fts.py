"""sqlite-utils: after a kill, ``enable_fts(replace=True)`` succeeds but leaves the index empty.

Cause: ``Table.enable_fts`` creates the index and fills it in separate transactions. The next call
finds an index with the right schema, and returns at once.
Fix: call it inside ``atomic()``.
"""

from contextlib import nullcontext
from pathlib import Path

from case import IS_FIXED, is_acknowledged, run_step
from sqlite_utils import Database


def prepare(data: Path) -> None:
    Database(data / "notes.db")["notes"].insert_all(
        [{"text": "buy milk"}, {"text": "call Ada"}]
    )


def act(data: Path) -> None:
    database = Database(data / "notes.db")
    with database.atomic() if IS_FIXED else nullcontext():
        database["notes"].enable_fts(["text"], replace=True)


def check(data: Path) -> None:
    if is_acknowledged():
        matches = list(Database(data / "notes.db")["notes"].search("milk"))
        assert len(matches) == 1, "the index is empty"


if __name__ == "__main__":
    run_step(prepare, act, check)
