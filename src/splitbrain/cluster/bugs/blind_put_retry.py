"""Bug: the client retries a raw (non-transactional) put when it receives no response.

With this bug, both the original put and its retry may be applied. If another client writes the key
between the two, the retry brings back a value that had already been overwritten. TiKV's own clients
retry raw puts in this unsafe way.

The bug appears when responses are late or lost, because client links are delayed or the leader is
briefly paused. Without faults, no request times out, so nothing is retried.

Probe: counts puts that were retried.
"""

from __future__ import annotations

from typing import Any, ClassVar

from splitbrain.cluster.bugs.base import CountedBug, Reproduction
from splitbrain.cluster.client.raw import RawClient
from splitbrain.cluster.messages import RawPut
from splitbrain.errors import Definite, Undetermined


class Resent(CountedBug, RawClient):
    """Retries a write if no response arrives within a quarter of the operation timeout."""

    resent_type: ClassVar[type[Any]]

    async def _execute(self, request: Any) -> tuple[Any, Any]:
        if type(request) is not self.resent_type:
            return await super()._execute(request)
        began_ns, undetermined_code = self._pacer.monotonic_ns(), ""
        while True:
            try:
                return await super()._execute(request)
            except Undetermined as error:
                undetermined_code = error.code
                elapsed_s = (self._pacer.monotonic_ns() - began_ns) / 1e9
                if elapsed_s > self._options.op_timeout_s / 2:
                    raise
            except Definite as error:
                if undetermined_code and error.code != "cas-mismatch":
                    raise Undetermined(undetermined_code) from error
                raise
            self._count()

    async def _attempt(self, node: str, request: Any, left_s: float) -> object:
        if type(request) is self.resent_type:
            left_s = min(left_s, self._options.op_timeout_s / 4)
        return await super()._attempt(node, request, left_s)


class BlindPutRetry(Resent):
    id = "C03"
    name = "blind-put-retry"
    anomalies = ("write-applied-twice", "stale-read", "lost-write", "not-linearizable")
    finding = Reproduction(
        nemesis=("client-net",),
        harmless=("clock",),
        needs_fault=True,
        options={"op-timeout": 0.6},
        spec={"time_limit_s": 30.0},
        share=10,
    )

    resent_type = RawPut
