"""Ends the wait of a test whose call gets no reply after a fault."""

from __future__ import annotations

import time
from typing import Final

from splitbrain.checkers.runs.attempts import HUNG
from splitbrain.substrates.proxy import LinkState
from splitbrain.sweeps.applications.application import SweptApplication
from splitbrain.sweeps.attempts.faults import AttemptFaults
from splitbrain.sweeps.attempts.history import AttemptHistory
from splitbrain.sweeps.calls import CLIENT, FILES
from splitbrain.sweeps.observing.traffic import AttemptTraffic
from splitbrain.sweeps.settings import PATIENCE

_HUNG_S: Final = 30.0


async def end_hung_call(
    application: SweptApplication,
    traffic: AttemptTraffic,
    faults: AttemptFaults,
    history: AttemptHistory,
    recovery_s: float,
) -> None:
    """Record a call of the test that has waited too long, and reset the test's connections."""
    limit_s = max(_HUNG_S, PATIENCE * recovery_s)
    if faults.is_active or time.monotonic() < faults.healed_s + limit_s:
        return
    hung = [
        call
        for call in traffic.pending.values()
        if call.node == CLIENT and traffic.time_ns() > call.sent_ns + limit_s * 1e9
    ]
    if not hung:
        return
    history.record_nemesis(HUNG, {"call": str(hung[0].name), "waited_s": limit_s})
    links = [
        link
        for link, (caller, callee) in application.links.items()
        if caller == CLIENT and callee != FILES
    ]
    for state in (LinkState(reset=True), LinkState()):
        await application.proxies.set(dict.fromkeys(links, state))
