"""Report responses that cannot be decoded, and therefore hold a value that no client wrote.

A completion reports such a response with the error code ``undecodable`` and with
``ext.undecodable``, which is {"seen": the response as text, "key": the key if the operation has
none}.  The system did respond, so this is not an outage.  The value is wrong whatever else the
history contains, and the anomaly is ``garbage-read``.

``stats`` is {"undecodable": the number of such responses}.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.result_text import anomaly_from_steps, result, step
from splitbrain.checkers.statement import Statement
from splitbrain.checkers.verdict import Anomaly, Result
from splitbrain.history.history import History
from splitbrain.history.op import Op

UNDECODABLE: Final = "undecodable"
"""The error code, the field in ``ext``, and the name of the checker."""


class UndecodableChecker:
    """Every value that a client read could be decoded."""

    def check(self, history: History, options: Mapping[str, Any], budget: Budget) -> Result:
        anomalies = [
            _anomaly(invoke, end, details)
            for invoke, end in history.invocations()
            if end is not None and (details := undecodable(end)) is not None
        ]
        stats = {UNDECODABLE: len(anomalies)}
        return result(
            UNDECODABLE,
            anomalies,
            stats,
            Statement(headline="every value that was read could be decoded", is_routine=True),
        )


def undecodable(end: Op) -> Mapping[str, Any] | None:
    """Return the details of an undecodable response, or None if the completion reports none."""
    details = None if end.ext is None else end.ext.get(UNDECODABLE)
    return details if isinstance(details, Mapping) else None


def _anomaly(invoke: Op, end: Op, details: Mapping[str, Any]) -> Anomaly:
    key = invoke.key if invoke.key is not None else details.get("key")
    text = (
        f"process {end.process}'s {invoke.f} returned a value that cannot be decoded: "
        f"{details.get('seen')}"
    )
    return anomaly_from_steps("garbage-read", [step(end, text)], invoke, end, key=key)


CHECKERS = {"undecodable": UndecodableChecker}
