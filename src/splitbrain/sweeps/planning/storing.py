"""Finds the programs that keep data in files, which are killed after they reply. It does no I/O.

Such a kill would wrongly fail a mock that keeps its state in memory. Web servers create temporary
files and PID files even for a mock, so not every change counts.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final

from splitbrain.sweeps.calls import CLIENT, Observed

_RUNTIME_FILE: Final = re.compile(r"^(?:/var)?/(?:tmp|run)/|\bpid$")


def storing_programs(calls: Sequence[Observed], given_data: frozenset[str]) -> frozenset[str]:
    """Return those that change a file during an action, or leave one behind.

    Those in ``given_data`` count whatever they do, because they may save their state only at exit.
    """
    changes = [call for call in calls if call.shows_storage and call.node != CLIENT]
    acting = {call.name.caller for call in changes if call.is_in_action and not call.is_idle}
    keeping = {caller for caller, name in _remaining(changes) if not _RUNTIME_FILE.search(name)}
    return given_data | acting | keeping


def _remaining(changes: Sequence[Observed]) -> set[tuple[str, str]]:
    """Return the callers and names of the files that these changes leave."""
    files = set[tuple[str, str]]()
    for call in changes:
        caller = call.name.caller
        names = call.name.signature.split(" ")  # a masked name has no spaces
        if call.change in ("delete", "rename"):
            files.discard((caller, names[1]))
        if call.change not in ("delete", "mkdir", "chmod", "sync"):
            files.add((caller, names[-1]))
    return files
