"""TinyDB: a kill while a document is removed leaves a file that cannot be parsed.

Cause: ``JSONStorage.write`` overwrites the file from its start, and truncates it only afterward.
Fix: a storage that writes another file, and renames it.
"""

import json
from pathlib import Path

from case import IS_FIXED, is_acknowledged, run_step
from tinydb import JSONStorage, TinyDB, where


class RenamingStorage(JSONStorage):
    def __init__(self, path: Path) -> None:
        self.path = path

    def read(self) -> dict | None:
        return json.loads(self.path.read_text()) if self.path.exists() else None

    def write(self, data: dict) -> None:
        temporary = self.path.with_suffix(".tmp")
        temporary.write_text(json.dumps(data))
        temporary.replace(self.path)

    def close(self) -> None:
        pass


def open_database(data: Path) -> TinyDB:
    return TinyDB(data / "users.json", storage=RenamingStorage if IS_FIXED else JSONStorage)


def prepare(data: Path) -> None:
    with open_database(data) as users:
        users.insert_multiple([{"name": "ada"}, {"name": "bob"}])


def act(data: Path) -> None:
    with open_database(data) as users:
        users.remove(where("name") == "bob")


def check(data: Path) -> None:
    with open_database(data) as users:
        names = [user["name"] for user in users]
    assert names == ["ada"] or (names == ["ada", "bob"] and not is_acknowledged()), names


if __name__ == "__main__":
    run_step(prepare, act, check)
