"""persist-queue: ``Queue.put`` appends to a file, and then renames a file with the new length.

Opening the queue removes anything beyond that length.
"""

from pathlib import Path

from case import is_acknowledged, run_step
from persistqueue import Queue


def open_queue(data: Path) -> Queue:
    return Queue(str(data), tempdir=str(data))


def prepare(data: Path) -> None:
    open_queue(data).put("first")


def act(data: Path) -> None:
    open_queue(data).put("second")


def check(data: Path) -> None:
    queue = open_queue(data)
    first, *others = (queue.get_nowait() for _ in range(queue.qsize()))
    assert first == "first"
    # The sweep runs a killed action again, so the item can be there twice.
    assert others in (["second"], ["second"] * 2) or (not others and not is_acknowledged())


if __name__ == "__main__":
    run_step(prepare, act, check)
