"""Runs the tasks of a hunt on a Dask cluster.

Dask runs each task in a thread, but a simulation needs a main thread and a whole core. Each Dask
worker therefore passes its tasks to a private process pool, which it keeps until the hunt ends. If
a worker is lost, Dask reassigns its task. If a worker has different code, the hunt stops.

Runs that produce a report execute on this machine, so that the user can open the report.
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
    local_code,
    package_digest,
    read_code,
)
from splitbrain.campaigns.hunt.tasks import LocalWorkers, Reply, Task, broken_run
from splitbrain.errors import HostError, RequestError
from splitbrain.systems.program import need_driver

_CONNECT_S: Final = 10.0
_COUNT_INTERVAL_S: Final = 1.0
"""How often the workers are recounted, since they can join and leave at any time."""


def check_address(address: str) -> None:
    """Reject an address to which it is not safe to send code.

    >>> check_address("tcp://127.0.0.1:8786"), check_address("tls://build.example:8786")
    (None, None)

    Raises:
        RequestError: the address is malformed, or is remote and unencrypted.
    """
    try:
        parts = urlsplit(address)
        host, port = parts.hostname, parts.port
    except ValueError:
        host = port = None
    if host is None or port is None or parts.scheme not in ("tcp", "tls"):
        raise RequestError(f"invalid value {address!r} for --dask: expected tls://HOST:PORT")
    if parts.scheme == "tcp" and not _is_loopback(host):
        raise RequestError(
            f"--dask {address}: a remote scheduler requires TLS, because Dask workers run "
            f"any code they receive. Use tls://{parts.netloc}"
        )


def _is_loopback(host: str) -> bool:
    try:
        return host == "localhost" or ipaddress.ip_address(host).is_loopback
    except ValueError:
        return False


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
        check_address(address)
        need_driver("distributed", "dask")
        self._address = address
        self._local_workers = local_workers
        self._hunt_id = secrets.token_hex(8)
        self._code = msgspec.json.encode(local_code(load, simulates_program=simulates_program))
        self._client = _connect(address)
        self._threads = 0
        self._counted_s = -_COUNT_INTERVAL_S
        self._remote_tasks: dict[int, tuple[Any, Task]] = {}
        """The future and the task of each remote task, by task number."""
        self._ended_numbers: SimpleQueue[int] = SimpleQueue()
        self._local_tasks: deque[Task] = deque()
        """Tasks that write files and must therefore run on this machine."""
        try:
            if not self._client.nthreads():
                raise HostError(
                    f"the Dask scheduler at {address} has no workers. Start one with: dask "
                    f"worker {address}"
                )
            self._check_workers()
        except BaseException:
            self._client.close()
            raise

    def _check_workers(self) -> None:
        """Raise HostError if any worker would produce different runs than this machine."""
        _check_versions(self._client, self._address)
        results = self._client.run(difference, self._hunt_id, self._code, on_error="return")
        for name, result in results.items():
            if isinstance(result, OSError):  # the worker has just left
                continue
            if isinstance(result, BaseException):
                raise HostError(
                    f"cannot verify that Dask worker {name} has the same code as this "
                    "machine. Install the same code as on this machine, and restart the "
                    f"worker. The worker reported: {result}"
                )
            if result:
                raise HostError(result)

    @property
    def lost(self) -> bool:
        """Whether the connection to the scheduler is permanently closed."""
        return bool(self._client.status == "closed")

    @property
    def free(self) -> int:
        now_s = time.monotonic()
        if now_s - self._counted_s >= _COUNT_INTERVAL_S:
            self._counted_s, self._threads = now_s, 0
            if self._client.status == "running":
                with contextlib.suppress(OSError):  # the connection has just closed
                    self._threads = sum(self._client.nthreads().values())
        return max(0, self._threads - len(self._remote_tasks))  # workers may have left

    def start(self, task: Task) -> None:
        if task.store:
            self._local_tasks.append(task)
            return
        future = self._client.submit(
            execute_task,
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
                self._check_workers()  # a newly joined worker may have incompatible code
            return Reply(task.number, broken_run(error))
        return Reply(task.number, None)

    def give_up(self) -> None:
        with contextlib.suppress(Exception):  # nothing to cancel if the scheduler is gone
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
            f"cannot connect to {address}: no TLS certificate is configured. Set "
            "distributed.comm.tls in Dask's configuration"
        )
    try:
        return Client(address, timeout=_CONNECT_S, set_as_default=False, name="splitbrain")
    except Exception as error:
        reason = str(error).strip().partition("\n")[0] or type(error).__name__
        raise HostError(f"cannot connect to a Dask scheduler at {address}: {reason}") from error


def _check_versions(client: Any, address: str) -> None:
    """Raise HostError if the scheduler or a worker has a different splitbrain or Python."""
    versions = client.get_versions(packages=["splitbrain"])
    own_versions = _versions_of(versions["client"])
    hosts = {f"the scheduler {address}": versions["scheduler"], **versions["workers"]}
    for name, host in hosts.items():
        if _versions_of(host) != own_versions:
            raise HostError(
                f"{name} has {_versions_of(host)}, but this machine has {own_versions}. "
                "Install the same versions on both"
            )


def _versions_of(host: dict[str, Any]) -> str:
    """Format the versions that must match: splitbrain's, and Python's minor version."""
    python = ".".join(host["host"]["python"].split(".")[:2])
    version = host["packages"]["splitbrain"]
    return f"{f'splitbrain {version}' if version else 'no splitbrain'} on Python {python}"


# --- on a Dask worker ---------------------------------------------------------------------------

_POLL_S = 1.0
_idle: dict[str, list[LocalWorkers]] = {}
"""The idle processes of each active hunt."""
_module_files: dict[str, dict[str, str]] = {}
"""For each hunt, the files of the modules that its plugins import."""
_LOADED_DIGEST = package_digest()


class CodeDiffers(Exception):
    """The worker does not have the hunt's code; the message names the difference."""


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
    _module_files.pop(hunt, None)
    for workers in _idle.pop(hunt, ()):
        workers.close()


def difference(hunt: str, code: bytes, dask_worker: Any) -> str:
    """Describe how this worker's code differs from ``code``, or return "" if it matches.

    ``code`` is a ``Code`` encoded as JSON. ``Client.run`` supplies ``dask_worker``.
    """
    expected = msgspec.json.decode(code, type=Code)
    load = list(expected.plugins)
    if hunt not in _module_files:
        files = imported_files(load)
        _module_files[hunt] = {name: files[name] for name in expected.modules if name in files}
    actual = read_code(load, _module_files[hunt], expected.programs)
    if actual.package == expected.package:  # the worker may predate an upgrade on disk
        actual = msgspec.structs.replace(actual, package=_LOADED_DIGEST)
    return expected.difference(actual, dask_worker.address)
