"""Count operations by function and outcome.  The verdict is always valid."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.verdict import VALID, Result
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
        for invoke, completion in history.invocations():
            counts = by_f.setdefault(invoke.f, dict.fromkeys(("invoke", *COMPLETIONS), 0))
            counts["invoke"] += 1
            counts["info" if completion is None else completion.type] += 1
            if completion is not None and completion.error:
                code = completion.error.partition(":")[0]
                errors[code] = errors.get(code, 0) + 1
        total = {
            end: sum(counts[end] for counts in by_f.values())
            for end in ("invoke", *COMPLETIONS)
        }
        return Result(
            verdict=VALID,
            summary=f"{total['invoke']:,} operations: {total['ok']:,} ok, {total['fail']:,} failed, "
            f"{total['info']:,} indeterminate",
            stats={
                "total": total,
                "by_f": dict(sorted(by_f.items())),
                "errors": dict(sorted(errors.items())),
            },
        )


CHECKERS = {"stats": StatsChecker}
