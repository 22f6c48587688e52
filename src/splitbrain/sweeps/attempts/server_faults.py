"""Restarts the application's servers, and holds their replicas back."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Mapping
from typing import Final

from splitbrain.results.text import and_list
from splitbrain.substrates.proxy import LinkState
from splitbrain.sweeps.applications.application import SweptApplication
from splitbrain.sweeps.attempts.disk_faults import Prove
from splitbrain.sweeps.attempts.programs import POLL_S, Programs
from splitbrain.sweeps.attempts.waiting import AttemptWaits
from splitbrain.sweeps.calls import CLIENT
from splitbrain.sweeps.observing.traffic import AttemptTraffic
from splitbrain.sweeps.settings import PATIENCE, SweepSettings

_LAST_WORDS_S: Final = 0.05
"""How long the proxy gets to forward a server's notice of its shutdown."""


class ServerFaults:
    """The servers during one attempt.

    Args:
        is_repetition: whether the attempt has failed before, so that it waits longer.

    Attributes:
        restarted: the service that a fault has restarted, or "".
        has_ended_own_connection: whether the test's process was connected to it then.
    """

    def __init__(
        self,
        application: SweptApplication,
        settings: SweepSettings,
        programs: Programs,
        traffic: AttemptTraffic,
        waits: AttemptWaits,
        *,
        is_repetition: bool,
    ) -> None:
        self._application = application
        self._settings = settings
        self._programs = programs
        self._traffic = traffic
        self._waits = waits
        self._is_repetition = is_repetition
        self.restarted = ""
        self.has_ended_own_connection = False
        self._restarted_s = 0.0
        self._listening: dict[str, int] = {}
        """How many connections each link had on which a program waited for messages."""

    async def restart(
        self,
        service: str,
        prove: Prove,
        *,
        loses_data: bool,
        then: Callable[[], None] = lambda: None,
    ) -> None:
        """Shut a server down, and start it again. ``then`` ends the hold on a call in between."""
        application, proxies = self._application, self._application.proxies
        (node,) = application.services[service]
        links = {
            link: self._traffic.service_of[caller]
            for link, (caller, callee) in application.links.items()
            if callee == node
        }
        await self._note_connections(service, links)
        self.restarted = service
        try:
            with self._programs.unsupervised():
                await application.servers[service].shut_down()
                state = (await application.node(node).observe()).process
                await asyncio.sleep(_LAST_WORDS_S)
                then()
                await proxies.set(dict.fromkeys(links, LinkState(reset=True)))
                await application.servers[service].start(loses_data=loses_data)
        finally:
            await proxies.set(dict.fromkeys(links, LinkState()))
        self._restarted_s = time.monotonic()
        data = "without the application's data" if loses_data else "with its data"
        prove(state == "absent", f"{service} was shut down, and started again {data}")

    async def _note_connections(self, service: str, callers: Mapping[str, str]) -> None:
        counts = await self._application.proxies.counts()
        for link, caller in callers.items():
            if not counts[link].open:
                continue
            if caller == CLIENT:
                self.has_ended_own_connection = True
            elif (caller, service) in self._traffic.habits.listeners:
                self._listening[link] = counts[link].open

    async def await_listeners(self) -> None:
        """Let the programs reconnect and subscribe again, before an action sends them a message.

        A pool may reopen its connections only on demand, so after one period a single one suffices.
        """
        listening, self._listening = self._listening, {}
        if not listening:
            return
        settings, waits = self._settings, self._waits
        period_s = settings.period_s
        limit_s = max(PATIENCE * period_s, self._traffic.habits.timing.horizon_s(settings))
        while (waited_s := time.monotonic() - self._restarted_s) < limit_s:
            counts = await self._application.proxies.counts()
            is_overdue = waited_s > PATIENCE * period_s
            accepts_one = is_overdue or (waited_s > period_s and not self._is_repetition)
            is_listening = all(
                counts[link].open >= (1 if accepts_one else usual)
                for link, usual in listening.items()
            )
            if is_listening or (is_overdue and not waits.can_skip):
                break
            await waits.wait(max(POLL_S, waited_s / 10))
        await waits.sleep(period_s if self._is_repetition else settings.quiet_s)

    async def lag(self, service: str, prove: Prove, *, then: Callable[[], None]) -> None:
        """Hold all replicas for ``stall_s`` and until the action ends, unless it waits for them."""
        replicas, settings = self._application.replicas[service], self._settings
        async with replicas.held():
            positions = await replicas.positions()
            then()
            began_s = time.monotonic()
            await asyncio.sleep(settings.short_stall_s / 2)
            written = await replicas.primary_position()
            await asyncio.sleep(settings.short_stall_s / 2)
            latest_s = began_s + PATIENCE * settings.period_s
            while self._traffic.actions and time.monotonic() < latest_s:  # noqa: ASYNC110
                await asyncio.sleep(POLL_S)
            seconds = time.monotonic() - began_s
            later = await replicas.positions()
            is_held = later == positions or max(later) < written  # Redis still applies a ping
            result = f"stayed behind for {seconds:.1f} s" if is_held else "did not stay behind"
            prove(is_held, f"{and_list(replicas.nodes)} {result}")
        await replicas.catch_up()
