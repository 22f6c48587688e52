"""The files in which a run that is not valid keeps what a bug report needs.

::

    <run>/postmortem/
        nodes.json             a ``NodeRecord`` for each node that splitbrain started
        nodes/n1/config/       the last version of each configuration file of n1
        nodes/n1/data.tar.gz   n1's data directory at the end of the run
        plugins/               the system file or the plugins

These files can contain private data, so splitbrain's CI integrations do not upload them.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Final

import msgspec

POSTMORTEM: Final = "postmortem"
NODE_RECORDS: Final = f"{POSTMORTEM}/nodes.json"
TIMES_SUFFIX: Final = ".times"
"""``logs/n1.times`` has lines ``SIZE TIME``: the log had grown to SIZE bytes at TIME (Unix, in ns)."""


class Postmortem(msgspec.Struct, kw_only=True):
    """Connects a testbed, which is closed before the check, with the verdict of its run.

    Attributes:
        may_fail: makes a quick check of the finished history. A testbed calls it in a thread, if
            the data will be out of reach after the testbed has been closed.
        finish: is set by a testbed when it is closed, and must then be called once. It saves the
            nodes' files in the given run directory, if any, and removes their data.
    """

    may_fail: Callable[[], bool]
    finish: Callable[[Path | None], None] = lambda _: None


class Command(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """How a node was started.

    Attributes:
        variables: the names of the environment variables that its system set. Values are not kept.
        image: its container image, unless that was the default.
    """

    argv: tuple[str, ...]
    variables: tuple[str, ...] = ()
    image: str = ""


class NodeRecord(msgspec.Struct, frozen=True, kw_only=True):
    """What was kept of one node.

    Attributes:
        commands: each distinct way in which it was started, in order.
        omitted: why a file is not in ``data.tar.gz``, by its path. The path ``.`` stands for all
            files that are neither in the archive nor listed.
        large_config: the files that are too large for ``config``, such as a copy of a program.
    """

    commands: tuple[Command, ...]
    omitted: Mapping[str, str] = {}
    large_config: tuple[str, ...] = ()


def node_directory(run: Path, node: str) -> Path:
    return run / POSTMORTEM / "nodes" / node


def data_archive(run: Path, node: str) -> Path:
    return node_directory(run, node) / "data.tar.gz"


def plugin_copies(run: Path, load: Sequence[str]) -> dict[str, Path]:
    """Return where a run keeps the copy of each plugin file.

    >>> [copy.name for copy in plugin_copies(Path(), ["a/db.py", "b/db.py"]).values()]
    ['db.py', '_db.py']
    """
    copies: dict[str, Path] = {}
    for path in dict.fromkeys(load):
        copy = run / POSTMORTEM / "plugins" / os.path.basename(path)
        while copy in copies.values():
            copy = copy.with_name(f"_{copy.name}")
        copies[path] = copy
    return copies
