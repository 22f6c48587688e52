"""A plugin with nondeterministic workloads, which the comparison of runs must detect.

``deterministic`` is a control: the same workload without any source of nondeterminism.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Any

import msgspec

from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.workload import Workload
from splitbrain.env.random import Stream
from splitbrain.workloads.keys import SlidingKeys
from splitbrain.workloads.register import register

FUNCTIONS = ("read", "write", "look", "set", "get", "put", "cas", "delete")


def _constant() -> int:
    return 7


def _by_id() -> int:
    return id(object()) >> 12


def _by_set_order() -> int:
    return FUNCTIONS.index(next(iter(set(FUNCTIONS))))


def _by_clock() -> int:
    return time.monotonic_ns()


def _workload(salt: Callable[[], int]) -> Callable[[TestSpec], Workload]:
    """Return the ``register`` workload with a salt added to each written value."""

    def make(spec: TestSpec) -> Workload:
        def draw(stream: Stream, unique: int) -> tuple[str, Any]:
            value = (unique << 20) + salt() % (1 << 20)
            return ("read", None) if stream.random() < 0.5 else ("write", value)

        generator = SlidingKeys(draw=draw, width=3, least=100, most=200)
        return msgspec.structs.replace(register(spec), generator=generator)

    return make


WORKLOADS = {
    "deterministic": _workload(_constant),
    "by-id": _workload(_by_id),
    "by-set-order": _workload(_by_set_order),
    "by-clock": _workload(_by_clock),
}
