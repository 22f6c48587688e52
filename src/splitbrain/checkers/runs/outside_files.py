"""Describes the files that nodes wrote outside their data directories, where no disk fault applies.

The end marker of a simulated history lists them by node, under ``outside``. A file is ``recovered`` if
the node changed it during the test, and opened it for reading after a power loss.
"""

from __future__ import annotations

from typing import Final

from splitbrain.checkers.bands import value_of
from splitbrain.history.history import History

EMPTY_DISK: Final = "the disk had no data"
"""Appears in the proof of a power loss that found an empty data directory."""
MISSED_DATA: Final = "the power loss did not affect data outside the data directory"
ADVICE: Final = (
    "make the program store its data in node.data_dir, because a power loss affects only that "
    "directory; check for relative paths and default locations"
)

_NAMES_MAX: Final = 3


def outside_files(history: History, kind: str) -> list[str]:
    """Return the files that any node has ``written`` or ``recovered``."""
    end = next((value_of(op) for op in reversed(history) if op.f == "phase"), {})
    nodes = (end.get("outside") or {}).values()
    return sorted({name for files in nodes for name in files.get(kind, ())})


def is_cause(summary: str) -> bool:
    """Return whether an unknown verdict's summary blames the location of the data."""
    return MISSED_DATA in summary or EMPTY_DISK in summary


def recovered_text(names: list[str]) -> str:
    files = _listed(names)
    return (
        f"{MISSED_DATA}: the program wrote {files}, and reopened that data after a power loss"
    )


def written_text(names: list[str]) -> str:
    return (
        f"the program wrote {_listed(names)} outside node.data_dir; power loss and disk faults "
        "affect only that directory"
    )


def _listed(names: list[str]) -> str:
    text = ", ".join(names[:_NAMES_MAX])
    if len(names) > _NAMES_MAX:
        text += " and other files"
    return text
