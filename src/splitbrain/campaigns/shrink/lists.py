"""Delta debugging: removes elements from a list as long as a property holds."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TypeVar

T = TypeVar("T")


def minimize(
    items: Sequence[T], holds: Callable[[tuple[T, ...]], bool], *, min_count: int = 0
) -> tuple[T, ...]:
    """A minimal subsequence of the items for which ``holds`` is still true.

    No single item of the result can be left out, unless ``holds`` depends on more than its argument,
    or returns False because its time is over.  Zeller and Hildebrandt, "Simplifying and Isolating
    Failure-Inducing Input" (2002), without the tests of single chunks, for which the property seldom
    holds: here chunks are left out from the end of the list, after a first test of the empty list.

    >>> minimize(range(100), lambda part: 17 in part and 60 in part)
    (17, 60)

    Args:
        items: ``holds`` is true for all of them together; that is not tested.
        holds: the property.
        min_count: the minimum number of items in the result.
    """
    kept = tuple(items)
    if kept and not min_count and holds(()):
        return ()
    size = (len(kept) + 1) // 2
    while size and len(kept) > min_count:
        end, old_count = len(kept), len(kept)
        while end > 0:
            begin = max(0, end - size)
            shorter = kept[:begin] + kept[end:]
            if len(shorter) >= max(min_count, 1) and holds(shorter):
                kept = shorter
            end = begin
        if size > 1:
            size = (min(size, len(kept)) + 1) // 2
        elif len(kept) == old_count:
            break
    return kept
