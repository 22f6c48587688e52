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
from collections.abc import Collection, Mapping, Sequence
from typing import Final

from splitbrain.contracts.clients import OperationOptions
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.workload import Workload
from splitbrain.errors import RequestError, UnknownName, Unsupported

_VOCABULARIES: Final[Mapping[str, tuple[str, ...]]] = {
    "kv": ("read", "write", "cas", "delete"),
    "txn": ("txn",),
    "kafka": ("send", "poll", "commit_offsets", "list_committed_offsets"),
}
_OPERATIONS: Final = tuple(name for names in _VOCABULARIES.values() for name in names)
_OPERATION_OF_METHOD: Final = {
    "get": "read",
    "put": "write",
    "commit_offset": "commit_offsets",
    "committed_offset": "list_committed_offsets",
}
_FIRST_LINE_S: Final = 20.0
_LINE_BYTES_MAX: Final = 4096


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


def first_line_of(argv: Sequence[str]) -> bytes:
    """Start a program without input, and return the first line that it prints in time, if any."""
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
        return b""
    output = b""
    with process:
        assert process.stdout is not None
        try:
            while b"\n" not in output and len(output) < _LINE_BYTES_MAX:
                is_readable, _, _ = select.select([process.stdout], [], [], _FIRST_LINE_S)
                data = process.stdout.read(_LINE_BYTES_MAX) if is_readable else b""
                if not data:
                    break
                output += data
        finally:
            with contextlib.suppress(OSError):
                os.killpg(process.pid, signal.SIGKILL)
    return output.partition(b"\n")[0]


def vocabularies_of(spec: TestSpec) -> frozenset[str]:
    """Return the vocabularies of the test's program. Without a declaration, it may have any."""
    declared = OperationOptions.of(spec).client_operations or _OPERATIONS
    _check_names(declared)
    return frozenset(
        vocabulary
        for vocabulary, operations in _VOCABULARIES.items()
        if any(name in declared for name in operations)
    )


def require_declared(spec: TestSpec, workload: Workload) -> None:
    """Raise Unsupported if the workload sends an operation that the program's declaration omits."""
    declared = OperationOptions.of(spec).client_operations
    if not declared or workload.vocabulary == "txn":
        return
    for names in workload.methods:
        method = names if isinstance(names, str) else names[0]
        operation = _OPERATION_OF_METHOD.get(method, method)
        if operation not in declared:
            raise Unsupported(
                f"the client program does not declare the operation {operation}, which the "
                "workload sends",
                setting="workload",
            )
