"""``echo``: does every reply equal its request?  Any other reply is a ``wrong-echo``."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.result_text import acknowledged, anomaly, result, show
from splitbrain.checkers.time_text import when
from splitbrain.checkers.verdict import Result
from splitbrain.history.history import History, freeze


class EchoChecker:
    """Every reply equals its request."""

    def check(self, history: History, options: Mapping[str, Any], budget: Budget) -> Result:
        answers = list(acknowledged(history, "echo"))
        anomalies = [
            anomaly(
                "wrong-echo",
                f"process {invoke.process} sent {show(freeze(invoke.value))}, but the reply was "
                f"{show(freeze(end.value))} at {when(end)}",
                invoke,
                end,
            )
            for invoke, end in answers
            if freeze(invoke.value) != freeze(end.value)
        ]
        stats = {"answers": len(answers)}
        return result(
            "echo", anomalies, stats, f"{len(answers)} replies, each equal to its request"
        )


CHECKERS = {"echo": EchoChecker}
