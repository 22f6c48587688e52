"""Formats numbers and counts. It imports nothing, so that commands can start quickly."""

from __future__ import annotations


def count(number: int | float) -> str:
    """Format a number with thousands separators and at most two decimals."""
    if isinstance(number, float) and not number.is_integer():
        return f"{number:,.2f}".rstrip("0").rstrip(".")
    return f"{int(number):,}"


def plural(number: int, noun: str, nouns: str | None = None) -> str:
    """``1 kill``, ``2 kills``."""
    return f"{count(number)} {noun if number == 1 else nouns or noun + 's'}"
