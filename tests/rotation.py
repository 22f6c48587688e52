"""Divides the cases of each deep test among the days of a week.

Every function runs in every rotation. One with more than seven cases runs a seventh of them, and
one with fewer runs a single case. Any seven consecutive rotations therefore run every case.
"""

from __future__ import annotations

import zlib
from collections.abc import Collection

import pytest

DAYS = 7


def cases_for(rotation: int, cases: Collection[str]) -> list[str]:
    """Return the IDs that run in this rotation, given those of all cases of one function."""
    # In their original order, every seventh case could lie in the same column of a matrix.
    shuffled = sorted(cases, key=lambda case: (zlib.crc32(case.encode()), case))
    day = rotation % DAYS
    return shuffled[day::DAYS] or [shuffled[day % len(shuffled)]]


def deep_seeds(seeds: range, *others: object) -> list[object]:
    """Split a long range of seeds into one deep case for each day, with any other parameters."""
    parts = [
        seeds[len(seeds) * day // DAYS : len(seeds) * (day + 1) // DAYS] for day in range(DAYS)
    ]
    return [
        pytest.param(part, *others, marks=pytest.mark.deep, id=f"{part[0]}..{part[-1]}")
        for part in parts
    ]
