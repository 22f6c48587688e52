"""diskcache: outside ``transact()``, ``set`` removes the file of a large value after the commit."""

from pathlib import Path

from case import is_acknowledged, run_step
from diskcache import Cache

OLD = b"o" * 40_000
NEW = b"n" * 40_000


def prepare(data: Path) -> None:
    with Cache(data) as cache:
        cache["page"] = OLD


def act(data: Path) -> None:
    with Cache(data) as cache:
        assert cache.get("page")  # the run after a kill must not hide a loss
        cache["page"] = NEW


def check(data: Path) -> None:
    with Cache(data) as cache:
        page = cache.get("page")
    assert page == NEW or (page == OLD and not is_acknowledged())


if __name__ == "__main__":
    run_step(prepare, act, check)
