"""Compares the verdicts with the truth, and formats the results."""

from __future__ import annotations

import re
from collections import Counter
from dataclasses import dataclass

from manifest import Case, Variant
from sweeping import Outcome

_COLUMNS = "{:32} {:9} {:10} {:8} {:14} {:>7}"
HEADING = _COLUMNS.format("case", "kind", "variant", "verdict", "result", "time")


@dataclass(frozen=True)
class Result:
    case: Case
    variant: Variant
    outcome: Outcome

    @property
    def score(self) -> str:
        verdict = self.outcome.verdict
        if verdict is None:
            return "error"
        if verdict == "unknown":
            return "unknown"
        if self.variant.name in ("fixed", "correct"):
            return "passed" if verdict == "valid" else "false alarm"
        if verdict == "valid":
            return "missed"
        return "found" if re.search(self.case.evidence, self.outcome.text) else "other finding"

    @property
    def group(self) -> str:
        if self.variant.name == "correct":
            return "correct programs"
        if self.variant.name == "fixed":
            return "fixed variants"
        if self.variant.name != "defective":
            return "planted bugs"
        return "repeated defects" if self.case.same_cause_as else "defects"


def row(result: Result) -> str:
    return _COLUMNS.format(
        result.case.name,
        result.case.kind,
        result.variant.name,
        result.outcome.verdict or "none",
        result.score,
        f"{result.outcome.seconds:.0f} s",
    )


def summary(results: list[Result]) -> list[str]:
    for_defects = ["found", "missed", "unknown"]
    for_others = ["passed", "false alarm", "unknown"]
    groups = {
        "defects": for_defects,
        "repeated defects": for_defects,
        "planted bugs": for_defects,
        "fixed variants": for_others,
        "correct programs": for_others,
    }
    lines = []
    for group, usual_scores in groups.items():
        members = [result for result in results if result.group == group]
        if members:
            counts = Counter(dict.fromkeys(usual_scores, 0))
            counts.update(result.score for result in members)
            scores = ", ".join(f"{score} {count}" for score, count in counts.items())
            lines.append(f"{group:17} {len(members):3} in {_seconds(members):5.0f} s: {scores}")
    lines.append(f"{'all sweeps':17} {len(results):3} in {_seconds(results):5.0f} s")
    return lines


def _seconds(results: list[Result]) -> float:
    return sum(result.outcome.seconds for result in results)
