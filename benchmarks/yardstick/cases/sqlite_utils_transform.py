"""sqlite-utils: ``transform`` copies a table, drops it and renames the copy in one transaction."""

from pathlib import Path

from case import is_acknowledged, run_step
from sqlite_utils import Database


def prepare(data: Path) -> None:
    Database(data / "shop.db")["prices"].insert({"id": 1, "cents": "500"}, pk="id")


def act(data: Path) -> None:
    Database(data / "shop.db")["prices"].transform(types={"cents": int})


def check(data: Path) -> None:
    database = Database(data / "shop.db")
    assert database.table_names() == ["prices"]
    cents = [row["cents"] for row in database["prices"].rows]
    assert cents == [500] or (cents == ["500"] and not is_acknowledged())


if __name__ == "__main__":
    run_step(prepare, act, check)
