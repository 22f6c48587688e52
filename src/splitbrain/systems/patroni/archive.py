"""The executable archive with the code of the package ``node``."""

from __future__ import annotations

from typing import Final

from splitbrain import Node
from splitbrain.systems.postgres.archive import pack

ARCHIVE: Final = "node.pyz"
_MAIN: Final = """\
import importlib, sys
importlib.import_module("splitbrain.systems.patroni.node." + sys.argv[1]).main()
"""


def node_command(node: Node, module: str, *arguments: str) -> tuple[str, ...]:
    """Return the command that runs a module of the package ``node``."""
    return (node.python, "-I", "-S", f"{node.config_dir}/{ARCHIVE}", module, *arguments)


def archive_content() -> bytes:
    return pack(_MAIN, "systems/patroni/node/*.py")
