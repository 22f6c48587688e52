"""The witness of a valid verdict: an order of operations that explains each key's results.

    key "x": write 1, write 4 (outcome unknown), read 4, ... 312 more ..., read 9
      valid only if write 4 by process 3 at 1.204 s (timeout) took effect

A long order is shortened to its two ends and the neighbors of operations with an unknown outcome.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

import msgspec

from splitbrain.checkers.result_text import key_prefix
from splitbrain.checkers.time_text import TimeFormat
from splitbrain.checkers.verdict import Result
from splitbrain.results.text import (
    and_list,
    plural,
)

KEYS_MAX: Final = 20
UNSHORTENED_MAX: Final = 16
"""An order with at most this many operations is shown in full."""
END_LENGTH: Final = 3
UNCERTAIN_MAX: Final = 5


def with_witness_text(result: Result) -> Result:
    """Return the result with its witness orders formatted as lines of text."""
    checkers = {name: with_witness_text(inner) for name, inner in result.checkers.items()}
    stats = result.stats
    if "witness" in stats:
        stats = {**stats, "witness": _order_lines(stats["witness"], stats["keys"])}
    return msgspec.structs.replace(result, stats=stats, checkers=checkers)


def witness_lines(result: Result) -> list[str]:
    """Return the witness orders that the checkers of a result found, as lines of text."""
    results = map(with_witness_text, (result, *result.checkers.values()))
    return [line for inner in results for line in inner.stats.get("witness", ())]


def _order_lines(witnesses: Sequence[Mapping[str, Any]], keys: int) -> list[str]:
    """Format the order of each key, starting with the keys that need indeterminate operations."""
    lines: list[str] = []
    for witness in sorted(witnesses, key=lambda witness: not witness["uncertain"])[:KEYS_MAX]:
        order = key_prefix(witness["key"]) + _order_text(witness)
        lines += [order, *_uncertain_lines(witness["uncertain"])]
    unlisted, unexplained = len(witnesses) - KEYS_MAX, keys - len(witnesses)
    if unlisted > 0:
        lines.append(
            f"{plural(unlisted, 'more key')} not shown; use check --witness --json to see all orders"
        )
    if unexplained > 0:
        lines.append(f"no order was found within the budget for {plural(unexplained, 'key')}")
    return lines


def _order_text(witness: Mapping[str, Any]) -> str:
    order = witness["order"]
    uncertain = {operation["op"] for operation in witness["uncertain"]}
    shown_positions = set(range(len(order)))
    if len(order) > UNSHORTENED_MAX:
        uncertain_positions = [
            position for position, (op, _) in enumerate(order) if op in uncertain
        ]
        shown_positions = {*range(END_LENGTH), *range(len(order) - END_LENGTH, len(order))}
        for position in uncertain_positions[:UNCERTAIN_MAX]:
            shown_positions |= {
                max(position - 1, 0),
                position,
                min(position + 1, len(order) - 1),
            }
    steps: list[str] = []
    last_position = -1
    for position in sorted(shown_positions):
        if position > last_position + 1:
            steps.append(f"... {position - last_position - 1} more ...")
        op, what = order[position]
        steps.append(f"{what} (outcome unknown)" if op in uncertain else what)
        last_position = position
    return ", ".join(steps)


def _uncertain_lines(operations: Sequence[Mapping[str, Any]]) -> Iterator[str]:
    needed = [operation for operation in operations if operation["needed"]]
    optional = [operation for operation in operations if not operation["needed"]]
    named = [*needed[:UNCERTAIN_MAX], *optional[:UNCERTAIN_MAX]]
    times = TimeFormat(operation["begin_ns"] for operation in named)
    if needed:
        yield f"  valid only if {_operations_text(needed, times)} took effect"
    if optional:
        yield (
            f"  {_operations_text(optional, times)} took effect in the order shown, but another valid "
            "order may exist in which that is not required"
        )


def _operations_text(operations: Sequence[Mapping[str, Any]], times: TimeFormat) -> str:
    names = [_operation_text(operation, times) for operation in operations[:UNCERTAIN_MAX]]
    unnamed = len(operations) - len(names)
    return and_list([*names, f"{unnamed} more"] if unnamed else names)


def _operation_text(operation: Mapping[str, Any], times: TimeFormat) -> str:
    begin_ns, error = operation["begin_ns"], operation["error"]
    when = times.time_or_event(begin_ns, operation["op"])
    error_text = f" ({error.partition(':')[0]})" if error else ""
    return f"{operation['what']} by process {operation['process']} at {when}{error_text}"
