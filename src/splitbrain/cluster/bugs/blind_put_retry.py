"""The client sends a raw put again when it gets no answer.

Both puts may be applied, with another client's put in between: an overwritten value comes back.
TiKV's own clients retry raw puts like this.

Needs answers that arrive too late or never: delays on the links of clients, or a leader that is
paused for a moment.  Without faults nothing times out.

Probe: puts that were sent again.
"""

from __future__ import annotations

from typing import Any, ClassVar

from splitbrain.cluster.bugs.base import CountedBug, Reproduction
from splitbrain.cluster.client.raw import RawClient
from splitbrain.cluster.messages import RawPut
from splitbrain.errors import Definite, Undetermined


class Resent(CountedBug, RawClient):
    """A write that is sent again after a quarter of its time without an answer."""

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
