"""The placeholders in the commands, variables and files of a stack."""

from __future__ import annotations

import re
import shlex
from collections.abc import Callable, Sequence
from typing import Final

NODE_PLACEHOLDERS: Final = ("host", "port", "node", "data", "config", "python")
SERVICE_FIELDS: Final = ("host", "port", "user", "password", "addresses")
REPLICATION_FIELDS: Final = ("primary", "replica")
"""The URLs of the first and the second node of a system with several."""

_NAME: Final = r"[A-Za-z_][\w.-]*"
_PLACEHOLDER: Final = re.compile(rf"\{{(\{{{_NAME}\}})\}}|(?<!\$)\{{({_NAME})\}}")
_SHELL_WORD: Final = re.compile(r"&&?|\|\|?|;|\d?>>?(&\d)?|<|\$\{?[A-Z_]+\}?")


def placeholders(text: str) -> list[str]:
    """Return the names of the placeholders in a text.

    >>> placeholders('{db.port} {{literal}} ${HOME} {"a": {"b": {port}}}')
    ['db.port', 'port']
    """
    return [name for _, name in _PLACEHOLDER.findall(text) if name]


def expand(text: str, value_of: Callable[[str], str]) -> str:
    """Replace the placeholders. Their values are not expanded again.

    >>> expand("{db} {{db}}", str.upper)
    'DB {db}'
    """
    return _PLACEHOLDER.sub(lambda match: match[1] or value_of(match[2]), text)


def words_of(command: str | Sequence[str]) -> tuple[str, ...]:
    """Split a command into arguments, or raise ValueError if it needs a shell."""
    if not isinstance(command, str):
        return tuple(map(str, command))
    words = shlex.split(command)
    for position, word in enumerate(words):
        sets_variable = position == 0 and re.match(r"\w+=", word) is not None
        if _SHELL_WORD.fullmatch(word) or sets_variable:
            raise ValueError(f"{word!r} needs a shell. Use a placeholder, env, or sh -c '...'")
    return tuple(words)
