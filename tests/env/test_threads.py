"""``CallThread``."""

from __future__ import annotations

import asyncio
import threading

import pytest

from splitbrain.env.threads import CallThread


def test_cancellation_skips_a_queued_call_but_not_one_that_has_started() -> None:
    has_started, may_finish = threading.Event(), threading.Event()
    finished: list[str] = []

    def slow() -> None:
        has_started.set()
        may_finish.wait()
        finished.append("started")

    async def main() -> None:
        thread = CallThread()
        calls = [
            asyncio.create_task(thread.call(function))
            for function in (slow, lambda: finished.append("queued"))
        ]
        await asyncio.to_thread(has_started.wait)
        for call in calls:
            call.cancel()
        may_finish.set()
        assert await thread.call(finished.copy) == ["started"]
        with pytest.raises(ZeroDivisionError):
            await thread.call(lambda: 1 / 0)
        thread.end()

    asyncio.run(main())
