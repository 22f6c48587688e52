"""Reads a long history in blocks, if its events need neither sorting nor repairs.

Any other file is ``Unsplittable``. ``formats.read`` then reads it whole, or explains what is wrong.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence
from pathlib import Path

import msgspec

from splitbrain.errors import MalformedFile
from splitbrain.history.edn_data import EdnError
from splitbrain.history.event_order import is_file_order
from splitbrain.history.excerpt import Unsplittable
from splitbrain.history.field_map import NO_FIELDS, FieldMap
from splitbrain.history.file_events import FileEvents
from splitbrain.history.foreign_json import find_time_field
from splitbrain.history.formats import read_blocks
from splitbrain.history.independent import DETECTED, detect_tuples, split_tuples
from splitbrain.history.op import Op

LONG_BYTES = 48_000_000
"""A run with a larger history is checked in parts. This is about 200,000 operations."""


def size_of(path: str | os.PathLike[str]) -> int:
    """Return the size of a history file, or 0 if it is missing or is a directory."""
    return Path(path).stat().st_size if Path(path).is_file() else 0


def is_long(path: str | os.PathLike[str]) -> bool:
    return size_of(path) > LONG_BYTES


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
        fields: FieldMap = NO_FIELDS,
    ) -> None:
        self._source = read_blocks(path, format_, fields)
        self._independent = independent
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
                first = block.ops[0]
                if first.time_ns == -1 and find_time_field(first.ext or {}):
                    raise Unsplittable("its times are not in the field time or time_ns")
                # The last event of the previous block is kept, to check the order between blocks.
                block_indexes = block.indexes or [op.index for op in block.ops]
                indexes = [*indexes[-1:], *block_indexes]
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
