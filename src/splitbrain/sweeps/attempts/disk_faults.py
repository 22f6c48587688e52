"""Injects power losses and failures of the programs' disks."""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Callable, Collection
from typing import Final

from splitbrain.results.text import and_list
from splitbrain.substrates.proxy import HeldCall
from splitbrain.substrates.real.testbed import gather_all
from splitbrain.sweeps.applications.application import SweptApplication
from splitbrain.sweeps.applications.disks import ProgramDisks
from splitbrain.sweeps.attempts.programs import POLL_S, Programs
from splitbrain.sweeps.calls import Observed
from splitbrain.sweeps.observing.traffic import AttemptTraffic
from splitbrain.sweeps.planning.storing import storing_programs
from splitbrain.sweeps.settings import SweepSettings

_ERRORS: Final = {"disk-full": "ENOSPC", "disk-error": "EIO"}
_DISK_CALLS: Final = {
    "mkdir": ("create",),
    "link": ("create",),
    "allocate": ("write",),
    "delete": ("unlink",),
    "sync": ("fsync",),
    "commit": ("write", "truncate", "unlink"),
}
"""What the lossy disk receives for a change, if that has another name."""
_FILES_MAX: Final = 3
_RESULT_S: Final = 10.0

Prove = Callable[[bool, str], None]
"""Records whether a fault has taken effect, and the observation that shows it."""


class DiskFaults:
    """The disks during one attempt."""

    def __init__(
        self,
        disks: ProgramDisks,
        application: SweptApplication,
        settings: SweepSettings,
        programs: Programs,
        traffic: AttemptTraffic,
    ) -> None:
        self._disks = disks
        self._application = application
        self._settings = settings
        self._programs = programs
        self._traffic = traffic

    async def fail(self, held: HeldCall, call: Observed, prove: Prove) -> None:
        """Fail a change and its repetitions, for ``stall_s`` or until its program exits."""
        error = _ERRORS[call.fault]
        node = self._application.node(call.node)
        try:
            with self._programs.unsupervised():
                await self._disks.fail(error, _DISK_CALLS.get(call.change, [call.change]))
                self._application.proxies.release(held)
                ends_s = time.monotonic() + self._settings.short_stall_s
                while node.state().status != "exited":
                    if time.monotonic() > ends_s + (0 if call.outcome else _RESULT_S):
                        break
                    await asyncio.sleep(POLL_S)
        finally:
            await self._disks.fail(None)
        await self._application.proxies.catch_up()
        has_failed = call.status == error
        result = f"the system call returned {call.status or 'no error'}"
        if has_failed and call.change == "sync" and "power" in self._settings.faults:
            # The data stays readable, so only a power loss shows that it is lost.
            ends_s = time.monotonic() + _RESULT_S
            while self._traffic.actions and time.monotonic() < ends_s:  # noqa: ASYNC110
                await asyncio.sleep(POLL_S)
            await self.lose_power(
                lambda is_lost, loss: prove(is_lost, f"{result}; then {loss}")
            )
        else:
            prove(has_failed, result)

    async def lose_power(
        self, prove: Prove, *, then: Callable[[], None] = lambda: None
    ) -> None:
        """Kill the programs that use the disks, discard what is unsynced, and restart them.

        The other programs are paused, because the directories are briefly unmounted. ``then``
        ends the hold on a call before the restart.
        """
        programs, application = self._programs, self._application
        victims = self._storing_nodes()
        with programs.unsupervised():
            await gather_all(map(programs.kill, victims))
            async with contextlib.AsyncExitStack() as paused:
                for name in set(programs.launched).difference(victims):
                    node = application.node(name)
                    paused.push_async_callback(node.resume)
                    await node.pause()
                    if self._disks.are_open_in(name):
                        victims.append(name)
                        await programs.kill(name)
                states = await gather_all(application.node(name).observe() for name in victims)
                lost = await self._disks.lose_power()
            if lost is None or any(state.process != "absent" for state in states):
                prove(False, "a process or an unsynced file has survived")
            else:
                prove(True, _describe_loss(victims, lost))
            then()
        await gather_all(map(programs.restart, victims))

    def _storing_nodes(self) -> list[str]:
        traffic = self._traffic
        services = storing_programs(traffic.all_calls, frozenset()) | traffic.habits.storing
        services |= {
            call.name.caller for call in traffic.all_calls if call.is_file and call.fault
        }
        return [
            node for node in self._programs.launched if traffic.service_of[node] in services
        ]


def _describe_loss(victims: Collection[str], files: list[str]) -> str:
    if len(files) > _FILES_MAX:
        files = [*files[:_FILES_MAX], f"{len(files) - _FILES_MAX} more"]
    lost = f"the unsynced changes to {and_list(files)}" if files else "no changes to files"
    return f"a power loss killed {and_list(sorted(victims))}, and discarded {lost}"
