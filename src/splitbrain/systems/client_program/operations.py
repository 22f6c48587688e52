"""The operations that a client program declares, and the workloads that they allow.

A program declares them in its first line of output, before it reads any request. splitbrain can
therefore read them without a cluster, and never sends an unknown request to an older program.
"""

from __future__ import annotations

import contextlib
import json
import os
import select
import signal
import subprocess
import time
from collections.abc import Collection, Mapping, Sequence
from typing import Final, NamedTuple

from splitbrain.contracts.clients import OperationOptions
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.workload import METHODS, Workload
from splitbrain.errors import RequestError, UnknownName, Unsupported

_ASSUMED: Final[Mapping[str, tuple[str, ...]]] = {
    "kv": ("read", "write", "cas", "delete"),
    "txn": ("txn",),
    "kafka": ("send", "poll", "commit_offsets", "list_committed_offsets"),
}
"""The vocabularies that a program may have without declaring its operations."""
_VOCABULARIES: Final[Mapping[str, tuple[str, ...]]] = {
    **_ASSUMED,
    "lock": ("acquire", "release"),
    "queue": ("enqueue", "dequeue"),
    "rpc": ("increment", "decrement", "read_counter"),
}
_OPERATIONS: Final = (*(name for names in _VOCABULARIES.values() for name in names), "close")
_OPERATION_OF_METHOD: Final = {
    "get": "read",
    "put": "write",
    "commit_offset": "commit_offsets",
    "committed_offset": "list_committed_offsets",
    "drain": "dequeue",
}
COUNTERS: Final[Mapping[str, tuple[str, ...]]] = {
    "g-counter": ("increment", "read_counter"),
    "pn-counter": ("increment", "decrement", "read_counter"),
}
"""The only workloads of the ``rpc`` vocabulary that a program can run, and their operations."""
_WHOLE_TRANSACTIONS: Final = frozenset({"append", "wr", "mini"})
"""Workloads whose transactions fit in one request, because no write depends on a read."""
_FIRST_LINE_S: Final = 20.0
_EXIT_S: Final = 2.0
_LINE_BYTES_MAX: Final = 4096


class DryStart(NamedTuple):
    """The first line that a program printed without any input, and the CPU time that it used."""

    line: bytes = b""
    cpu_s: float = 0.0


def declared_in(line: bytes) -> tuple[str, ...]:
    """Return the operations that a line declares, or () if it is not a declaration.

    >>> declared_in(b'{"operations": ["read", "write"]}'), declared_in(b"starting")
    (('read', 'write'), ())

    Raises:
        RequestError: the declaration is malformed.
    """
    try:
        fields = json.loads(line)
    except (ValueError, RecursionError):
        return ()
    if not isinstance(fields, dict) or "operations" not in fields or "body" in fields:
        return ()
    operations = fields["operations"]
    if len(fields) > 1 or not operations or not isinstance(operations, list):
        raise RequestError(
            f"the client program declared {json.dumps(fields)}, but a declaration must look like "
            '{"operations": ["read", "write"]}'
        )
    _check_names(operations)
    return tuple(operations)


def _check_names(operations: Collection[object]) -> None:
    for name in operations:
        if name not in _OPERATIONS:
            raise UnknownName("operation of the client program", str(name), _OPERATIONS)


def start_without_input(argv: Sequence[str]) -> DryStart:
    """Run a program until it exits, or has had enough time to print a line and to exit."""
    try:
        process = subprocess.Popen(  # the user's own command
            argv,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            start_new_session=True,
            bufsize=0,
        )
    except OSError:  # the run reports this, with its cause
        return DryStart()
    with process:
        assert process.stdout is not None
        try:
            output = _read(process.stdout.fileno(), _FIRST_LINE_S, until=b"\n")
            _read(process.stdout.fileno(), _EXIT_S if output else 0.0, until=None)
        finally:
            with contextlib.suppress(OSError):
                os.killpg(process.pid, signal.SIGKILL)
        _, status, usage = os.wait4(process.pid, 0)
        process.returncode = os.waitstatus_to_exitcode(status)
    return DryStart(output.partition(b"\n")[0], usage.ru_utime + usage.ru_stime)


def _read(descriptor: int, limit_s: float, *, until: bytes | None) -> bytes:
    output, deadline_s = b"", time.monotonic() + limit_s
    while len(output) < _LINE_BYTES_MAX and not (until and until in output):
        is_readable, _, _ = select.select(
            [descriptor], [], [], max(0.0, deadline_s - time.monotonic())
        )
        data = os.read(descriptor, _LINE_BYTES_MAX) if is_readable else b""
        if not data:
            break
        output += data
    return output


def vocabularies_of(spec: TestSpec) -> frozenset[str]:
    """Return the vocabularies of the test's program."""
    declared = OperationOptions.of(spec).client_operations
    if not declared:
        return frozenset(_ASSUMED)
    _check_names(declared)
    return frozenset(
        vocabulary
        for vocabulary, operations in _VOCABULARIES.items()
        if any(name in declared for name in operations)
    )


def require_operations(spec: TestSpec, workload: Workload) -> None:
    """Raise Unsupported if the test's client program cannot run the workload."""
    if workload.vocabulary == "txn":
        is_bundled = not any(path.endswith(".py") for path in spec.load)
        if is_bundled and spec.workload not in _WHOLE_TRANSACTIONS:
            raise Unsupported(
                f"a client program cannot run the workload {spec.workload!r}. The program "
                "receives each transaction as one request, but this workload's writes depend "
                "on reads in the same transaction. Supported transactional workloads: "
                f"{', '.join(sorted(_WHOLE_TRANSACTIONS))}",
                setting="workload",
            )
        return
    if workload.vocabulary == "rpc" and spec.workload not in COUNTERS:
        raise Unsupported(
            f"a client program cannot run the workload {spec.workload!r}, because the protocol "
            "has no requests for it",
            setting="workload",
        )
    declared = OperationOptions.of(spec).client_operations
    methods = (
        workload.methods or METHODS.get(workload.vocabulary) or COUNTERS.get(spec.workload)
    )
    for names in methods or ():
        method = names if isinstance(names, str) else names[0]
        operation = _OPERATION_OF_METHOD.get(method, method)
        if declared and operation not in declared:
            raise Unsupported(
                f"the client program does not declare the operation {operation}, which the "
                "workload sends",
                setting="workload",
            )
