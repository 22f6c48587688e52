"""diskcache: a kill in ``Deque.rotate`` loses an element of the persistent deque.

Cause: ``rotate`` pops the element in one transaction, and appends it in another.
Fix: call it inside ``transact()``.
"""

from contextlib import nullcontext
from pathlib import Path

from case import IS_FIXED, run_step
from diskcache import Deque

HOSTS = ["a", "b", "c"]


def prepare(data: Path) -> None:
    Deque(HOSTS, directory=data)


def act(data: Path) -> None:
    hosts = Deque(directory=data)
    with hosts.transact() if IS_FIXED else nullcontext():
        hosts.rotate()


def check(data: Path) -> None:
    hosts = sorted(Deque(directory=data))
    assert hosts == HOSTS, f"an element is lost: {hosts}"


if __name__ == "__main__":
    run_step(prepare, act, check)
