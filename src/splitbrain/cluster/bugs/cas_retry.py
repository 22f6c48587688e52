"""The client retries a compare-and-swap when it receives no response.

If the first attempt succeeded, the second one finds the new value instead of the expected one, and
fails. The client then wrongly reports that nothing was changed.

Requires late or lost responses, caused by delays on client links or by a briefly paused leader.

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
        options={"op-timeout": 0.6, "quiet": 0.5},
        spec={"nemesis_interval_s": 1.0, "time_limit_s": 30.0},
        share=13,
    )

    resent_type = RawCas
