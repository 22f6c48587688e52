"""Writes and reads the part of a power loss's proof that describes the discarded data.

Histories have these facts only as text, so the wording is frozen.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final

_NAMES_MAX: Final = 3
_DISCARDED: Final = re.compile(r"\blost unsynced changes to .*\d bytes?")


def discarded_text(files: Sequence[str], size: int) -> str:
    count = "1 file" if len(files) == 1 else f"{len(files)} files"
    names = ", ".join(files[:_NAMES_MAX])
    more = " ..." if len(files) > _NAMES_MAX else ""
    return f"lost unsynced changes to {count} ({names}{more}), {size:,} bytes"


def discarded_in(observed: str) -> str:
    """Return the ``discarded_text`` within a proof, or "" if no data was lost."""
    match = _DISCARDED.search(observed)
    return match[0] if match else ""
