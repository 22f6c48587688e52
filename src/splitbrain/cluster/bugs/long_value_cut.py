"""Bug: a store keeps only the first 32 bytes of a value, but acknowledges the write.

With this bug, reads return a truncated value that no client ever wrote.

The bug appears when clients write values longer than 32 bytes. No fault is needed.

Probe: counts values that were truncated.
"""

from __future__ import annotations

from typing import Final

import msgspec

from splitbrain.cluster.bugs.base import MvccBug, Reproduction
from splitbrain.cluster.messages.txn import Mutation
from splitbrain.cluster.mvcc.codec import Lock
from splitbrain.cluster.mvcc.service import PrewriteState

_FIELD_BYTES: Final = 32


class LongValueCut(MvccBug):
    id = "P35"
    name = "long-value-cut"
    anomalies = ("garbage-read",)
    finding = Reproduction(workload="append", spec={"time_limit_s": 5.0}, share=20)

    def _add_lock(
        self,
        state: PrewriteState,
        mutation: Mutation,
        key: bytes,
        pessimistic_lock: Lock | None,
    ) -> None:
        self._count(LongValueCut.name, len(mutation.value) > _FIELD_BYTES)
        truncated = msgspec.structs.replace(mutation, value=mutation.value[:_FIELD_BYTES])
        super()._add_lock(state, truncated, key, pessimistic_lock)
