"""Reduces log lines to templates, so that lines from one logging statement count as the same.

A template depends only on its own line. Worker processes and later hunts therefore agree on it,
which would not be true of a clustering algorithm such as Drain.
"""

from __future__ import annotations

import re
from collections.abc import Iterable

MASK = "*"
_LINE_MAX = 1000
_WORDS_MAX = 24
_PHRASE_WORDS = range(2, 9)
_PHRASE_LENGTH_MIN = 12

_JSON_MESSAGE = re.compile(r'^\{.*?"(?:msg|message)":\s*"((?:[^"\\]|\\.)*)')
_VALUES = re.compile(r"""(?<!\w)'[^']*'|"[^"]*"|\[[^\[\]]*\]|\{.*|\([^()]*\)""")
_VARIABLE = re.compile(r"[\d/@=*]|^\W+$|^(?:Mon|Tue|Wed|Thu|Fri|Sat|Sun),?$")
_MONTHS = frozenset("Jan Feb Mar Apr May Jun Jul Aug Sep Oct Nov Dec".split())  # noqa: SIM905
_PHRASE = re.compile(r"(?<!\S)[A-Za-z][A-Za-z'-]*(?: [A-Za-z][A-Za-z'-]*)+(?![^\s:,.;])")


def template_of(line: str) -> str:
    """Mask the variable parts of a line. Return "" for a stack frame or a line without words.

    >>> template_of("2026-01-05 10:15:02 INFO raft: 8e9e05c5 became leader at term 7")
    'INFO raft: * became leader at term'
    >>> template_of('{"t":"2026-01-05","msg":"Rollback complete","attr":{"ops":12}}')
    'Rollback complete'
    """
    line = line[:_LINE_MAX]
    if line[:1].isspace():
        return ""
    if message := _JSON_MESSAGE.match(line):
        line = message[1]
    words: list[str] = []
    for word in _VALUES.sub(f" {MASK} ", line).split():
        if not (word in _MONTHS or _VARIABLE.search(word)):
            words.append(word)
        elif words and words[-1] != MASK:
            words.append(MASK)
    return " ".join(words[:_WORDS_MAX]).removesuffix(f" {MASK}")


def templates_of(lines: Iterable[str], most: int) -> set[str]:
    """Return the first ``most`` distinct templates of the lines."""
    templates: set[str] = set()
    for template in filter(None, map(template_of, lines)):
        templates.add(template)
        if len(templates) == most:
            break
    return templates


def pattern_of(template: str) -> str:
    """Return a regular expression that finds the template's lines, or "" if it has no phrase.

    The expression is the longest run of plain words, so it is readable in a command.

    >>> pattern_of("INFO raft: * became leader at term"), pattern_of("INFO * done")
    ('became +leader +at +term', '')
    """
    words = max(_PHRASE.findall(template), key=len, default="").split()[-_PHRASE_WORDS[-1] :]
    is_specific = len(words) in _PHRASE_WORDS and len(" ".join(words)) >= _PHRASE_LENGTH_MIN
    return " +".join(words) if is_specific else ""
