"""Runs the tasks of a hunt on the machines of a Dask cluster.

Dask runs a task in a thread, but a simulation needs a main thread and a core.  So a Dask worker passes
each task to a worker pool of its own, which it keeps until the hunt ends.  Dask gives the task of a
lost worker to another one.  A worker with different code ends the hunt.

Runs with a report are made on this machine, where the user can open it.
"""

from __future__ import annotations

import contextlib
import ipaddress
import pickle
import secrets
import time
from collections import deque
from collections.abc import Sequence
from queue import Empty, SimpleQueue
from typing import Any, Final
from urllib.parse import urlsplit

import msgspec

from splitbrain.campaigns.hunt.code_digest import (
    Code,
    imported_files,
    own_code,
    package_digest,
    read_code,
)
from splitbrain.campaigns.hunt.tasks import LocalWorkers, Reply, Task, broken_run
from splitbrain.errors import HostError, RequestError
from splitbrain.systems.program import need_driver

_CONNECT_S: Final = 10.0
_COUNT_INTERVAL_S: Final = 1.0
"""Workers come and go, so they are counted again after this time."""


def check_address(address: str) -> None:
    """Refuse an address to which a hunt must not send code.

    >>> check_address("tcp://127.0.0.1:8786"), check_address("tls://build.example:8786")
    (None, None)

    Raises:
        RequestError: malformed, or unencrypted beyond this machine.
    """
    try:
        parts = urlsplit(address)
        host, port = parts.hostname, parts.port
    except ValueError:
        host = port = None
    if host is None or port is None or parts.scheme not in ("tcp", "tls"):
        raise RequestError(f"--dask {address!r}: write it as tls://HOST:PORT")
    if parts.scheme == "tcp" and not _is_loopback(host):
        raise RequestError(
            f"--dask {address}: workers run any code that reaches them, so beyond this machine only "
            f"tls:// is used: tls://{parts.netloc}"
        )


def _is_loopback(host: str) -> bool:
    try:
        return host == "localhost" or ipaddress.ip_address(host).is_loopback
    except ValueError:
        return False


