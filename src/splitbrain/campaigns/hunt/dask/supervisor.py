"""The process that runs a hunt's clusters of real nodes on the machine of a Dask worker.

The supervisor owns a ``ClusterWorkers``, and the Dask worker only relays the hunt's requests to it.
As a separate process, it can stop its clusters after the Dask worker has been killed. It also stops
them if the requests cease. If the supervisor itself is killed, the Dask worker cleans up.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import tempfile
import threading
import time
from collections import deque
from collections.abc import Mapping, Sequence
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any

import msgspec

from splitbrain.campaigns.hunt.dask.connection import CodeDiffers, difference, forget
from splitbrain.campaigns.hunt.dask.transfer import Packed, RealTask, pack_reply, unpack_task
from splitbrain.campaigns.hunt.workers.cluster_workers import ClusterWorkers, clusters_here
from splitbrain.campaigns.hunt.workers.tasks import Reply
from splitbrain.env.removal import remove_directory
from splitbrain.errors import HostError
from splitbrain.runner.pool import WorkerProcess, worker_signals
from splitbrain.substrates.heal import heal

LEASE_S = 60.0
"""The hunt and the supervisor each consider the other lost after this long without a message."""
_POLL_S = 0.1
_ORPHANS_EXIT_S = 2.0
"""The time in which the runs of a killed supervisor exit. ``heal`` skips a run until then."""


class SupervisorRequest(msgspec.Struct, frozen=True):
    """New tasks for a supervisor. With ``stop``, it stops its runs, responds and exits."""

    tasks: Sequence[Packed[RealTask]] = ()
    stop: bool = False
    awaits_recovery: bool = False


class SupervisorResponse(msgspec.Struct, frozen=True, kw_only=True):
    """The state of a supervisor, and what has happened since its last response.

    Attributes:
        received: the number of tasks in all requests so far.
        has_room: whether another task could start now.
        clusters_max: the number of clusters that the machine's cores and memory allow.
        steps: the current step of each task's fault sequence, by task number.
        error: why the worker cannot continue.
    """

    received: int = 0
    has_room: bool = False
    clusters_max: int = 0
    replies: Sequence[Packed[Reply]] = ()
    complaints: Sequence[str] = ()
    steps: Mapping[int, str] = {}
    error: str = ""


class _Supervisor:
    def __init__(self, threads: int, store: Path) -> None:
        self._store = store
        self._complaints: list[str] = []
        self._workers = ClusterWorkers(threads, complain=self._complaints.append)
        self._clusters_max = clusters_here()
        self._tasks: dict[int, RealTask] = {}
        self._waiting: deque[RealTask] = deque()
        self._replies: list[Reply] = []
        self._received = 0

    def serve(self, connection: Connection) -> None:
        """Run tasks until the hunt ends or is lost, and then stop all clusters."""
        signals = worker_signals()
        heard_s = time.monotonic()
        with self._workers as workers:
            while not signals.count and time.monotonic() - heard_s < LEASE_S:
                if self._waiting and workers.free:
                    workers.start(self._waiting.popleft())
                self._replies += workers.replies(_POLL_S)
                if connection.poll():
                    request: SupervisorRequest = connection.recv()
                    try:
                        response = self._respond(request)
                    except (OSError, HostError) as error:  # for example, the disk is full
                        response = SupervisorResponse(error=str(error))
                    connection.send(response)
                    heard_s = time.monotonic()
                    if request.stop:
                        return

    def _respond(self, request: SupervisorRequest) -> SupervisorResponse:
        for packed in request.tasks:
            task = self._tasks[packed.content.number] = unpack_task(packed, self._store)
            self._waiting.append(task)
            self._received += 1
        if request.stop:
            self._replies += self._workers.give_up(awaits_recovery=request.awaits_recovery)
        response = SupervisorResponse(
            received=self._received,
            has_room=bool(self._workers.free) and not self._waiting,
            clusters_max=self._clusters_max,
            replies=[
                pack_reply(reply, self._tasks.pop(reply.number)) for reply in self._replies
            ],
            steps={number: self._workers.step_of(number) for number in self._tasks},
            complaints=tuple(self._complaints),
        )
        self._replies.clear()
        self._complaints.clear()
        return response


def serve(fd: int) -> None:
    """Respond to the requests on the connection ``fd``. This is a supervisor's main function."""
    with Connection(fd) as connection, contextlib.suppress(EOFError, ConnectionError):
        threads, store = connection.recv()
        try:
            _Supervisor(threads, store).serve(connection)
        finally:
            _clean_up(store)


def _clean_up(store: Path) -> None:
    if not heal().left:  # otherwise the next heal needs the journals
        remove_directory(store, ignore_errors=True)


# --- in the process of the Dask worker ------------------------------------------------------------

_supervisors: dict[str, WorkerProcess] = {}


async def relay(
    name: str, request: bytes, code: bytes, is_first: bool, dask_worker: Any
) -> bytes:
    """Pass a pickled ``SupervisorRequest`` to a supervisor, and return its pickled response.

    Args:
        name: identifies the supervisor, which the first request starts.
        code: the code that this worker must have. If empty, it is not compared.
        dask_worker: supplied by ``Client.run``.

    Raises:
        CodeDiffers: this worker's code does not match ``code``.
        ConnectionError: the supervisor has exited.
    """

    def exchange() -> bytes:
        if code and (problem := difference(name, code, dask_worker)):
            raise CodeDiffers(problem)
        if is_first:
            _start(name, dask_worker.state.nthreads)
        try:
            connection = _supervisors[name].connection
            connection.send_bytes(request)
            return connection.recv_bytes()
        except (KeyError, EOFError, OSError):
            raise ConnectionError(
                "the splitbrain process that supervised its runs has exited"
            ) from None

    return await asyncio.to_thread(exchange)


def _is_not_poll(record: logging.LogRecord) -> bool:
    """Filter out the line that Dask logs for each call of ``relay``, several times a second."""
    return record.levelno > logging.INFO or record.args != (relay.__name__,)


def _start(name: str, threads: int) -> None:
    logging.getLogger("distributed.worker").addFilter(_is_not_poll)
    store = Path(tempfile.mkdtemp(prefix="splitbrain-hunt-"))
    supervisor = _supervisors[name] = WorkerProcess(__name__)

    def reap() -> None:
        if supervisor.process.wait():
            time.sleep(_ORPHANS_EXIT_S)
            _clean_up(store)
        del _supervisors[name]
        forget(name)

    threading.Thread(target=reap, daemon=True).start()
    supervisor.connection.send((threads, store))
