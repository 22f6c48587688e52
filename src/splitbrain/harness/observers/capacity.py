"""Aborts a test before its data fills an existing server."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine, Iterable
from typing import Any, Final

from splitbrain.errors import HostError
from splitbrain.harness.observers.base import RunObserver

_INTERVAL_S: Final = 0.5


class Capacity(RunObserver):
    _problem = ""

    def during_main(self) -> Iterable[Coroutine[Any, Any, None]]:
        return (self._watch(),)

    async def _watch(self) -> None:
        while not self._problem:
            await asyncio.sleep(_INTERVAL_S)
            self._problem = await self._run.setup.running.capacity_problem()

    def poll(self) -> None:
        if self._problem:
            raise HostError(self._problem)
