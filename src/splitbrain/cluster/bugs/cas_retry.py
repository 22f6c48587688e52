"""Bug: the client retries a compare-and-swap when it receives no response.

A correct client reports the outcome of an unanswered compare-and-swap as unknown. With this bug, it
sends the request again. If the first attempt succeeded, the retry finds the new value instead of
the expected one and fails, so the client wrongly reports that nothing was changed.

The bug appears when responses are late or lost, because client links are delayed or the leader is
briefly paused.

Probe: counts compare-and-swaps that were retried.
"""

from __future__ import annotations

from splitbrain.cluster.bugs.base import Reproduction
from splitbrain.cluster.bugs.blind_put_retry import Resent
from splitbrain.cluster.messages import RawCas


class CasRetry(Resent):
    id = "C04"
    name = "cas-retry"
    anomalies = ("failed-write-visible", "stale-read", "lost-write", "not-linearizable")
    finding = Reproduction(
        workload="cas-register",
        nemesis=("client-net",),
        harmless=("clock",),
        needs_fault=True,
        options={"op-timeout": 0.6, "quiet": 0.5, "unproven-share": 0.5},
        spec={"nemesis_interval_s": 1.0, "time_limit_s": 30.0},
        share=13,
    )

    resent_type = RawCas
