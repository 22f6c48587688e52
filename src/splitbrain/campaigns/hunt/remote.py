"""What a Dask worker does for a hunt: a task comes in as JSON, its outcome goes out as JSON.

Dask runs tasks in threads, but a simulation needs a main thread and a core.  So each runs in a process
next to the worker, which is kept for the next task of the same hunt.
"""

from __future__ import annotations

from typing import Any

import msgspec

from splitbrain.campaigns.hunt.code_digest import (
    Code,
    imported_files,
    package_digest,
    read_code,
)
from splitbrain.campaigns.hunt.tasks import LocalWorkers, Task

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

    The code is compared before each task, because workers join and files change during a hunt.

    Raises:
        CodeDiffers: this worker's code is not ``code``.
        InterruptedError: the hunt has ended.
    """
    from distributed import get_worker

    idle = _idle.setdefault(hunt, [])
    if problem := difference(hunt, code, get_worker()):
        raise CodeDiffers(problem)
    workers = idle.pop() if idle else LocalWorkers(1)
    workers.submit(msgspec.json.decode(data, type=Task))
    while hunt in _idle:
        for outcome in workers.outcomes(_POLL_S):
            idle.append(workers)
            return msgspec.json.encode(outcome)
    workers.__exit__()
    raise InterruptedError("the hunt has ended")


def release(hunt: str) -> None:
    """End the processes of a hunt; the busy ones end within a second or so."""
    _module_files.pop(hunt, None)
    for workers in _idle.pop(hunt, ()):
        workers.__exit__()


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
