"""The client reports a write without an answer as failed.

"It timed out, so it did not happen" is the most common mistake of clients.  The request or its
answer was only late or lost, so the write may have happened, or may still happen.  Then a failed
write becomes visible.

Needs answers that arrive too late or never: delays longer than the timeout, a partition, a pause
or a kill with writes in flight.  Without faults nothing times out.

Probe: writes with an unknown outcome that were reported as failed.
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
        raise Definite(outcome.code, "taken for a failure")
