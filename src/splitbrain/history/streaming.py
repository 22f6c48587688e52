"""Reads a long history in blocks, if its events need neither sorting nor repairs.

Any other file is ``Unsplittable``. ``formats.read`` then reads it whole, or explains what is wrong.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence
from pathlib import Path

import msgspec

from splitbrain.errors import MalformedFile
from splitbrain.history.edn import gather_edn_blocks
from splitbrain.history.edn_data import EdnError
from splitbrain.history.event_order import is_file_order
from splitbrain.history.excerpt import Unsplittable
from splitbrain.history.file_events import FileEvents
from splitbrain.history.independent import DETECTED, detect_tuples, split_tuples
from splitbrain.history.jsonl import gather_blocks
from splitbrain.history.op import Op

LONG_BYTES = 48_000_000
"""A larger history is checked in parts. This is about 200,000 operations or 100,000 transactions."""

_READERS = {"jsonl": gather_blocks, "edn": gather_edn_blocks}


def is_long(path: str | os.PathLike[str]) -> bool:
    return Path(path).is_file() and Path(path).stat().st_size > LONG_BYTES


class Blocks:
    """The events of a file, indexed by position. The arguments are those of ``formats.read``.

    Attributes:
        notes: messages about what has been read so far.
    """

    def __init__(
        self,
        path: str | os.PathLike[str],
        format_: str = "jsonl",
        independent: bool | None = False,
    ) -> None:
        if format_ not in _READERS:
            raise Unsplittable(f"it is in the {format_} format")
        self._source, self._independent = _READERS[format_](path), independent
        self.notes: tuple[str, ...] = ()

    def __iter__(self) -> Iterator[Sequence[Op]]:
        indexes: list[int] = []
        times: list[int] = []
        count = 0
        try:
            for block in self._source:
                self.notes += block.notes
                if not block.ops:
                    continue
                indexes = [*indexes[-1:], *(block.indexes or [op.index for op in block.ops])]
                times = times[-1:] + [op.time_ns for op in block.ops]
                if not is_file_order(indexes, times):
                    raise Unsplittable(
                        "its events are out of order, or have equal times and no indexes"
                    )
                ops = self._with_keys(block).ops
                if (ops[0].index, ops[-1].index) != (count, count + len(ops) - 1):
                    for index, op in enumerate(ops, start=count):
                        msgspec.structs.force_setattr(op, "index", index)
                count += len(ops)
                yield ops
        except (msgspec.MsgspecError, UnicodeError, EdnError, MalformedFile, OSError) as error:
            raise Unsplittable(
                f"it has an irregular line after event {count:,}: {error}"
            ) from error

    def _with_keys(self, block: FileEvents) -> FileEvents:
        if self._independent is None:
            self._independent = detect_tuples(block)
            if self._independent:
                self.notes += (f"{block.path}: {DETECTED}",)
        return split_tuples(block) if self._independent else block
