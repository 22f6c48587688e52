"""Released readers for Porcupine's test data, superseded by ``history.formats.read``."""

from __future__ import annotations

import os
from collections.abc import Callable

from splitbrain.errors import MalformedFile
from splitbrain.history.file_events import FileEvents, in_file_order
from splitbrain.history.formats import gather_kv_text
from splitbrain.history.history import History
from splitbrain.history.jepsen_text import gather_etcd_log
from splitbrain.history.op import Op


def read_etcd_log(path: str | os.PathLike[str]) -> History:
    return in_file_order(gather_etcd_log(path))


def read_kv_text(path: str | os.PathLike[str]) -> History:
    return in_file_order(gather_kv_text(path))


def history_of_lines(
    path: str | os.PathLike[str], text: str, parse: Callable[[str], Op]
) -> History:
    """Parse a history with one event per line. ``parse`` must raise ValueError for a bad line."""
    ops: list[Op] = []
    lines: list[int] = []
    for number, line in enumerate(text.splitlines(), start=1):
        if line.strip():
            try:
                ops.append(parse(line))
            except ValueError as error:
                raise MalformedFile(path, number, str(error)) from None
            lines.append(number)
    return in_file_order(FileEvents(path=path, ops=ops, line_at=lines.__getitem__))
