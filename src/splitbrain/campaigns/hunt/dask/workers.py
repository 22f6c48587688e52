"""Runs the tasks of a simulated hunt on a Dask cluster.

Dask runs each task in a thread, but a simulation needs a main thread and a whole core. Each Dask
worker therefore passes its tasks to a private process pool, which it keeps until the hunt ends. If
a worker is lost, Dask reassigns its task. If a worker has different code, the hunt stops.

Runs that produce a report execute on this machine, so that the user can open the report.
"""

from __future__ import annotations

import contextlib
import pickle
from collections import deque
from collections.abc import Sequence
from queue import Empty, SimpleQueue
from typing import Any

from splitbrain.campaigns.hunt.dask.connection import (
    CodeDiffers,
    DaskConnection,
    difference,
    forget,
)
from splitbrain.campaigns.hunt.workers.tasks import LocalWorkers, Reply, Task, broken_run
from splitbrain.errors import HostError


class DaskWorkers:
    """Implements ``Workers`` on a Dask cluster.

    Args:
        load: the plugin files, which must also exist on every worker.
        local_workers: the workers for runs that produce a report.
        simulates_program: whether the files beside the plugins must also match.

    Raises:
        RequestError: the address is malformed, or is remote and unencrypted.
        HostError: the scheduler is unreachable or has no workers, or a worker has different code.
    """

    def __init__(
        self,
        address: str,
        load: Sequence[str],
        local_workers: LocalWorkers,
        *,
        simulates_program: bool = False,
    ) -> None:
        self._dask = DaskConnection(address, load, simulates_program=simulates_program)
        self._client = self._dask.client
        self._local_workers = local_workers
        self._remote_tasks: dict[int, tuple[Any, Task]] = {}
        """The future and the task of each remote task, by task number."""
        self._ended_numbers: SimpleQueue[int] = SimpleQueue()
        self._local_tasks: deque[Task] = deque()
        """Tasks that write files and must therefore run on this machine."""

    @property
    def lost(self) -> bool:
        """Whether the connection to the scheduler is permanently closed."""
        return self._dask.lost

    @property
    def free(self) -> int:
        threads = sum(self._dask.threads.values())
        return max(0, threads - len(self._remote_tasks))  # workers may have left

    def start(self, task: Task) -> None:
        if task.store:
            self._local_tasks.append(task)
            return
        future = self._client.submit(
            execute_task,
            self._dask.hunt,
            pickle.dumps(task),
            self._dask.code,
            key=f"splitbrain-{self._dask.hunt}-{task.number}",
        )
        self._remote_tasks[task.number] = (future, task)
        future.add_done_callback(lambda _: self._ended_numbers.put(task.number))

    def replies(self, timeout_s: float) -> list[Reply]:
        replies: list[Reply] = []
        with contextlib.suppress(Empty):
            while True:
                number = self._ended_numbers.get(timeout=0 if replies else timeout_s)
                if number in self._remote_tasks:
                    replies.append(self._reply_of(*self._remote_tasks.pop(number)))
        while self._local_tasks and self._local_workers.free:
            self._local_workers.start(self._local_tasks.popleft())
        return replies + self._local_workers.replies(0)

    def _reply_of(self, future: Any, task: Task) -> Reply:
        """Return the reply to a finished task. Raise HostError if the worker's code differs."""
        from distributed import KilledWorker

        try:
            if future.status not in ("cancelled", "lost"):
                reply: Reply = pickle.loads(future.result())  # noqa: S301  # Dask also uses pickle
                return reply
        except CodeDiffers as error:
            raise HostError(str(error)) from error
        except KilledWorker:
            pass  # every worker that Dask assigned the task to has died
        except Exception as error:  # noqa: BLE001  # a hunt continues after any error
            with contextlib.suppress(OSError):  # the connection has just closed
                self._dask.check_workers()  # a newly joined worker may have incompatible code
            return Reply(task.number, broken_run(error))
        return Reply(task.number, None)

    def give_up(self) -> None:
        with contextlib.suppress(Exception):  # nothing to cancel if the scheduler is gone
            self._client.cancel(
                [future for future, _ in self._remote_tasks.values()], force=True
            )
            self._client.run(release, self._dask.hunt, on_error="ignore")
        self._remote_tasks.clear()
        self._local_tasks.clear()
        self._local_workers.give_up()

    def __enter__(self) -> DaskWorkers:
        return self

    def __exit__(self, *_exception: object) -> None:
        self.give_up()
        self._dask.close()


# --- on a Dask worker ---------------------------------------------------------------------------

_POLL_S = 1.0
_idle: dict[str, list[LocalWorkers]] = {}
"""The idle processes of each active hunt."""


def execute_task(hunt: str, data: bytes, code: bytes) -> bytes:
    """Execute a hunt task that writes no files.

    The code is compared before every task, because workers can join and files can change during a
    hunt. The task is passed as a pickle so that it is decoded only after this comparison.

    Raises:
        CodeDiffers: this worker's code does not match ``code``.
        InterruptedError: the hunt has ended.
    """
    from distributed import get_worker

    idle = _idle.setdefault(hunt, [])
    if problem := difference(hunt, code, get_worker()):
        raise CodeDiffers(problem)
    workers = idle.pop() if idle else LocalWorkers(1)
    workers.start(pickle.loads(data))  # noqa: S301 - Dask already runs the client's code
    while hunt in _idle:
        for reply in workers.replies(_POLL_S):
            idle.append(workers)
            return pickle.dumps(reply)
    workers.close()
    raise InterruptedError("the run was canceled, because the hunt that started it has ended")


def release(hunt: str) -> None:
    """Stop the processes of a hunt. Busy processes exit within about a second."""
    forget(hunt)
    for workers in _idle.pop(hunt, ()):
        workers.close()
