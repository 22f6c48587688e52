"""The files of ``up --spec`` in the cluster's directory.

DIR/cluster.json   the stores that exist, and the settings that cannot change
DIR/state.json     the last observed state of the cluster, for ``--dry-run``
"""

from __future__ import annotations

import contextlib
from pathlib import Path
from typing import Any

import msgspec

from splitbrain.contracts.documents import line_index, line_of
from splitbrain.env.nesting import decode_record
from splitbrain.errors import MalformedFile, RequestError
from splitbrain.history.text import read_text
from splitbrain.systems.minitikv.reconcile.spec import ClusterSpec, InvalidSpec, check_change
from splitbrain.systems.minitikv.reconcile.state import ClusterState


class Record(msgspec.Struct, kw_only=True):
    """``cluster.json``.

    Attributes:
        fixed: the settings that cannot change, see ``spec.FIXED``.
        stores: names of the existing stores.
        last: the highest number that a store has had.
    """

    mode: str
    fixed: dict[str, Any]
    stores: list[str]
    last: int

    def check(self, path: Path, spec: ClusterSpec) -> None:
        """Refuse a specification that this cluster cannot follow; ``path`` is its file."""
        stored_spec = msgspec.convert({"stores": 99, **self.fixed}, ClusterSpec)
        try:
            check_change(stored_spec, spec)
        except InvalidSpec as error:
            line = line_of(line_index(read_text(path)), error.path)
            raise MalformedFile(path, line, str(error)) from error


def read_record(directory: Path) -> Record | None:
    """The record of the cluster in the directory; None: it holds none."""
    path = directory / "cluster.json"
    try:
        return decode_record(path.read_bytes(), Record)
    except FileNotFoundError:
        return None
    except (OSError, msgspec.MsgspecError) as error:
        raise RequestError(f"{path}: {error}; choose another --dir") from error


def write_record(directory: Path, record: Record) -> None:
    _write(directory / "cluster.json", record)


def read_state(directory: Path | None) -> ClusterState:
    """The last observed state; an empty one if it cannot be read."""
    if directory is not None:
        with contextlib.suppress(OSError, msgspec.MsgspecError):
            data = (directory / "state.json").read_bytes()
            return decode_record(data, ClusterState)
    return ClusterState()


def write_state(directory: Path, state: ClusterState) -> None:
    _write(directory / "state.json", state)


def _write(path: Path, value: msgspec.Struct) -> None:
    """Replace the file atomically, so that no reader finds half of it."""
    new_path = path.with_suffix(".new")
    new_path.write_bytes(msgspec.json.encode(value) + b"\n")
    new_path.replace(path)
