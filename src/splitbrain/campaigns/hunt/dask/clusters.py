"""Runs a hunt on real nodes on a Dask cluster. Each worker runs whole clusters on its own machine.

Dask's scheduler cannot place these tasks, because it does not measure whether a machine has room for
another cluster, and cannot give a run a machine to itself. The hunt therefore polls a supervisor on
each worker (``supervisor``), and assigns the tasks itself.
"""

from __future__ import annotations

import contextlib
import pickle
import secrets
import threading
import time
from collections import Counter, deque
from collections.abc import Callable, Sequence
from queue import Empty, SimpleQueue
from typing import Self
from urllib.parse import urlsplit

from splitbrain.campaigns.drill.matrix import Catalogs
from splitbrain.campaigns.hunt.dask.connection import CodeDiffers, DaskConnection
from splitbrain.campaigns.hunt.dask.supervisor import (
    LEASE_S,
    SupervisorRequest,
    SupervisorResponse,
    relay,
)
from splitbrain.campaigns.hunt.dask.transfer import Packed, RealTask, pack_task, unpack_reply
from splitbrain.campaigns.hunt.workers.tasks import Reply, Run, Task
from splitbrain.errors import HostError
from splitbrain.runner.result import RunResult
from splitbrain.runner.run import BrokenRun

_POLL_S = 0.3
_GIVE_UP_S = 55.0
"""The time limit of ``give_up``, which is a little longer than that of a supervisor."""
_LOSSES_MAX = 3
"""A task is dropped when it has lost this many workers."""
_RECONNECT_S = 30.0
"""How long a lost worker is not used, even if the scheduler still lists it."""


class _Link:
    """Polls the supervisor on one worker. It uses a thread, so a slow worker delays no other.

    Args:
        events: receives each response, and the error that ends the link.

    Attributes:
        tasks: the unfinished tasks, by number.
        state: the last response that the hunt has processed.
        has_verdict: whether a run on this worker has reached a verdict.
        has_retried: whether a run has been repeated because it could not start.
    """

    def __init__(
        self,
        dask: DaskConnection,
        worker: str,
        events: SimpleQueue[tuple[_Link, SupervisorResponse | Exception]],
    ) -> None:
        self.worker = worker
        self.machine = urlsplit(worker).hostname
        self.tasks: dict[int, RealTask] = {}
        self.state = SupervisorResponse()
        self.has_verdict = self.has_retried = False
        self._dask = dask
        self._events = events
        self._name = secrets.token_hex(8)
        self._requests: SimpleQueue[SupervisorRequest] = SimpleQueue()
        self._sent = 0
        self.thread = threading.Thread(target=self._poll, daemon=True)
        self.thread.start()

    @property
    def has_room(self) -> bool:
        return self.state.has_room and self.state.received == self._sent

    def start(self, task: RealTask) -> None:
        self.tasks[task.number] = task
        self._sent += 1
        self._requests.put(SupervisorRequest([pack_task(task)]))

    def stop(self, *, awaits_recovery: bool = False) -> None:
        self._requests.put(SupervisorRequest(stop=True, awaits_recovery=awaits_recovery))

    def _poll(self) -> None:
        request = SupervisorRequest()
        try:
            self._exchange(request, is_first=True)
            while not request.stop:
                try:
                    request = self._requests.get(timeout=_POLL_S)
                except Empty:
                    request = SupervisorRequest()
                self._exchange(request)
        except Exception as error:  # noqa: BLE001  # Dask raises many kinds when a worker is lost
            self._events.put((self, error))

    def _exchange(self, request: SupervisorRequest, *, is_first: bool = False) -> None:
        client = self._dask.client
        code = self._dask.code if is_first or request.tasks else b""
        arguments = (self._name, pickle.dumps(request), code, is_first)
        try:
            data = client.run(
                relay, *arguments, workers=[self.worker], callback_timeout=LEASE_S
            )
            response = pickle.loads(data[self.worker])  # noqa: S301  # Dask also uses pickle
        except CodeDiffers as error:  # the supervisor must still be stopped
            response = SupervisorResponse(error=str(error))
        self._events.put((self, response))


