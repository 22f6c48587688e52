"""Count operations by function and outcome.  The verdict is always valid."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping
from typing import Any

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.statement import ROUTINE
from splitbrain.checkers.verdict import VALID, Result
from splitbrain.history.excerpt import overview_of
from splitbrain.history.history import History

COMPLETIONS = ("ok", "fail", "info")


class StatsChecker:
    """Counts operations by function and outcome.

    ``stats`` is {"total": counts, "by_f": {f: counts}, "errors": {code: number}}, where counts is
    {"invoke": n, "ok": n, "fail": n, "info": n}.  The code of an error is the text before its
    colon.
    """

    def check(self, history: History, options: Mapping[str, Any], budget: Budget) -> Result:
        by_f: dict[str, dict[str, int]] = {}
        errors: dict[str, int] = {}
        for (f, outcome, error), number in _counts(history):
            counts = by_f.setdefault(f, dict.fromkeys(("invoke", *COMPLETIONS), 0))
            counts["invoke"] += number
            counts[outcome] += number
            if error:
                code = error.partition(":")[0]
                errors[code] = errors.get(code, 0) + number
        total = {
            end: sum(counts[end] for counts in by_f.values())
            for end in ("invoke", *COMPLETIONS)
        }
        return Result(
            verdict=VALID,
            summary=f"{total['invoke']:,} operations: {total['ok']:,} ok, {total['fail']:,} failed, "
            f"{total['info']:,} indeterminate",
            statement=ROUTINE,
            stats={
                "total": total,
                "by_f": dict(sorted(by_f.items())),
                "errors": dict(sorted(errors.items())),
            },
        )


def _counts(history: History) -> Iterable[tuple[tuple[str, str, str | None], int]]:
    """Count the operations by function, outcome and error."""
    if overview := overview_of(history):
        return (
            ((category.f, category.outcome, category.error), n)
            for category, n in overview.counts.items()
        )
    return Counter(
        (invoke.f, "info", None) if end is None else (invoke.f, end.type, end.error)
        for invoke, end in history.invocations()
    ).items()


CHECKERS = {"stats": StatsChecker}
