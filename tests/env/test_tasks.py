"""Background tasks are stopped even if they swallow a cancellation."""

import asyncio

from splitbrain.env import tasks


def test_a_task_that_swallows_cancellations_is_stopped(monkeypatch):
    monkeypatch.setattr(tasks, "_RETRY_S", 0.001)
    lost_cancellations = []

    async def poll():
        while True:
            try:
                await asyncio.sleep(3600)
            except asyncio.CancelledError:
                lost_cancellations.append(True)
                if len(lost_cancellations) == 3:
                    raise

    async def fail():
        raise OSError

    async def main():
        tasks_to_end = [asyncio.create_task(poll()), asyncio.create_task(fail())]
        await asyncio.sleep(0)
        await tasks.end_tasks(tasks_to_end)
        assert all(task.done() for task in tasks_to_end)

    asyncio.run(main())
    assert len(lost_cancellations) == 3
