"""Supplies ``Workload.client_state`` for a workload that does not declare it."""

from __future__ import annotations

from typing import Final

import msgspec

from splitbrain.contracts.workload import ClientState, Workload
from splitbrain.errors import RequestError

_STANDARD_FUNCTIONS: Final = """
    read write cas append delete add txn transfer inc timestamp generate leave return put get list
"""
"""A plugin's default depends on exactly these names. Do not add any; declare the state instead."""


def with_client_state(workload: Workload, factory: object) -> Workload:
    """Validate what ``factory`` has declared, or derive it from the names of the operations.

    Neither value is a safe default. Replacing a client that holds a lock can make a correct system
    look invalid, and keeping a client can hide a lost write.
    """
    declared = workload.client_state
    if declared not in ("", *ClientState):
        raise RequestError(
            f"invalid value {declared!r} for client_state in the workload {workload.name!r}: "
            "expected 'stateless' or 'stateful'"
        )
    is_original = str(getattr(factory, "__module__", "")).startswith("splitbrain.workloads.")
    is_inherited = isinstance(declared, ClientState) and not is_original
    if declared and not is_inherited:
        return workload
    functions = set(workload.functions)
    is_standard = functions and functions <= set(_STANDARD_FUNCTIONS.split())
    state = ClientState.STATELESS if is_standard else ClientState.STATEFUL
    return msgspec.structs.replace(workload, client_state=state)
