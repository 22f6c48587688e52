"""python-dotenv: ``set_key`` writes a temporary file beside the original, and renames it."""

from pathlib import Path

from case import is_acknowledged, run_step
from dotenv import dotenv_values, set_key


def prepare(data: Path) -> None:
    (data / ".env").write_text("HOST=db\nPORT=1\n")


def act(data: Path) -> None:
    set_key(data / ".env", "PORT", "2")


def check(data: Path) -> None:
    values = dotenv_values(data / ".env")
    assert values["HOST"] == "db"
    assert values["PORT"] == "2" or (values["PORT"] == "1" and not is_acknowledged())


if __name__ == "__main__":
    run_step(prepare, act, check)