class DaskWorkers:
    """A hunt's ``Workers`` on a cluster.

    Args:
        load: plug-in files, which must be on each worker, too.
        local_workers: make the runs with a report.

    Raises:
        RequestError: the address is malformed, or unencrypted beyond this machine.
        HostError: no scheduler answers, it has no workers, or they cannot make the same runs.
    """

    def __init__(self, address: str, load: Sequence[str], local_workers: LocalWorkers) -> None:
        check_address(address)
        need_driver("distributed", "dask")
        self._address = address
        self._local_workers = local_workers
        self._hunt_id = secrets.token_hex(8)
        self._code = msgspec.json.encode(own_code(load))
        self._client = _connect(address)
        self._threads = 0
        self._counted_s = -_COUNT_INTERVAL_S
        self._remote_tasks: dict[int, tuple[Any, Task]] = {}
        """The tasks on the cluster with their futures, by number."""
        self._ended_numbers: SimpleQueue[int] = SimpleQueue()
        self._local_tasks: deque[Task] = deque()
        """Tasks that write files, and so run on this machine."""
        try:
            if not self._client.nthreads():
                raise HostError(f"{address}: no workers; start some with dask worker {address}")
            self._check_workers()
        except BaseException:
            self._client.close()
            raise

    def _check_workers(self) -> None:
        """Raise HostError if a worker would not make the same runs as this machine."""
        _check_versions(self._client, self._address)
        results = self._client.run(difference, self._hunt_id, self._code, on_error="return")
        for name, result in results.items():
            if isinstance(result, OSError):  # the worker has just left
                continue
            if isinstance(result, BaseException):
                raise HostError(
                    f"the worker {name} cannot compare its code; install the code of this machine "
                    f"there, and restart the worker. Its error: {result}"
                )
            if result:
                raise HostError(result)

    @property
    def lost(self) -> bool:
        """Whether the scheduler is gone for good."""
        return bool(self._client.status == "closed")

    @property
    def free(self) -> int:
        now_s = time.monotonic()
        if now_s - self._counted_s >= _COUNT_INTERVAL_S:
            self._counted_s, self._threads = now_s, 0
            if self._client.status == "running":
                with contextlib.suppress(OSError):  # the connection has just ended
                    self._threads = sum(self._client.nthreads().values())
        return max(0, self._threads - len(self._remote_tasks))  # workers may have gone

    def start(self, task: Task) -> None:
        if task.store:
            self._local_tasks.append(task)
            return
        future = self._client.submit(
            carry_out,
            self._hunt_id,
            pickle.dumps(task),
            self._code,
            key=f"splitbrain-{self._hunt_id}-{task.number}",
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
        """The reply to a finished task; raises HostError if its worker has other code."""
        from distributed import KilledWorker

        try:
            if future.status not in ("cancelled", "lost"):
                reply: Reply = pickle.loads(future.result())  # noqa: S301 - as Dask does
                return reply
        except CodeDiffers as error:
            raise HostError(str(error)) from error
        except KilledWorker:
            pass  # as were all workers to which Dask gave the task afterwards
        except Exception as error:  # noqa: BLE001 - a hunt goes on whatever breaks
            with contextlib.suppress(OSError):  # the connection has just ended
                self._check_workers()  # one that has joined may be unable to compare its code
            return Reply(task.number, broken_run(error))
        return Reply(task.number, None)

    def give_up(self) -> None:
        with contextlib.suppress(Exception):  # a scheduler that is gone has nothing to end
            self._client.cancel(
                [future for future, _ in self._remote_tasks.values()], force=True
            )
            self._client.run(release, self._hunt_id, on_error="ignore")
        self._remote_tasks.clear()
        self._local_tasks.clear()
        self._local_workers.give_up()

    def __enter__(self) -> DaskWorkers:
        return self

    def __exit__(self, *_exception: object) -> None:
        self.give_up()
        self._client.close()


def _connect(address: str) -> Any:
    from distributed import Client, Security

    ssl_context = Security().get_connection_args("client").get("ssl_context")
    if address.startswith("tls:") and ssl_context is None:
        raise HostError(
            f"{address}: name your certificate in Dask's configuration, at distributed.comm.tls"
        )
    try:
        return Client(address, timeout=_CONNECT_S, set_as_default=False, name="splitbrain")
    except Exception as error:
        reason = str(error).strip().partition("\n")[0] or type(error).__name__
        raise HostError(f"no Dask scheduler answers at {address}: {reason}") from error


def _check_versions(client: Any, address: str) -> None:
    """Raise HostError if the scheduler or a worker has another version of splitbrain or Python."""
    versions = client.get_versions(packages=["splitbrain"])
    own_versions = _versions_of(versions["client"])
    hosts = {f"the scheduler {address}": versions["scheduler"], **versions["workers"]}
    for name, host in hosts.items():
        if _versions_of(host) != own_versions:
            raise HostError(f"{name} has {_versions_of(host)}; this machine has {own_versions}")


def _versions_of(host: dict[str, Any]) -> str:
    """The versions that must agree for equal runs: of splitbrain, and the minor one of Python."""
    python = ".".join(host["host"]["python"].split(".")[:2])
    version = host["packages"]["splitbrain"]
    return f"{f'splitbrain {version}' if version else 'no splitbrain'} on Python {python}"


# --- on a Dask worker ---------------------------------------------------------------------------

_POLL_S = 1.0
_idle: dict[str, list[LocalWorkers]] = {}
"""The idle processes of each hunt that has not ended."""
_module_files: dict[str, dict[str, str]] = {}
"""For each hunt, the files of the modules that its plugins import."""
_LOADED_DIGEST = package_digest()


class CodeDiffers(Exception):
    """The worker does not have the hunt's code; the message names the difference."""


def carry_out(hunt: str, data: bytes, code: bytes) -> bytes:
    """Carry out a task of a hunt that leaves no files.

    The code is compared before each task, because workers join and files change during a hunt.  The
    task arrives pickled, so that it is not decoded before that comparison.

    Raises:
        CodeDiffers: this worker's code is not ``code``.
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
    raise InterruptedError("the hunt has ended")


def release(hunt: str) -> None:
    """End the processes of a hunt; the busy ones end within a second or so."""
    _module_files.pop(hunt, None)
    for workers in _idle.pop(hunt, ()):
        workers.close()


def difference(hunt: str, code: bytes, dask_worker: Any) -> str:
    """How this worker's code differs from ``code``, a ``Code`` as JSON; empty if it does not.

    ``Client.run`` passes ``dask_worker``.
    """
    expected = msgspec.json.decode(code, type=Code)
    load = list(expected.plugins)
    if hunt not in _module_files:
        files = imported_files(load)
        _module_files[hunt] = {name: files[name] for name in expected.modules if name in files}
    actual = read_code(load, _module_files[hunt])
    if actual.package == expected.package:  # the worker may have loaded it before an upgrade
        actual = msgspec.structs.replace(actual, package=_LOADED_DIGEST)
    return expected.difference(actual, dask_worker.address)
