"""``write-skew``: at least one member of each pair is always on.

A transaction switches one member off only after reading that the other is on.  Two concurrent
transactions, each with its own snapshot, can switch both off.  Snapshot isolation allows this, so
at that level it is only counted in ``stats.lawful``.  In a serializable system it is a
``write-skew`` anomaly.

A successful ``read`` of a pair returns [on, on], with one flag for each member.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping
from typing import Any

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.observations import (
    successful_reads,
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
from splitbrain.history.history import History, freeze


@declare_scope("key", prefixes=True)
class WriteSkewChecker:
    """One member of each pair is on, unless the isolation level allows write skew.

    Args:
        lawful: whether the isolation level allows write skew.
    """

    def __init__(self, *, lawful: bool) -> None:
        self.lawful = lawful

    def check(self, history: History, options: Mapping[str, Any], budget: Budget) -> Result:
        reads = list(acknowledged(history, "read"))
        anomalies, leaves_of = [], defaultdict(list)
        for invoke, end in acknowledged(history, "leave"):
            leaves_of[freeze(invoke.key)].append(end)
        for invoke, end in reads:
            if not any(end.value):
                leaves = [op for op in leaves_of[freeze(invoke.key)] if op.index < end.index][
                    -2:
                ]
                steps = [
                    *(
                        process_step(
                            op,
                            "committed a transaction to switch off one "
                            "of the two flags in the pair",
                        )
                        for op in leaves
                    ),
                    process_step(
                        end,
                        "read that both flags in the pair were off, but "
                        "at least one must always stay on",
                    ),
                ]
                anomalies.append(
                    anomaly_from_steps(
                        "write-skew", steps, *leaves, end, key=invoke.key, noun="pair"
                    )
                )
        stats: dict[str, Any] = {"reads": len(reads), "both_off": len(anomalies)}
        summary = summarize("no write skew occurred", f"{counted(len(reads), 'read')} of pairs")
        if self.lawful and anomalies:
            summary = summarize(
                "write skew occurred, which the isolation level allows",
                f"{len(anomalies):,} of {counted(len(reads), 'read')} observed it",
            )
            stats["lawful"] = {"write-skew": len(anomalies)}
            anomalies = []
        observed = [successful_reads(len(reads))]
        return result("write-skew", anomalies, stats, summary, observations=observed)


CHECKERS = {"write-skew": WriteSkewChecker}
