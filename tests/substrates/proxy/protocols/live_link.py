"""A real link of the proxy in a thread, for tests with blocking clients."""

from __future__ import annotations

import asyncio
import contextlib
import threading
from collections.abc import Iterator

from splitbrain.substrates.proxy import Action, HeldCall, LinkSpec, LinkState, Trigger
from splitbrain.substrates.proxy.relay import Link
from splitbrain.substrates.proxy.watch import CallWatch

_NAME = "a->b"


class LiveLink:
    """Attributes:
    reports: all that the proxy has reported.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, target: int) -> None:
        self.reports: list[HeldCall] = []
        self._loop = loop
        self._watch = CallWatch(self.reports.append, lambda *_: None)
        self._watch.links = frozenset({_NAME})
        self._link = Link(LinkSpec(name=_NAME, port=target, parses=True), 1, self._watch)
        self.port = self._run(self._link.listen())

    def _run(self, coroutine):
        return asyncio.run_coroutine_threadsafe(coroutine, self._loop).result()

    def strike(
        self,
        side: str,
        signature: str,
        ending: str = "error",
        hold_s: float = 0,
        error: str = "503",
        is_lasting: bool = False,
    ) -> None:
        """Act on the next call of a signature."""

        async def set_trigger() -> None:
            action = Action(ending=ending, hold_s=hold_s, error=error, is_lasting=is_lasting)
            links = self._watch.links
            self._watch.set_triggers([])
            self._watch.set_triggers(
                [Trigger(id=1, links=links, side=side, signature=signature, action=action)]
            )

        self._run(set_trigger())

    def sides(self, signature: str) -> list[str]:
        self._run(asyncio.sleep(0))
        return [report.side for report in self.reports if report.signature == signature]

    def counts(self):
        async def count():
            return self._link.counts()

        return self._run(count())

    def close(self) -> None:
        async def close() -> None:
            self._link.set(LinkState(reset=True))
            self._link._server.close()
            await asyncio.sleep(0.01)

        self._run(close())


@contextlib.contextmanager
def live_link(target: int) -> Iterator[LiveLink]:
    loop, errors = asyncio.new_event_loop(), []
    loop.set_exception_handler(lambda _, context: errors.append(context))
    thread = threading.Thread(target=loop.run_forever)
    thread.start()
    try:
        with contextlib.closing(LiveLink(loop, target)) as link:
            yield link
    finally:
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        loop.close()
    assert not errors
