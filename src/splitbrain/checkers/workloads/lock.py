"""``lock``: a lock never has two holders at the same time.

Each successful ``acquire`` returns a unique token, which its ``release`` passes back.  A process
certainly holds the lock from the completion of its acquire to the invocation of its release, or to
the end of the history if it never invoked one.  A release that failed does not count, unless it found
that the lock was ``not-held``.  If two such intervals of one lock overlap, the anomaly is
``two-holders``.  Indeterminate acquires are ignored.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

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
)
from splitbrain.checkers.scope import declare_scope
from splitbrain.checkers.statement import summarize
from splitbrain.checkers.verdict import Result
from splitbrain.history.history import History
from splitbrain.history.op import Op

PAUSED_S: Final = "paused_s"
"""The ``ext`` key of a successful ``acquire`` whose process then pauses for that many seconds."""


@declare_scope("key", prefixes=True)
class HoldersChecker:
    """No lock had two holders at the same time."""

    def check(self, history: History, options: Mapping[str, Any], budget: Budget) -> Result:
        releases: dict[Any, int] = {}
        for invoke, completion in history.invocations():
            if invoke.f == "release" and not (completion and _keeps_lock(completion)):
                releases.setdefault(invoke.value, invoke.index)
        spans: dict[Any, list[tuple[int, int, Op]]] = {}
        for invoke, end in acknowledged(history, "acquire"):
            release = releases.get(end.value, history[-1].index + 1)
            spans.setdefault(invoke.key, []).append((end.index, release, end))
        anomalies = []
        for key, key_spans in spans.items():
            key_spans.sort(key=lambda span: span[0])
            last_release, last = -1, key_spans[0][2]
            for begin, release, end in key_spans:
                if begin < last_release:
                    steps = [
                        process_step(last, _acquisition_text(last)),
                        process_step(
                            end,
                            f"acquired the lock while process {last.process} still held it",
                        ),
                    ]
                    anomalies.append(
                        anomaly_from_steps(
                            "two-holders", steps, last, end, key=key, noun="lock"
                        )
                    )
                if release > last_release:
                    last_release, last = release, end
        count = sum(map(len, spans.values()))
        stats = {"locks": len(spans), "acquired": count}
        summary = summarize(
            "no lock had two holders at the same time", counted(count, "acquisition")
        )
        observed = [at_least_one("acquisitions", count, "no lock was ever acquired")]
        return result("holders", anomalies, stats, summary, observations=observed)


def _keeps_lock(release: Op) -> bool:
    return release.type == "fail" and not (release.error or "").startswith("not-held")


def _acquisition_text(completion: Op) -> str:
    text = "acquired the lock"
    paused_s = (completion.ext or {}).get(PAUSED_S)
    return f"{text}, and was then paused for {paused_s} s" if paused_s else text


CHECKERS = {"lock": HoldersChecker}
