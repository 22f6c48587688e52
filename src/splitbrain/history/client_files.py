"""Recognizes files that each hold some of the clients of one history."""

from __future__ import annotations

import shlex
from collections.abc import Iterable, Mapping
from itertools import islice
from pathlib import Path
from typing import Final

import msgspec

from splitbrain.history.op import NEMESIS, Op

_EVENTS_MAX: Final = 500
_PATHS_MAX: Final = 5


class Footprint(msgspec.Struct, frozen=True):
    """The clients and the keys at the start of a file."""

    clients: frozenset[str]
    keys: frozenset[str]


def footprint_of(history: Iterable[Op], clients: frozenset[str] | None) -> Footprint:
    """Return the footprint. ``clients`` has their names if the processes do not identify them."""
    ops = [op for op in islice(history, _EVENTS_MAX) if op.process != NEMESIS]
    if clients is None:
        clients = frozenset(str((op.ext or {}).get("process", op.process)) for op in ops)
    return Footprint(clients, frozenset(str(op.key) for op in ops))


def advice_to_join(files: Mapping[Path, Footprint]) -> str | None:
    """Return advice if the files share a key, and share no client or have only one each."""
    clients = [client for file in files.values() for client in file.clients]
    keys = [key for file in files.values() for key in file.keys]
    have_one_each = all(len(file.clients) <= 1 for file in files.values())
    are_distinct = len(set(clients)) == len(clients)
    if len(set(keys)) == len(keys) or not (are_distinct or have_one_each):
        return None
    paths = shlex.join(map(str, files)) if len(files) <= _PATHS_MAX else "FILES"
    return (
        f"these {len(files)} files were checked separately, but they look like the clients of "
        "one history. If they are, these verdicts do not apply. Join their records, with times "
        f"from one clock{'' if are_distinct else ' and a distinct process for each client'}, "
        f"and check the result. For files with one record per line: cat {paths} > joined"
    )
