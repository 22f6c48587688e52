"""Replaces the operating system's randomness, on which ``random``, ``secrets`` and ``uuid`` build."""

from __future__ import annotations

import _random
import os
import sys
from typing import Any, Final

from splitbrain.guest import scheduler
from splitbrain.guest.patching import replace, replace_functions

_stream: Final = _random.Random(0)
_LOCAL_KEYS: Final = ("multiprocessing.process", "opentelemetry.context")
"""Modules whose random keys never leave a simulated process, so that nodes may share them."""


def _draw(bits: int) -> int:
    if not scheduler.state.now_ns:
        callers = sys._getframe(2), sys._getframe(3)
        if all(caller.f_globals.get("__name__") not in _LOCAL_KEYS for caller in callers):
            scheduler.state.early_calls += 1
    return _stream.getrandbits(bits)


def _random_bytes(size: int, flags: int = 0) -> bytes:
    if size < 0:
        raise ValueError("negative argument not allowed")
    return _draw(8 * size).to_bytes(size, "little")


def install() -> None:
    replace_functions(os, urandom=_random_bytes, getrandom=_random_bytes)
    sys.modules["_uuid"] = None  # type: ignore[assignment] # it reads the clock and the MAC address

    import random

    seed_from = random.Random.seed

    def seed(self: random.Random, a: Any = None, version: int = 2) -> None:
        seed_from(self, _draw(128) if a is None else a, version)

    replace(random.Random, seed=seed)
    replace(random, seed=vars(random)["_inst"].seed)  # it was bound to the original method


def seed(value: int) -> None:
    """Give this process its own streams."""
    import random
    import uuid

    _stream.seed(value)
    vars(random)["_inst"].seed()
    replace(uuid, _node=_stream.getrandbits(48) | 1 << 40)
