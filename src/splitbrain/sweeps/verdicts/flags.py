"""The names by which a verdict refers to options, which differ between the command and pytest."""

from __future__ import annotations

from typing import Final, NamedTuple


class Flags(NamedTuple):
    verbose: str
    depth: str
    dry_run: str
    minutes: str
    nemesis: str
    exclude: str
    writable: str


COMMAND_FLAGS: Final = Flags(
    "--verbose", "--depth", "--dry-run", "--minutes", "--nemesis", "--exclude", "--writable"
)
PYTEST_FLAGS: Final = Flags(
    "-v",
    "--splitbrain-depth",
    "--splitbrain-dry-run",
    "minutes in the marker",
    "nemesis in the marker",
    "--splitbrain-exclude",
    "--splitbrain-writable",
)
