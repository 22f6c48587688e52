"""``unique-ids``: no two successful operations return the same ID.

Each successful ``generate`` returns an ID.  Failed and indeterminate operations return none and are
ignored.  A ``duplicate-id`` anomaly lists the operations that returned the same ID, in order.

>>> h = History([Op(process=0, type="invoke", f="generate"),
...              Op(process=0, type="ok", f="generate", value=7)])
>>> UniqueIdsChecker().check(h, {}, Budget()).stats["range"]
[7, 7]

``stats`` contains attempted_count, acknowledged_count, duplicated_count, duplicated (pairs of an ID
and its count, most frequent first) and range (the smallest and largest ID, or null if the IDs
cannot be compared).
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

import msgspec

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.examples import with_kind_counts
from splitbrain.checkers.observations import (
    at_least_one,
)
from splitbrain.checkers.result_text import (
    anomaly_from_steps,
    counted,
    process_step,
    result,
    show,
    unknown_function,
)
from splitbrain.checkers.scope import declare_scope
from splitbrain.checkers.statement import summarize
from splitbrain.checkers.verdict import Anomaly, Result
from splitbrain.history.history import History, freeze
from splitbrain.history.op import Op

ANOMALIES_MAX: Final = 20
LISTED_MAX: Final = 48
OPS_MAX: Final = 12

Generated = tuple[Op, Op]
"""An operation's invocation and its ok completion."""


@declare_scope("unique-result", prefixes=True)
class UniqueIdsChecker:
    """No ID was returned twice."""

    def check(self, history: History, options: Mapping[str, Any], budget: Budget) -> Result:
        attempted = 0
        operations_of_id: dict[Any, list[Generated]] = {}
        for invoke, completion in history.invocations():
            if invoke.f != "generate":
                raise unknown_function(invoke, "unique-ids", ("generate",))
            attempted += 1
            if completion is not None and completion.type == "ok":
                operations_of_id.setdefault(freeze(completion.value), []).append(
                    (invoke, completion)
                )
        duplicates = [
            sorted(pairs, key=lambda pair: pair[1].index)
            for pairs in operations_of_id.values()
            if len(pairs) > 1
        ]
        acknowledged = sum(map(len, operations_of_id.values()))
        most_frequent = sorted(duplicates, key=lambda pairs: -len(pairs))[:LISTED_MAX]
        stats = {
            "attempted_count": attempted,
            "acknowledged_count": acknowledged,
            "duplicated_count": len(duplicates),
            "duplicated": [[pairs[0][1].value, len(pairs)] for pairs in most_frequent],
            "range": _range([pairs[0][1].value for pairs in operations_of_id.values()]),
        }
        examples = [_duplicate(pairs) for pairs in duplicates[:ANOMALIES_MAX]]
        anomalies = with_kind_counts(examples, {"duplicate-id": len(duplicates)})
        more = (
            f"; {len(duplicates):,} IDs were returned more than once"
            if len(duplicates) > 1
            else ""
        )
        summary = summarize("all IDs were unique", counted(acknowledged, "ID"))
        observed = [at_least_one("IDs", acknowledged, "no ID was generated")]
        return result(
            "unique-ids",
            anomalies,
            stats,
            summary,
            more=more,
            observations=observed,
        )


def _duplicate(pairs: Sequence[Generated]) -> Anomaly:
    (_, first), (_, second) = pairs[:2]
    value = show(freeze(first.value))
    more = "" if len(pairs) == 2 else f"; it was returned {len(pairs):,} times in total"
    steps = [
        process_step(first, f"received the ID {value}"),
        process_step(second, f"received the same ID{more}"),
    ]
    ops = tuple(op.index for pair in pairs[:OPS_MAX] for op in pair)
    duplicate = anomaly_from_steps("duplicate-id", steps, *ops, culprit=second.index)
    return msgspec.structs.replace(duplicate, ops=ops)  # grouped by operation, not sorted


def _range(ids: Sequence[Any]) -> list[Any] | None:
    are_numbers = all(isinstance(i, int | float) and not isinstance(i, bool) for i in ids)
    if not ids or not (are_numbers or all(isinstance(i, str) for i in ids)):
        return None
    return [min(ids), max(ids)]


CHECKERS = {"unique-ids": UniqueIdsChecker}
