"""Bug: the client reports a write as failed when it receives no response.

A write that timed out may have taken effect, or may still do so, so a correct client reports its
outcome as unknown. With this bug, the client reports a failure, and the supposedly failed write can
then become visible. This is the most common mistake in database clients.

The bug appears when responses are late or lost, because of network delays longer than the timeout,
or because of a partition, pause or kill while writes are in flight. Without faults, no request
times out.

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
        raise Definite(
            outcome.code,
            "the write got no response, and a seeded bug reports its unknown outcome as a "
            "failure",
        )
