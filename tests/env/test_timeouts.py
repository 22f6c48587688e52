"""``ReusableTimeout``, in virtual time."""

from __future__ import annotations

import asyncio

import pytest

from splitbrain.substrates.sim.loop import SimLoop
from splitbrain.systems.common.timeouts import ReusableTimeout


def test_each_block_gets_the_whole_timeout() -> None:
    async def main() -> None:
        timeout, loop = ReusableTimeout(10), asyncio.get_running_loop()
        for idle_s in (0, 3, 25):
            for _ in range(3):
                with timeout:
                    await asyncio.sleep(9)
            await asyncio.sleep(idle_s)
            start_s = loop.time()
            with pytest.raises(TimeoutError), timeout:
                await asyncio.sleep(11)
            assert loop.time() - start_s == pytest.approx(10)

    SimLoop().run(main)


@pytest.mark.parametrize("cancel_at_s", [5, 10])
def test_cancellation_is_not_reported_as_a_timeout(cancel_at_s: int) -> None:
    async def wait() -> None:
        with ReusableTimeout(10):
            try:
                await asyncio.sleep(60)
            finally:
                await asyncio.sleep(1)

    async def main() -> None:
        task = asyncio.create_task(wait())
        await asyncio.sleep(cancel_at_s + 0.5)
        task.cancel()
        await asyncio.wait([task])
        assert task.cancelled()

    SimLoop().run(main)
