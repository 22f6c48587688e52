"""Adds witness keys to a workload that overwrites its data. See ``checkers.runs.witness_keys``.

They use the workload's own operations and types of values, so a system needs no other methods.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Any, Final

import msgspec

from splitbrain.contracts.shared_options import RequestOptions
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.witness_keys import WitnessOperations, WitnessPlan, WitnessRequest
from splitbrain.contracts.workload import Workload
from splitbrain.errors import RequestError
from splitbrain.workloads.durability import DurabilityOptions
from splitbrain.workloads.keys import KeyWindow
from splitbrain.workloads.txn_client import Guarantee, TxnWorkloadOptions
from splitbrain.workloads.txn_keys import FINAL, TxnWindow

_TXN_VALUE: Final = 9_999_999
"""Differs from the values of the first keys, with which a witness key may share its storage."""
_KEYS_MAX: Final = 8
"""Enough to reach every shard of a small cluster in most runs."""
_OPERATIONS_PER_KEY: Final = 100
"""Each witness key takes three operations, so they add 3% to a run of at least this size."""
_OWN_KEYS_MAX: Final = 128
"""Each of these keys costs one read. A run that uses more rarely ends near a system's last slot."""
_FIXED_KEY_LIFE: Final = 10_000
"""A test whose keys last this long may be using the only keys that its system supports."""

Operations = Callable[[int], WitnessOperations]


def with_witness_keys(
    workload: Workload,
    spec: TestSpec,
    operations: Operations,
    *,
    may_lag: bool | None = None,
    allowed_lag_s: float = 0.0,
    reads_consume: bool = False,
    window: KeyWindow | TxnWindow | None = None,
) -> Workload:
    """Add witness keys to a finished workload. ``WitnessPlan`` describes the arguments.

    ``may_lag`` is whether a read may be stale. By default, that depends on the isolation level of
    transactions, and other reads must be current. ``window`` describes the keys of a workload in
    which the witness's write is an ordinary operation on one register. ``allowed_lag_s`` is the lag
    that the workload's own checkers accept, which may exceed ``catch-up-seconds``.
    """
    options = DurabilityOptions.of(spec)
    try:
        is_enabled = options.check_durability
    except RequestError:  # a request's values were validated, so this is a plugin's own option
        is_enabled = False
    if not is_enabled:
        return workload
    if may_lag is None:
        may_lag = workload.vocabulary == "txn" and not Guarantee.of(spec).reads_are_current
    count = 1 if reads_consume else _count(spec)  # a queue is expensive to create and drain
    own_keys = 1 if reads_consume else 0
    reserved = range(0)
    if window is not None:
        count = min(count, window.keys)  # so that each has its own slot in any suitable system
        own_keys = _own_keys(spec, window)
    if isinstance(window, KeyWindow):
        reserved = _reserved(spec, max(window.keys, own_keys), count)
    plan = WitnessPlan(
        operations=operations,
        count=count,
        reserved=reserved,
        catch_up_s=max(options.catch_up_seconds, allowed_lag_s) if may_lag else None,
        reads_consume=reads_consume,
        why_not=_why_not(workload, spec),
        own_keys=own_keys,
        is_requested=bool(DurabilityOptions.given(spec).check_durability),
        generator=workload.generator,
        client=workload.client,
        checkers=workload.checkers,
    )
    return msgspec.structs.replace(workload, witness_keys=plan)


def _planned_operations(spec: TestSpec) -> float:
    if spec.operations:
        return len(spec.operations)
    return spec.rate_hz * spec.time_limit_s if spec.rate_hz else math.inf


def _count(spec: TestSpec) -> int:
    return max(1, int(min(_KEYS_MAX, _planned_operations(spec) / _OPERATIONS_PER_KEY)))


def _reserved(spec: TestSpec, own_keys: int, count: int) -> range:
    """Return the keys that follow the workload's own, and all keys of scripted operations."""
    scripted = (operation.key for operation in spec.operations)
    first = max([own_keys, *(key + 1 for key in scripted if type(key) is int)])
    return range(first, first + count)


def _own_keys(spec: TestSpec, window: KeyWindow | TxnWindow) -> int:
    """Return the number of keys that the planned operations can reach, up to a limit."""
    life = window.ops_per_key_min if isinstance(window, KeyWindow) else window.key_life
    return int(min(_OWN_KEYS_MAX, window.keys + _planned_operations(spec) / life))


def _would_meet_workload(spec: TestSpec) -> bool:
    """Whether the witnesses' transactions, which are not in the history, would leave traces in it.

    A pessimistic read commits a lock, and a varied request also reads its client's recent keys.
    """
    if TxnWorkloadOptions.of(spec).txn_mode != "optimistic":
        return True
    try:
        return RequestOptions.of(spec).requests == "varied"
    except RequestError:  # a plugin's own option
        return False


def _why_not(workload: Workload, spec: TestSpec) -> str:
    if "timestamps" in workload.checkers and _would_meet_workload(spec):
        return "their transactions would disturb the check of the timestamps"
    life = max(KeyWindow.given(spec).ops_per_key_min or 0, TxnWindow.given(spec).key_life or 0)
    if life < _FIXED_KEY_LIFE or DurabilityOptions.given(spec).check_durability:
        return ""
    return "the test keeps to its first keys; allow others with --option check-durability=true"


def write_and_read(f: str, value: Any, result: Any, *, read: str = "read") -> Operations:
    """Return the operations of a workload in which each operation has one key.

    Args:
        f, value: the write.
        result: what the read then returns.
    """
    return lambda key: WitnessOperations(
        WitnessRequest(f, key, value), WitnessRequest(read, key, None, FINAL), result
    )


def micro_operations(key: int) -> WitnessOperations:
    """Return the operations of a workload whose transactions are lists of reads and writes."""
    return WitnessOperations(
        WitnessRequest("txn", None, [["r", key, None], ["w", key, _TXN_VALUE]]),
        WitnessRequest("txn", None, [["r", key, None]], FINAL),
        [["r", key, _TXN_VALUE]],
    )
