"""A run on real nodes ends even if a client library's task or thread does not."""

import asyncio
import contextlib
import threading

from splitbrain.env import tasks


def test_stubborn_tasks_and_blocked_threads_are_abandoned(monkeypatch):
    monkeypatch.setattr(tasks, "_SHUTDOWN_S", 0.1)
    release = threading.Event()

    async def stubborn():
        while True:
            with contextlib.suppress(asyncio.CancelledError):
                await asyncio.to_thread(release.wait)

    async def main():
        task = asyncio.create_task(stubborn())
        await asyncio.sleep(0)
        return task

    try:
        assert not tasks.run_loop(main()).done()
    finally:
        release.set()
