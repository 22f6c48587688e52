"""``lock``: a lock never has two holders at once.

Each ok ``acquire`` of a lock returns a token of its own, which its ``release`` names.  A process
certainly holds the lock from the completion of its acquire to the invocation of its release, or to
the end of the history if it never invoked one.  Anomaly ``two-holders``: two such spans of one lock
overlap.  An acquire of unknown outcome does not count.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.result_text import acknowledged, anomaly, result
from splitbrain.checkers.time_text import when
from splitbrain.checkers.verdict import Result
from splitbrain.history.history import History
from splitbrain.history.op import Op


class HoldersChecker:
    """No lock had two holders at once."""

    def check(self, history: History, options: Mapping[str, Any], budget: Budget) -> Result:
        releases = {
            op.value: op.index for op in history if op.f == "release" and op.type == "invoke"
        }
        spans: dict[Any, list[tuple[int, int, Op]]] = {}
        for invoke, end in acknowledged(history, "acquire"):
            release = releases.get(end.value, len(history))
            spans.setdefault(invoke.key, []).append((end.index, release, end))
        anomalies = []
        for key, key_spans in spans.items():
            key_spans.sort(key=lambda span: span[0])
            last_release, last = -1, key_spans[0][2]
            for begin, release, end in key_spans:
                if begin < last_release:
                    text = (
                        f"lock {key}: process {end.process} acquired it at {when(end)}, although "
                        f"process {last.process} had held it since {when(last)}"
                    )
                    anomalies.append(anomaly("two-holders", text, last, end, key=key))
                if release > last_release:
                    last_release, last = release, end
        count = sum(map(len, spans.values()))
        stats = {"locks": len(spans), "acquired": count}
        return result(
            "holders", anomalies, stats, f"{count} acquisitions, never two holders at once"
        )


CHECKERS = {"lock": HoldersChecker}
