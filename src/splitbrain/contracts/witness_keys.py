"""How a workload writes and reads its witness keys. See ``checkers.runs.witness_keys``."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple

import msgspec

FIRST_KEY: Final = 80_000_000
"""Every witness key that is not ``reserved`` is at least this. No run reaches it, and it fits
eight digits in a key's name."""

KEYS_END: Final = 2 * (2**10 * 3**2 * 5**4 * 7)
"""The witness keys count down from here. If a client maps keys to a round number of slots, they get
the last slots, whereas the workload's keys count up from the first."""

NO_WITNESS: Final = "no-witness"
"""The error code with which a workload's client rejects witness keys, so that none is retried."""


class WitnessRequest(NamedTuple):
    """An operation of the workload's client."""

    f: str
    key: Any = None
    value: Any = None
    ext: Mapping[str, Any] | None = None


class WitnessOperations(NamedTuple):
    """The write of one witness key, its read, and the value with which that read must complete."""

    write: WitnessRequest
    read: WitnessRequest
    result: Any


class WitnessPlan(msgspec.Struct, frozen=True, kw_only=True):
    """The witness keys of a test.

    Attributes:
        operations: returns the operations for a key.
        catch_up_s: how long a replica may lag, or None if reads must be current.
        reads_consume: whether a read removes the value, as in a queue.
        why_not: if set, the reason why the test cannot use any other keys than its own.
        reserved: the witness keys of a workload of registers, which its generators must skip. They
            follow the keys that it can reach, so that it normally uses the same keys as without
            them. They are small, because a simple store may use a key as an offset in a file.
        own_keys: how many of the workload's keys to compare with the witness keys, in case the
            system stores two keys in one place.
        is_requested: whether the user set ``check-durability=true``, so that no key may expire.
        client, checkers: those of the workload that made this plan. A plugin that replaces them
            may store data differently or promise less, so it does not inherit the plan.
        generator: that of the same workload. A plugin that replaces it chooses its own keys, so it
            inherits the plan only on request.
    """

    operations: Callable[[int], WitnessOperations]
    count: int
    catch_up_s: float | None
    reads_consume: bool = False
    why_not: str = ""
    reserved: range = range(0)
    own_keys: int = 0
    is_requested: bool = False
    generator: Any
    client: Any
    checkers: Mapping[str, Any]
