"""The commands with which faults list or erase a node's data directory on its own machine.

A node may have linked or mounted the user's files into that directory, so the commands run
``env.removal`` there. An image may have no Python, so containers use ``find`` instead. A container
whose data is erased mounts nothing but its own volume and splitbrain's files.
"""

from __future__ import annotations

from typing import Final

from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.substrate_traits import traits_of
from splitbrain.contracts.testbed import Node
from splitbrain.env import removal

_PYTHON: Final = 'python=$2; [ -x "$python" ] || python=python3; "$python" -ISc "$3"'
"""On SSH hosts, the node's own Python is installed only if its program needs it."""
_CONFIRM_ERASED: Final = 'sync "$1" && [ -z "$(ls -A "$1")" ]'
"""The directory is synced, so that a power loss cannot restore the old data."""


def shares_files(spec: TestSpec) -> bool:
    """Return whether the nodes use the same file system as other programs on their machines."""
    traits = traits_of(spec.substrate)
    return not (traits.is_simulated or traits.builds_images)


def erase_command(spec: TestSpec, node: Node) -> tuple[str, ...]:
    if not shares_files(spec):
        script = f'find "$1" -xdev -mindepth 1 -delete && {_CONFIRM_ERASED}'
        return ("sh", "-c", script, "sh", node.data_dir)
    return _with_python(f'{_PYTHON} empty "$1" && {_CONFIRM_ERASED}', node)


def list_command(spec: TestSpec, node: Node) -> tuple[str, ...]:
    """The command prints the paths of the non-empty files, which may be relative."""
    if not shares_files(spec):
        return ("find", node.data_dir, "-type", "f", "-size", "+0")
    return _with_python(f'{_PYTHON} list "$1"', node)


def _with_python(script: str, node: Node) -> tuple[str, ...]:
    return ("sh", "-c", script, "sh", node.data_dir, node.python, removal.source())
