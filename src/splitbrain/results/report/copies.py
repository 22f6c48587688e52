"""Operations for copying out of a page, as JSON lines and as Jepsen's EDN.

Hidden and bidirectional characters are escaped, so that the copy has what was recorded, and no
character can affect the page or a terminal.  Long values are shortened as everywhere on a page; the
last lines name the shortened operations, and say how many are missing.

    >>> op = Op(index=3, time_ns=12, process=0, type="ok", f="read", key="x", value=3)
    >>> print(edn_lines([op]))
    {:index 3, :time 12, :type :ok, :process 0, :f :read, :value ["x" 3], :independent true}
    >>> print(edn_lines([op] * 3, budget=100).splitlines()[-1])
    ; 2 more operations are too long for a copy: see history.jsonl
"""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence

import msgspec
from markupsafe import Markup

from splitbrain.history.edn_ops import line_of_op, unmarked
from splitbrain.history.op import Op
from splitbrain.results.report.embed import script_json
from splitbrain.results.report.size_limits import abbreviate_op
from splitbrain.results.text import count, plural, visible

TEXT_MAX = 60_000
"""Characters of one copy; its last line counts the operations that do not fit."""

VALUE_MAX = 20_000
"""Bytes of one operation's value in a copy."""

_NAMED_MAX = 12


def lines_in_history(indexes: Sequence[int]) -> str:
    """The lines of the history with these events: ``history.jsonl, lines 5 and 9``."""
    lines = [count(index + 1) for index in dict.fromkeys(indexes)]
    unlisted = len(lines) - _NAMED_MAX
    listed = lines if unlisted <= 0 else [*lines[:_NAMED_MAX], f"{count(unlisted)} more"]
    listing = ", ".join(listed[:-1]) + (" and " if listed[1:] else "") + listed[-1]
    return f"history.jsonl, {'line' if len(lines) == 1 else 'lines'} {listing}"


def json_lines(ops: Sequence[Op], budget: int = TEXT_MAX, value_max: int = VALUE_MAX) -> str:
    """One JSON object per line, as in history.jsonl; values have at most ``value_max`` bytes."""
    return "\n".join(_copy_lines(ops, _json_line, "#", budget, value_max))


def edn_lines(ops: Sequence[Op], budget: int = TEXT_MAX, value_max: int = VALUE_MAX) -> str:
    """One EDN map per line, as in ``history.edn``; values have at most ``value_max`` bytes."""
    return "\n".join(
        _copy_lines(ops, lambda op: _escape_hidden(line_of_op(op)), ";", budget, value_max)
    )


def json_script(
    ops: Sequence[Op], budget: int = TEXT_MAX, value_max: int = VALUE_MAX
) -> Markup:
    """The operations of ``json_lines`` as an array for a ``<script>`` element."""
    lines = _copy_lines(ops, _json_line, "#", budget, value_max)
    operations = [json.loads(line) for line in lines if not line.startswith("#")]
    notes = [{"note": line[2:]} for line in lines if line.startswith("#")]
    return script_json(operations + notes)


def _json_line(op: Op) -> str:
    plain = msgspec.to_builtins(op, enc_hook=repr)
    return json.dumps(plain, separators=(",", ":"), default=repr)


def _copy_lines(
    ops: Sequence[Op], line_of: Callable[[Op], str], comment: str, budget: int, value_max: int
) -> list[str]:
    copied: list[str] = []
    shortened: list[int] = []
    for op in ops:
        short_op = abbreviate_op(op, value_max)
        # Drop the marks of the original format, which do not hold for a shortened operation.
        line = line_of(op if short_op is op else unmarked(short_op))
        budget -= len(line) + 1
        if budget < 0:
            break
        copied.append(line)
        if short_op is not op:
            shortened.append(op.index)
    left_out = len(ops) - len(copied)
    if shortened:
        count_text = plural(len(shortened), "operation")
        copied.append(
            f"{comment} {count_text} shortened here, in full in {lines_in_history(shortened)}"
        )
    if left_out:
        verb_phrase = "operation is" if left_out == 1 else "operations are"
        copied.append(
            f"{comment} {left_out} more {verb_phrase} too long for a copy: see history.jsonl"
        )
    return copied


def _escape_hidden(line: str) -> str:
    r"""An EDN line with its hidden characters escaped; they occur only in strings.

    >>> _escape_hidden('{:value "a\u202eb"}')
    '{:value "a\\u202eb"}'
    """
    if visible(line) == line:
        return line
    # Escaped as in JSON: characters beyond 16 bits become surrogate pairs.
    return "".join(c if visible(c) == c else json.dumps(c)[1:-1] for c in line)
