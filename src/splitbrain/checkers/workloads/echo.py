"""``echo``: every reply must equal its request.  Any other reply is a ``wrong-echo``."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.observations import (
    at_least_one,
)
from splitbrain.checkers.result_text import (
    acknowledged,
    anomaly_from_steps,
    counted,
    process_step,
    result,
    show,
)
from splitbrain.checkers.scope import declare_scope
from splitbrain.checkers.statement import summarize
from splitbrain.checkers.verdict import Result
from splitbrain.history.history import History, freeze


@declare_scope("result", prefixes=True)
class EchoChecker:
    """Every reply equals its request."""

    def check(self, history: History, options: Mapping[str, Any], budget: Budget) -> Result:
        replies = list(acknowledged(history, "echo"))
        anomalies = [
            anomaly_from_steps(
                "wrong-echo",
                [
                    process_step(invoke, f"sent {show(freeze(invoke.value))}"),
                    process_step(end, f"received {show(freeze(end.value))}"),
                ],
                invoke,
                end,
            )
            for invoke, end in replies
            if freeze(invoke.value) != freeze(end.value)
        ]
        summary = summarize(
            "every reply matched its request", counted(len(replies), "reply", "replies")
        )
        observed = [at_least_one("replies", len(replies), "no request got a reply")]
        return result(
            "echo", anomalies, {"answers": len(replies)}, summary, observations=observed
        )


CHECKERS = {"echo": EchoChecker}
