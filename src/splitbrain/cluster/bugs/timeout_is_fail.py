"""The client reports a write as failed when it receives no response.

Assuming that a write did not happen because it timed out is the most common client bug. The request
or its response may only be late or lost, so the write may have taken effect, or may still do so. A
write that was reported as failed then becomes visible.

Requires late or lost responses: delays longer than the timeout, or a partition, pause or kill while
writes are in flight. Without faults, no request times out.

Probe: counts writes with an unknown outcome that were reported as failed.
"""

from __future__ import annotations

from typing import NoReturn

from splitbrain.cluster.bugs.base import CountedBug, Reproduction
from splitbrain.cluster.client.outcome import Outcome
from splitbrain.cluster.client.raw import RawClient
from splitbrain.errors import Definite


class TimeoutIsFail(CountedBug, RawClient):
    id = "C01"
    name = "timeout-is-fail"
    anomalies = ("failed-write-visible", "not-linearizable")
    finding = Reproduction(
        nemesis=("partition", "pause"), harmless=("clock",), needs_fault=True, share=19
    )

    def _raise_undetermined(self, outcome: Outcome) -> NoReturn:
        self._count()
        raise Definite(outcome.code, "unknown outcome treated as a failure")
