"""pickleDB 0.9.2: a kill while the database is saved empties it.

Cause: ``PickleDB.dump`` opens the only copy with the mode "wt", which truncates it.
Fix: the release in requirements.txt, which renames a temporary file and has another API.
"""

import json
from pathlib import Path

import pickledb
from case import IS_FIXED, is_acknowledged, run_step


def store(data: Path, key: str, value: str) -> None:
    path = str(data / "users.json")
    if IS_FIXED:
        with pickledb.PickleDB(path) as users:
            users.set(key, value)
    else:
        pickledb.load(path, auto_dump=True).set(key, value)


def prepare(data: Path) -> None:
    store(data, "ada", "admin")


def act(data: Path) -> None:
    store(data, "bob", "guest")


def check(data: Path) -> None:
    text = (data / "users.json").read_text()
    assert text, "the database is empty"
    users = json.loads(text)
    assert users["ada"] == "admin"
    assert "bob" in users or not is_acknowledged()


if __name__ == "__main__":
    run_step(prepare, act, check)
