"""Waits for the application's programs to start, and restarts those that exit or are killed.

A worker has no port, and its startup can continue long after its first call. The first attempt
therefore waits until no new calls appear. Later ones wait for the calls that it saw.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import math
import time
from collections import defaultdict
from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from splitbrain.env.tasks import end_tasks
from splitbrain.errors import NodeFailed
from splitbrain.sweeps.applications.application import SweptApplication
from splitbrain.sweeps.observing.traffic import AttemptTraffic, UsualStart
from splitbrain.sweeps.settings import LONG_START, MORE_TIME
from splitbrain.systems.stack.running import Launch

POLL_S: Final = 0.05
GAP_S: Final = 1.5
"""A program has started when it has made no new kind of call for this long."""
_MIGRATING_S: Final = 30.0
"""A program counts as migrating for this long after a new kind of write to a database."""
_FIRST_CALL_S: Final = 10.0
"""How long to wait for the first call of a program without a port."""
_BUSY_S: Final = 5.0
"""How long to wait for a program that has made its usual calls, but is still computing."""
_FILE_GAP_S: Final = 0.15
"""A program that waits for its tracer seems idle, so it counts as busy this long after a change."""
_RESTART_DELAY_S: Final = 0.2
_WATCHED_DELAY_S: Final = 1.0
_BACKOFF: Final = 0.25
"""While idle time is skipped, a restart waits for this share of its crash loop so far."""
EXCUSED_EXITS: Final = 3
"""After this many exits, a restart no longer extends the deadline of a check."""
_LOG: Final = logging.getLogger(__name__)


@dataclass
class Starts:
    """The starts of one program. The times are monotonic.

    Attributes:
        launched_s: when its latest process was launched.
        ready_s: when it last became ready.
        is_hung: whether that process has not become ready in time, and is still alive.
        first_exit_s: when it first exited by itself.
        exits: how often it has done so. The remaining attributes describe the last exit.
        failed_launch_s: when that process was launched.
    """

    has_port: bool = False
    launched_s: float = 0.0
    ready_s: float = 0.0
    is_hung: bool = False
    first_exit_s: float = 0.0
    exits: int = 0
    failed_launch_s: float = 0.0
    exit_code: int = 0
    exit_log: Sequence[str] = ()


class Programs:
    """The programs during one attempt.

    Args:
        on_exit: called with a node that has exited by itself.
        patience: how many times its usual limit a program gets to become ready after a fault.

    Attributes:
        starting: the nodes that are down, or not ready yet.
        killed: the services that a fault has killed or stopped.
        recovered_s: the monotonic time at which a program last became ready.
        took_s: how long each node has worked before it was first ready.
        failure: describes the first program that exited or did not become ready.
    """

    def __init__(
        self,
        application: SweptApplication,
        usual: UsualStart,
        traffic: AttemptTraffic,
        on_exit: Callable[[str], None],
        *,
        patience: int,
    ) -> None:
        self._application = application
        self._usual = usual
        self._traffic = traffic
        self._on_exit = on_exit
        self._patience = patience
        self._is_watched = False
        self._tasks: dict[str, asyncio.Task[None]] = {}
        self._launches: dict[str, asyncio.Task[None]] = {}
        self._failed_s: dict[str, float] = {}
        self._slow: set[str] = set()
        self._is_supervising = True
        self._exits = 0
        self.failure: NodeFailed | None = None
        self.killed: set[str] = set()
        self.starts = defaultdict[str, Starts](Starts)
        self.recovered_s = 0.0
        self.took_s: dict[str, float] = {}

    @property
    def launched(self) -> list[str]:
        return list(self._tasks)

    @property
    def starting(self) -> list[str]:
        return [node for node, task in self._tasks.items() if not task.done()]

    @property
    def is_recovering(self) -> bool:
        """Whether a check must wait for a restart, as opposed to a crash loop."""
        return bool(self.starting) and self._exits <= EXCUSED_EXITS

    def launch(self, node: str, launch: Launch) -> None:
        """Start a program for the first time in this attempt."""
        self._tasks[node] = asyncio.create_task(self._keep_starting(node, launch))

    async def are_ready(self, nodes: Collection[str]) -> bool:
        """Wait briefly for these programs, and return whether all of them are ready."""
        await asyncio.wait([self._tasks[node] for node in nodes], timeout=2 * POLL_S)
        for task in self._tasks.values():
            if task.done() and not task.cancelled():
                task.result()
        self.supervise()
        return all(self._tasks[node].done() for node in nodes)

    def are_failing(self, nodes: Collection[str], *, since_s: float) -> bool:
        """Whether one of these programs is in a crash loop or hangs, even after a time."""
        return not self.is_recovering and any(
            self._failed_s.get(node, 0) > since_s for node in self.starting if node in nodes
        )

    def forget_exits(self) -> None:
        self._exits = 0

    async def _await_ready(self, node: str) -> bool:
        """Return False if the program exits first, or does not become ready in time.

        A program is ready when it listens at its port, if it has one, has made its usual calls or
        no new one for a while, and has stopped computing. A passive one only needs to listen. At
        the deadline, only a program whose port is still closed has failed.
        """
        application = self._application
        began_s = time.monotonic()
        is_passive = self._traffic.service_of[node] in application.passive
        expected = self._usual.startup.get(node)
        first_requests = self._traffic.first_requests[node]
        listens = await self._is_listening(node)
        silent_s = began_s
        while application.node(node).state().status != "exited":
            now_s = time.monotonic()
            if not listens:
                listens = await self._is_listening(node)
                if listens is not None:
                    silent_s = now_s  # a container may reveal its port only by listening
            self.starts[node].has_port |= listens is not None
            silent_s = max(silent_s, *first_requests.values(), 0)
            deadline_s = self._deadline_s(node, began_s, awaits_port=listens is False)
            has_signs = bool(listens or first_requests)
            if has_signs and expected is not None and expected <= first_requests.keys():
                wait_s = 0.0
                limit_s = silent_s + _BUSY_S
            else:
                may_be_silent = has_signs or (expected is not None and not expected)
                wait_s = GAP_S if may_be_silent else _FIRST_CALL_S
                limit_s = deadline_s
            is_due = listens is not False and now_s >= silent_s + wait_s
            if now_s < min(self._traffic.changed_s[node] + _FILE_GAP_S, silent_s + _BUSY_S):
                is_due = False
            if listens and is_passive:
                is_ready = True
            else:
                is_ready = is_due and (now_s > limit_s or not await application.is_busy([node]))
            if is_ready or now_s > deadline_s:
                self.took_s.setdefault(node, silent_s - began_s)
                return listens is not False
            await asyncio.sleep(POLL_S)
        return False

    async def _is_listening(self, node: str) -> bool | None:
        migrated_s = self._traffic.migrated_s[node]
        is_migrating = bool(migrated_s) and time.monotonic() < migrated_s + _MIGRATING_S
        return await self._application.is_listening(node, is_migrating=is_migrating)

    def _deadline_s(self, node: str, began_s: float, *, awaits_port: bool) -> float:
        """Return when a start ends at the latest. It may be long, as long as it makes progress.

        After a fault, calls do not show progress, because the program may wait for its own lock.
        """
        traffic = self._traffic
        ready_s = self._application.ready_s(node)
        if traffic.has_fault:
            return began_s + self._patience * ready_s + 2 * self._usual.took_s.get(node, 0)
        progress_s = traffic.migrated_s[node]
        if awaits_port:
            is_waiting = any(call.node == node for call in traffic.pending.values())
            progress_s = time.monotonic() if is_waiting else traffic.answered_s[node]
            if node not in self._slow and progress_s > began_s + ready_s:
                self._slow.add(node)
                _LOG.warning(
                    "note: %s does not listen at its port yet, but still makes calls. It gets %g s",
                    node,
                    LONG_START * ready_s,
                )
        return min(max(began_s, progress_s) + ready_s, began_s + LONG_START * ready_s)

    @contextlib.contextmanager
    def unsupervised(self) -> Iterator[None]:
        """Postpone the restart of programs that exit, while their disk is unusable."""
        self._is_supervising = False
        try:
            yield
        finally:
            self._is_supervising = True

    @contextlib.contextmanager
    def watched(self) -> Iterator[None]:
        """Restart programs less often, and omit their exits from the history, during a long wait."""
        self._is_watched = True
        try:
            yield
        finally:
            self._is_watched = False

    def supervise(self) -> None:
        """Restart the programs that have exited since the last call."""
        if not self._is_supervising:
            return
        for node, task in self._tasks.items():
            if task.done() and self._application.node(node).state().status == "exited":
                self._tasks[node] = asyncio.create_task(self._keep_starting(node))

    async def expect_exit(self, node: str) -> None:
        """Stop waiting for a program's start, because a fault is about to end the program."""
        await end_tasks([self._tasks[node]])
        await asyncio.shield(self._launches[node])

    async def kill(self, node: str) -> None:
        """Kill a program. It stays down until ``restart``."""
        await self.expect_exit(node)
        await self._application.node(node).kill()
        self.killed.add(self._traffic.service_of[node])

    async def restart(self, node: str) -> None:
        """Restart a killed program, and wait until it is ready or is in a crash loop."""
        if self._tasks[
            node
        ].done():  # ``supervise`` restarts one that had exited before the kill
            self._tasks[node] = asyncio.create_task(self._keep_starting(node))
        task = self._tasks[node]
        while not task.done() and self._exits <= EXCUSED_EXITS:
            await asyncio.wait([task], timeout=POLL_S)
        if task.done() and not task.cancelled():
            task.result()

    async def _keep_starting(self, name: str, first_launch: Launch | None = None) -> None:
        node, starts = self._application.node(name), self.starts[name]
        while True:
            if first_launch is None and node.state().status == "exited":
                await self._note_exit(name)
                await asyncio.sleep(self._restart_delay_s(starts))
            if node.state().status != "running":
                starts.launched_s = time.monotonic()
                starts.is_hung = False
            self._traffic.first_requests[name].clear()
            launch = first_launch or node.restart
            first_launch = None
            self._launches[name] = asyncio.create_task(self._launch(launch))
            await asyncio.shield(self._launches[name])
            launched_s = time.monotonic()
            if await self._await_ready(name):
                break
            if node.state().status != "exited":
                self._exits = EXCUSED_EXITS + 1
                waited_s = time.monotonic() - launched_s
                await self._fail(
                    name,
                    "it did not listen at its port, or pass its health check, "
                    f"in {waited_s:.0f} s. {MORE_TIME}",
                )
                self._failed_s[name] = math.inf  # it has had enough time
                starts.is_hung = True
        starts.is_hung = False
        starts.ready_s = time.monotonic()
        if self._exits <= EXCUSED_EXITS:
            self.recovered_s = starts.ready_s

    def _restart_delay_s(self, starts: Starts) -> float:
        delay_s = _WATCHED_DELAY_S if self._is_watched else _RESTART_DELAY_S
        if starts.exits > EXCUSED_EXITS and self._application.clock.is_started:
            return max(delay_s, _BACKOFF * (time.monotonic() - starts.first_exit_s))
        return delay_s

    async def _note_exit(self, name: str) -> None:
        node, starts = self._application.node(name), self.starts[name]
        self._exits += 1
        starts.is_hung = False
        if not (self._is_watched and starts.exits):
            self._on_exit(name)
        starts.exit_code, starts.exit_log = await node.exit_code(), await node.log_tail()
        starts.first_exit_s = starts.first_exit_s or time.monotonic()
        starts.exits += 1
        starts.failed_launch_s = starts.launched_s
        await self._fail(name, "it exited before the test began")

    async def _launch(self, launch: Launch) -> None:
        """This is never canceled, because a kill could miss a process that is being launched."""
        try:
            await launch()
        except NodeFailed as error:
            if self.failure is None:
                self.failure = error

    async def _fail(self, name: str, reason: str) -> None:
        self._failed_s[name] = time.monotonic()
        if self.failure is None:
            log = await self._application.node(name).log_tail()
            self.failure = NodeFailed(name, reason, tuple(log))

    async def stop(self) -> None:
        await end_tasks(list(self._tasks.values()))
        await asyncio.gather(*self._launches.values(), return_exceptions=True)
        await self._application.stop()
