"""Read-modify-write by compare-and-swap: read, compute, swap, and retry if another client was faster.

    a list    [1, 2]  ->  [1, 2, 3]      an element added to a set
    a number  41      ->  42             the next id
    a text    "ab"    ->  "abc"          an append

An attempt whose compare-and-swap was refused by a mismatch certainly changed nothing, so it may be
repeated.  An attempt with an unknown outcome is not: its change may have happened, and would happen
twice.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from splitbrain.contracts.workload import Kv
from splitbrain.errors import UNTOLD, Definite
from splitbrain.workloads.clients import of_kind

CONTENDED: Final = "contended"
"""The code if other clients were faster in every attempt; that is an answer, and no refusal."""


async def change(
    session: Kv, key: str, alter: Callable[[Any], Any], *, kind: type = object, tries: int
) -> Any:
    """Replace the value of ``key`` (None if absent) by the result of ``alter``; return the new value.

    Args:
        session: with the system.
        key: whose value to change.
        alter: computes the new value, and must not modify the old one, which the system compares.
        kind: of the key's values.
        tries: compare-and-swaps, at least 1.

    Raises:
        Definite: ``contended`` if each attempt met another value; or the session refused.
        Undecodable: the key holds a value of another kind.
        Exception: the outcome is unknown; the change may have happened.
    """
    current = await session.get(key)
    for _ in range(tries):
        new_value = alter(of_kind(current, kind, key))
        try:
            await session.cas(key, current, new_value)
        except Definite as refusal:
            if refusal.code != "cas-mismatch":
                raise
            is_untold = refusal.observed is UNTOLD
            current = await session.get(key) if is_untold else refusal.observed
        else:
            return new_value
    raise Definite(CONTENDED, f"another value each of {tries} times")
