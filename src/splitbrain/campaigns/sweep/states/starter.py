"""Writes a check to start from, given what the action does without faults."""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from typing import Final, NamedTuple

from splitbrain.campaigns.sweep.states.leads import StateComparison
from splitbrain.campaigns.sweep.states.tables import Argument, TableName

_TABLES_MAX: Final = 4
_HEAD: Final = """\
expect() {  # NAME BEFORE AFTER COMMAND...
    name=$1 before=$2 after=$3; shift 3
    n=$("$@") || exit 126
    [ "$n" = "$after" ] || [ "$n $SPLITBRAIN_ACT" = "$before unknown" ] || { echo "$name: $n"; exit 1; }
    [ "$n" = "$after" ] && applied=$name || missing=$name
}"""
_TAIL: Final = (
    '[ -z "$applied" ] || [ -z "$missing" ] || { echo "$missing is unchanged"; exit 1; }'
)
_TEMPLATE: Final = """\
# Replace the next line with a query that prints how often the action has taken effect.
n=$(false) || exit 126
[ "$n" = 1 ] || [ "$n $SPLITBRAIN_ACT" = "0 unknown" ]"""


class StarterCheck(NamedTuple):
    """A shell script, and the placeholders that are its arguments."""

    script: str
    arguments: Sequence[str]


def starter_check(comparison: StateComparison, preferred: Sequence[TableName]) -> StarterCheck:
    """Count the rows of the tables that the action changes. The ``preferred`` ones come first."""
    variation, once = comparison.variation, comparison.once
    placeholders: list[str] = []
    lines: list[str] = []
    for name in dict.fromkeys([*preferred, *sorted(once.tables)]):
        table = once.tables.get(name)
        if table is None or name in variation.restless or not variation.includes(name):
            continue
        gained = sum(table.rows.values())
        if gained and table.count_command and len(lines) < _TABLES_MAX:
            sizes = f"{table.size_before} {table.size_before + gained}"
            command = " ".join(_word(word, placeholders) for word in table.count_command)
            lines.append(f"expect {shlex.quote(name.name)} {sizes} {command}")
    if not lines:
        return StarterCheck(_TEMPLATE, ())
    if len(lines) > 1:
        lines.append(_TAIL)
    return StarterCheck("\n".join([_HEAD, *lines]), [f"{{{name}}}" for name in placeholders])


def _word(word: str | Argument, placeholders: list[str]) -> str:
    """Quote a word. A new placeholder becomes the script's next argument."""
    if isinstance(word, str):
        return shlex.quote(word)
    if word.placeholder not in placeholders:
        placeholders.append(word.placeholder)
    number = placeholders.index(word.placeholder) + 1
    variable = f'"${number}"' if number < 10 else f'"${{{number}}}"'
    return word.prefix + variable + (shlex.quote(word.suffix) if word.suffix else "")