class DaskClusters:
    """Implements ``Workers`` for runs on real nodes on a Dask cluster.

    Args:
        load: the plugin files, which must also exist on every worker.
        jobs: the largest number of tasks on each machine. The default is as many as it allows.
        complain: called with a problem that no reply reports.

    Raises:
        RequestError: the address is malformed, or is remote and unencrypted.
        HostError: the scheduler is unreachable or has no workers, or a worker has different code.
    """

    def __init__(
        self,
        address: str,
        load: Sequence[str],
        catalogs: Catalogs,
        *,
        jobs: int | None = None,
        complain: Callable[[str], None],
    ) -> None:
        self._dask = DaskConnection(address, load)
        self._catalogs = catalogs
        self._jobs = jobs
        self._complain = complain
        self._links: dict[str, _Link] = {}
        self._events: SimpleQueue[tuple[_Link, SupervisorResponse | Exception]] = SimpleQueue()
        self._waiting: deque[RealTask] = deque()
        self._replies: list[Reply] = []
        self._task_losses: Counter[int] = Counter()
        self._reconnect_s: dict[str, float] = {}
        self._error = ""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_exception: object) -> None:
        with contextlib.closing(self._dask):
            self.give_up()

    @property
    def lost(self) -> bool:
        """Whether the connection to the scheduler is permanently closed."""
        return self._dask.lost

    def step_of(self, number: int) -> str:
        """Return the fault sequence that a task is playing, with its latest step, or ""."""
        links = (link for link in self._links.values() if number in link.tasks)
        return next((link.state.steps.get(number, "") for link in links), "")

    # --- assigning tasks --------------------------------------------------------------------------

    @property
    def free(self) -> int:
        return 1 if any(map(self._has_room, self._unreserved_links())) else 0

    def start(self, task: Task) -> None:
        assert isinstance(task, RealTask)
        self._waiting.append(task)
        self._assign()

    def _machine_tasks(self, link: _Link) -> list[RealTask]:
        """Return the tasks of all workers on a link's machine."""
        links = (other for other in self._links.values() if other.machine == link.machine)
        return [task for other in links for task in other.tasks.values()]

    def _has_room(self, link: _Link) -> bool:
        if not link.has_room:
            return False
        tasks = self._machine_tasks(link)
        limit = self._jobs or link.state.clusters_max
        return len(tasks) < limit and not any(map(_is_alone, tasks))

    def _unreserved_links(self) -> list[_Link]:
        """Return the links, except those to the machines that are emptied for runs that need one."""
        machines = list(dict.fromkeys(link.machine for link in self._links.values()))
        reserved = machines[: sum(map(_is_alone, self._waiting))]
        return [link for link in self._links.values() if link.machine not in reserved]

    def _assign(self) -> None:
        for task in tuple(self._waiting):
            if _is_alone(task):
                links = [link for link in self._links.values() if not self._machine_tasks(link)]
            else:
                links = self._unreserved_links()
            if links := list(filter(self._has_room, links)):
                self._waiting.remove(task)
                min(links, key=lambda link: len(self._machine_tasks(link))).start(task)

    # --- responses --------------------------------------------------------------------------------

    def replies(self, timeout_s: float) -> list[Reply]:
        """Return the replies to finished tasks.

        Raises:
            HostError: a worker cannot run the test. ``give_up`` returns the remaining replies.
        """
        self._receive(timeout_s)
        if self._error:
            raise HostError(self._error)
        workers = self._dask.threads
        for worker in self._links.keys() - workers.keys():
            self._lose(self._links[worker], "it is no longer connected")
        for worker in workers.keys() - self._links.keys():
            if time.monotonic() >= self._reconnect_s.get(worker, 0.0):
                self._links[worker] = _Link(self._dask, worker, self._events)
        self._assign()
        replies = self._replies
        self._replies = []
        return replies

    def _receive(self, timeout_s: float) -> None:
        events = []
        with contextlib.suppress(Empty):
            events.append(self._events.get(timeout=timeout_s))
            while True:
                events.append(self._events.get_nowait())
        for link, event in events:
            if self._links.get(link.worker) is not link:
                continue  # its tasks have been reassigned
            if isinstance(event, Exception):
                self._lose(link, str(event).partition("\n")[0] or type(event).__name__)
                continue
            link.state = event
            if event.error:
                self._reject(link, event.error)
            for text in event.complaints:
                self._complain(f"on Dask worker {link.worker}, {text}")
            for packed in event.replies:
                self._accept(link, packed)

    def _accept(self, link: _Link, packed: Packed[Reply]) -> None:
        """Save a reply, unless it shows that the worker is not set up for the test."""
        task = link.tasks.pop(packed.content.number)
        run = packed.content.value
        if isinstance(run, RunResult):
            link.has_verdict = True
        if isinstance(run, BrokenRun) and (
            run.unsupported or not (run.depends_on_seed or link.has_verdict)
        ):
            if run.unsupported or link.has_retried:
                self._reject(link, run.sentence)
            else:  # for example, another process took one of its ports
                link.has_retried = True
                link.start(task)
            return
        try:
            catalog = self._catalogs.of(task.spec.load)
            self._replies.append(unpack_reply(packed, task, link.worker, catalog))
        except HostError as error:
            self._error = self._error or str(error)

    def _reject(self, link: _Link, reason: str) -> None:
        self._error = self._error or f"Dask worker {link.worker} cannot run this hunt: {reason}"

    def _lose(self, link: _Link, reason: str) -> None:
        """Queue the tasks of a lost worker again. It gets a new link if it is still connected."""
        del self._links[link.worker]
        link.stop()
        self._reconnect_s[link.worker] = time.monotonic() + _RECONNECT_S
        self._complain(f"lost Dask worker {link.worker}: {reason}")
        for number, task in link.tasks.items():
            self._task_losses[number] += 1
            if self._task_losses[number] < _LOSSES_MAX:
                self._waiting.append(task)
            else:
                self._replies.append(Reply(number, None))

    def give_up(self, *, awaits_recovery: bool = False) -> Sequence[Reply]:
        """Stop the runs on all workers, and return the replies that arrive within ``_GIVE_UP_S``."""
        end_s = time.monotonic() + _GIVE_UP_S
        for link in self._links.values():
            link.stop(awaits_recovery=awaits_recovery)
        while not self.lost and self._polling_links() and time.monotonic() < end_s:
            self._receive(_POLL_S)
        self._receive(0)
        for link in self._polling_links():
            self._complain(
                f"Dask worker {link.worker} did not confirm that its nodes have stopped. If they "
                "are still running in two minutes, run splitbrain heal on that machine"
            )
        self._links.clear()
        self._waiting.clear()
        replies = self._replies
        self._replies = []
        return replies

    def _polling_links(self) -> list[_Link]:
        return [link for link in self._links.values() if link.thread.is_alive()]


def _is_alone(task: RealTask) -> bool:
    return isinstance(task, Run) and task.alone
