"""Describes the files that nodes wrote outside their data directories, where no disk fault applies.

The end marker of a simulated history lists them by node, under ``outside``. A file is ``recovered`` if
the node changed it during the test, and opened it for reading after a power loss.
"""

from __future__ import annotations

from typing import Final

from splitbrain.checkers.bands import value_of
from splitbrain.checkers.statement import Statement
from splitbrain.history.history import History

EMPTY_DISK: Final = "the disk had no data"
"""Appears in the proof of a power loss that found an empty data directory.  Stored histories
contain this exact text."""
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


def found_empty_disk(observed: str) -> bool:
    """Return whether a proof of effect, as the history records it, shows an empty data directory."""
    return EMPTY_DISK in observed


def recovered_statement(names: list[str]) -> Statement:
    statement = Statement(
        headline="the power loss did not affect data outside the data directory",
        conditions=("misplaced-data",),
    )
    detail = f"the program wrote {_listed(names)}, and reopened that data after a power loss"
    return statement.with_detail(detail, ": ")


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
