"""Chooses whether a history is checked whole or in parts, for files, stored runs and live runs.

The whole check is several times faster, and its statistics are exact, so it comes first if it
should fit in memory. Both ways give the same verdict. A wrong estimate therefore only costs time,
because the other way follows if the first runs out of memory or finds no independent parts.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final, Literal, Protocol, TypeVar

from splitbrain.checkers.budget import Budget, BudgetExhausted
from splitbrain.checkers.verdict import UNKNOWN, Result
from splitbrain.env.memory import release_free_memory
from splitbrain.history import streaming
from splitbrain.history.excerpt import Unsplittable

Way = Literal["whole", "parts"]

SMALL_BYTES = 2_000_000
"""A smaller history fits in one block of events, so parts would save nothing."""
_ERROR_MAX: Final = 8
"""If a check exceeds its estimate by more than this factor, the cause is its search."""

# The peak memory of a whole check per byte of the file: the most that was measured on valid and
# invalid histories, rounded up.
_BY_FORMAT: Final = {"jsonl": 12, "edn": 16}
_OTHER_FORMATS: Final = 16
_BY_TRANSACTIONS: Final = {"rw-register": 40, "predicate": 45}
_IN_COLUMNS: Final = 8


class _Outcome(Protocol):
    @property
    def result(self) -> Result: ...


Outcome = TypeVar("Outcome", bound=_Outcome)


def estimated_bytes(size: int, format_: str, model: str | None) -> int:
    """Estimate the memory for checking a file of ``size`` bytes whole."""
    if model == "list-append" and format_ in ("jsonl", "edn"):
        return size * _IN_COLUMNS
    if model is not None and model in _BY_TRANSACTIONS:
        return size * _BY_TRANSACTIONS[model]
    return size * _BY_FORMAT.get(format_, _OTHER_FORMATS)


def choose_ways(
    file: str | os.PathLike[str],
    memory_bytes: int | None,
    format_: str = "jsonl",
    model: str | None = None,
) -> tuple[Way, ...]:
    """Return the ways to check a history, in the order in which to try them.

    Args:
        memory_bytes: the memory that the check may use, or None for a test that is being run. That
            uses parts as soon as its history is long, because they can be checked before it ends.
    """
    if memory_bytes is None:
        return ("parts", "whole") if streaming.is_long(file) else ("whole",)
    size = streaming.size_of(file)
    estimate = estimated_bytes(size, format_, model)
    if size < SMALL_BYTES or estimate * _ERROR_MAX < memory_bytes:
        return ("whole",)
    return ("whole", "parts") if estimate <= memory_bytes else ("parts", "whole")


def try_ways(
    path: Path,
    ways: Sequence[Way],
    budget: Budget,
    notes: list[str],
    *,
    whole: Callable[[], Outcome],
    in_parts: Callable[[], Outcome],
) -> Outcome:
    """Return the outcome of the first way that works, and add to ``notes`` why others did not.

    Raises:
        BudgetExhausted: time ran out, or no way fits in memory.
    """
    for way in ways:
        try:
            outcome = whole() if way == "whole" else in_parts()
            # A part that exceeds the memory would do so in the whole history as well.
            is_final = way == "parts" or way == ways[-1]
            if is_final or not _ran_out_of_memory(outcome.result, budget):
                return outcome
            del outcome
        except Unsplittable as reason:
            notes.append(f"{path}: this history cannot be checked in parts, because {reason}")
        except BudgetExhausted as spent:
            if str(spent) != "memory":
                raise
        release_free_memory()
    raise BudgetExhausted("memory")


def _ran_out_of_memory(result: Result, budget: Budget) -> bool:
    """Whether a checker reached a limit of its budget although most of the time is left."""
    if result.verdict != UNKNOWN or budget.remaining_s() < budget.seconds / 2:
        return False
    return any(part.reason == "budget" for part in (result, *result.checkers.values()))
