"""Decides whether a crash could have lost an acknowledged write.

A crash tests durability only if a write was acknowledged before it. Otherwise even a system that
stores nothing on disk would pass.
"""

from __future__ import annotations

from typing import Final

from splitbrain.checkers.bands import Band, proofs_of, removes_pod
from splitbrain.history.history import History
from splitbrain.history.op import NEMESIS, Op

CRASHES: Final = {"kill": "kill", "power": "power loss", "oom": "out-of-memory kill"}
"""The faults that test whether written data survives, with their names in messages."""
POD_CRASHES: Final = {"delete": "pod deletion", "evict": "eviction"}
"""Further such faults on Kubernetes. Elsewhere, these names can only belong to a plugin."""

_WRITES: Final = frozenset(
    {"write", "put", "cas", "append", "add", "inc", "transfer", "leave", "txn"}
    | {"enqueue", "send", "acquire", "generate", "broadcast"}
)
_STORE_NOTHING: Final = frozenset(
    {"read", "read-at", "get", "scan", "poll", "resume", "assign", "subscribe", "dump"}
    | {"timestamp", "echo", "delete", "dequeue", "drain", "release", "restart"}
    | {"head", "list"}
)
"""Reads, and the operations that change nothing in an empty system."""
_ONLY_ADD: Final = frozenset(
    {"append", "add", "insert", "send", "commit", "acquire", "generate", "broadcast"}
)
_STEPS_THAT_STORE_NOTHING: Final = ("r", "lock", "scan", "select", "delete")


def crash_name(band: Band) -> str:
    """Return the name in messages of a fault that ended a node's process, or else ""."""
    if removes_pod(band.fault, proofs_of(band.value)):
        return POD_CRASHES[band.fault]
    return CRASHES.get(band.fault, "")


def may_write(f: str) -> bool:
    """Whether an operation with this function can store data."""
    return f not in _STORE_NOTHING


def is_write(op: Op) -> bool:
    """Whether an operation can store data."""
    return may_write(op.f) and not _is_read_only_transaction(op)


def is_known_write(op: Op) -> bool:
    """Whether an operation changes data. An unfamiliar function does not count."""
    return op.f == "delete" or (op.f in _WRITES and is_write(op))


def may_overwrite(op: Op) -> bool:
    """Whether an operation can store data that hides the loss of earlier data."""
    if op.f == "txn" and isinstance(op.value, list | tuple):
        return any(
            isinstance(step, list | tuple) and step and step[0] == "w" for step in op.value
        )
    return is_write(op) and op.f not in _ONLY_ADD


def is_read(op: Op) -> bool:
    """Whether an operation observes data, and neither stores nor overwrites any."""
    return not is_write(op) and op.f != "delete"


def has_written(history: History, before_ns: int) -> bool:
    """Whether a write was acknowledged before the given time.

    A custom workload does not declare which of its functions write. Each function of its main
    phase must therefore have succeeded by then, except any that fails throughout the run.
    """
    invoked: set[str] = set()
    succeeded: set[str] = set()
    is_main_phase = True
    for op in history:
        if op.process == NEMESIS:
            if op.value == {"phase": "heal"}:
                is_main_phase = False
        elif not is_write(op):
            continue
        elif op.type != "ok":
            if is_main_phase:
                invoked.add(op.f)
        elif op.time_ns < before_ns:
            if op.f in _WRITES:
                return True
            succeeded.add(op.f)
        elif op.f not in succeeded and (op.f in invoked or op.f in _WRITES):
            return False
    return bool(succeeded)


def _is_read_only_transaction(op: Op) -> bool:
    return (
        op.f == "txn"
        and isinstance(op.value, list | tuple)
        and all(
            isinstance(step, list | tuple) and step and step[0] in _STEPS_THAT_STORE_NOTHING
            for step in op.value
        )
    )
