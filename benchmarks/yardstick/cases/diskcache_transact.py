"""diskcache: a kill inside ``transact()`` loses a large value that was committed earlier.

Cause: a large value has its own file. ``Cache._transact`` removes the file of a replaced value at the
end of the inner ``set``, although the outer transaction has not committed.
Fix: postpone the removals until after the commit.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from case import IS_FIXED, is_acknowledged, run_step
from diskcache import Cache

PAGE = b"x" * 40_000  # values of 32 KB or more are stored in files


@contextmanager
def transact_then_remove(cache: Cache) -> Iterator[None]:
    replaced: list[str] = []
    cache.disk.remove = replaced.append
    try:
        with cache.transact():
            yield
    finally:
        del cache.disk.remove
    for name in replaced:
        cache.disk.remove(name)


def prepare(data: Path) -> None:
    with Cache(data) as cache:
        cache["page"] = PAGE


def act(data: Path) -> None:
    transact = transact_then_remove if IS_FIXED else Cache.transact
    with Cache(data) as cache, transact(cache):
        cache["page"] = cache["page"].upper()


def check(data: Path) -> None:
    with Cache(data) as cache:
        page = cache.get("page")
    assert page is not None, "the page is lost"
    assert page == PAGE.upper() or (page == PAGE and not is_acknowledged())


if __name__ == "__main__":
    run_step(prepare, act, check)
