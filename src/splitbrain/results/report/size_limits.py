"""Size limits for the report and its parts, and functions that truncate content to fit.

A report stays below ``PAGE_MAX`` for any history, so it can be emailed, attached and opened
anywhere. Every part has a budget. The searchable operations come last and get the remaining space.
Budgets are measured in bytes of the final page, after escaping and after invisible characters have
been replaced.

    >>> fit(["aaaa", "bbbb", "cccc"], 80)
    (['aaaa', 'bbbb'], 1)

A value's budget includes everything nested in it, so a list of 100,000 small numbers takes no more
space than one long string. Truncated content states its original length, and the history still has
the full value:

    >>> cut("x" * 2_000_000, 30)
    'xxxxxxxxxxxxxxx\u2026 (2,000,000 characters)'
    >>> abbreviate(list(range(1_000)), 40)
    [0, 1, 2, 3, 4, 5, '\u2026 (994 more)']
    >>> abbreviate({"a": 1}, 40)
    {'a': 1}

If nothing is truncated, the same object is returned, so ``abbreviate(v) is v`` tests whether ``v``
fits.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, TypeVar

import msgspec
from markupsafe import Markup, escape

from splitbrain.checkers.verdict import Anomaly, Result
from splitbrain.history.op import Op
from splitbrain.results.text import count, visible

T = TypeVar("T")

PAGE_MAX = 4_900_000
"""The maximum size of a report in bytes."""
CARDS_BUDGET = 1_800_000
"""The budget in bytes for all anomaly cards together."""
PART_MAX = 250_000
"""The budget in bytes for one table or list."""
PACKED_MIN = 500_000
"""Bytes reserved for the packed operations. Cards are shortened if necessary."""
VALUE_MAX = 4_000
"""The budget in bytes for an operation's expanded value."""
NAME_MAX = 200
"""The budget in bytes for a key, a node name or a function name."""
MESSAGE_MAX = 300
"""The budget in bytes for a log line or node event on a card."""

_SENTENCE_MAX = 4_000
_STATS_MAX = 20_000
_MARKUP_BYTES = 30
"""The estimated size of the markup around one string."""
_QUOTE_BYTES = 10
"""The size of the two escaped quotes around a string in a list."""
_SEPARATOR_BYTES = 2

_PLAIN = re.compile("[ !#$%(-;=?-~]*")
_CONTAINERS = (list, dict, tuple, set, frozenset, Mapping)
_DEPTH_MAX = 12
_BUDGET_MIN = 24
"""With less budget than this left, items are only counted."""
_SHARES_MAX = 20
"""A budget is divided among at most this many items. Later items get what is left over."""
_BITS_MAX = 1_024


class CardLimits(msgspec.Struct, frozen=True, kw_only=True):
    """Limits on the content of one card. Sizes are in bytes.

    Attributes:
        rows: the number of operations in the table.
        value: the size of a value in a row, when the reader expands it.
        short: the size of a collapsed value, and of other short texts.
        title: the size of a value in a tooltip of the diagram.
        sentence: the size of the explanation.
        copy: the length of each copyable text, in characters.
        copied: the size of one value in a copyable text.
        data: the size of the data that the checker recorded.
        neighbours: the number of operations drawn on each side of each row.
        messages: the number of log lines and node events.
    """

    rows: int
    value: int
    short: int
    title: int
    sentence: int
    copy: int
    copied: int
    data: int
    neighbours: int
    messages: int


FULL = CardLimits(
    rows=60, value=4_000, short=240, title=400, sentence=4_000, copy=60_000, copied=20_000,
    data=300_000, neighbours=8, messages=120,
)  # fmt: skip
LEAN = CardLimits(
    rows=60, value=400, short=120, title=120, sentence=1_000, copy=10_000, copied=1_000,
    data=20_000, neighbours=4, messages=30,
)  # fmt: skip
BARE = CardLimits(
    rows=12, value=60, short=60, title=60, sentence=400, copy=2_000, copied=200, data=2_000,
    neighbours=1, messages=6,
)  # fmt: skip
LEVELS = (FULL, LEAN, BARE)
"""A card that exceeds its part of the budget is rebuilt with the next set of limits."""


def size_of(text: str) -> int:
    """Return the size of ``text`` in the page, in bytes."""
    if _PLAIN.fullmatch(text):
        return len(text)
    return len(str(escape(visible(text))).encode("utf-8", "backslashreplace"))


def page_size(item: Any) -> int:
    """Estimate the size of ``item`` in the page, including the markup around its strings."""
    if isinstance(item, Markup):
        return len(item.encode())
    if isinstance(item, str):
        return size_of(item) + _MARKUP_BYTES if item else 4
    if isinstance(item, msgspec.Struct):
        return (
            sum(page_size(getattr(item, name)) for name in item.__struct_fields__)
            + _MARKUP_BYTES
        )
    if isinstance(item, Mapping):
        return sum(map(page_size, item.values())) + _MARKUP_BYTES
    return sum(map(page_size, item)) if isinstance(item, list | tuple) else 8


def fit(items: Iterable[T], budget: int = PART_MAX) -> tuple[list[T], int]:
    """Return the first ``items`` that fit in ``budget``, and the number that do not."""
    fitting: list[T] = []
    left_out = 0
    for item in items:
        budget -= 0 if left_out else page_size(item)
        if budget < 0:
            left_out += 1
        else:
            fitting.append(item)
    return fitting, left_out


def last_lines(lines: Sequence[str], budget: int) -> tuple[list[str], int]:
    """Return the last ``lines`` that fit in ``budget``, and the number of earlier lines."""
    fitting, left_out = fit(reversed(lines), budget)
    return fitting[::-1], left_out


def cut(text: str, budget: int, unit: str = "characters", length: int | None = None) -> str:
    """Return ``text`` if it fits, or else its start followed by its length (or by ``length``)."""
    if len(text) <= budget and (len(text) * 12 <= budget or size_of(text) <= budget):
        return text
    length_text = f"\u2026 ({count(len(text) if length is None else length)} {unit})"
    length_max = max(budget - len(length_text), budget // 2)
    head = text[:length_max]
    while (size := size_of(head)) > length_max:
        head = head[: min(len(head) - 1, len(head) * length_max // size)]
    return head + length_text


def abbreviate(value: Any, budget: int = VALUE_MAX) -> Any:
    """Truncate ``value``, including everything nested in it, to about ``budget`` bytes.

    Content that is nested too deeply is replaced. If nothing is truncated, the same object is
    returned.
    """
    return _abbreviate(value, budget, _DEPTH_MAX)[0]


def fits(value: Any, budget: int = VALUE_MAX) -> bool:
    """Whether ``abbreviate`` would leave the value unchanged."""
    return value is None or _size(value, budget, _DEPTH_MAX) <= budget


def _abbreviate(value: Any, budget: int, depth: int) -> tuple[Any, int]:
    size = _size(value, budget, depth)
    if size <= budget:
        return value, size
    if isinstance(value, bytes | bytearray):
        text = cut(value[:budget].hex(), budget, "bytes", len(value))
    elif isinstance(value, int):
        text = f"\u2026 (an integer of {count(value.bit_length())} bits)"
    elif not isinstance(value, (str, *_CONTAINERS)):
        text = cut(_repr(value), budget)
    elif isinstance(value, str):
        text = cut(value, budget)
    elif depth <= 0:
        text = "\u2026 (nested too deeply)"
    else:
        return _abbreviate_container(value, budget, depth)
    return text, size_of(text) + _QUOTE_BYTES


def _repr(value: Any) -> str:
    try:
        return repr(value)
    except (RecursionError, ValueError):
        return f"\u2026 ({type(value).__name__} that cannot be shown)"


def _size(value: Any, budget: int, depth: int) -> int:
    """Return the size of a value in bytes. Counting stops once it exceeds ``budget``."""
    if isinstance(value, str):
        return len(value) if len(value) > budget else size_of(value) + _QUOTE_BYTES
    if isinstance(value, int):
        bits = value.bit_length()
        return bits // 3 + 1 if bits <= _BITS_MAX else budget + 1
    if value is None or isinstance(value, float):
        return 5
    if isinstance(value, bytes | bytearray):
        return 2 * len(value)
    if not isinstance(value, _CONTAINERS):
        return len(_repr(value))
    if depth <= 0 or len(value) > budget:
        return budget + 1
    total = _SEPARATOR_BYTES
    pairs = value.items() if isinstance(value, Mapping) else ()
    for item in (part for pair in pairs for part in pair) if pairs else value:
        total += _size(item, budget - total, depth - 1) + _SEPARATOR_BYTES
        if total > budget:
            break
    return total


def _abbreviate_container(value: Any, budget: int, depth: int) -> tuple[Any, int]:
    """Truncate a list or mapping. Its items share the budget, and the excess is counted."""
    is_mapping = isinstance(value, Mapping)
    items: dict[Any, Any] = {}
    total, is_unchanged = _SEPARATOR_BYTES, True
    for name, item in value.items() if is_mapping else enumerate(value):
        remaining = budget + _SEPARATOR_BYTES - total
        if remaining < _BUDGET_MIN:
            break
        share = max(
            remaining // min(len(value) - len(items), _SHARES_MAX), min(remaining, _BUDGET_MIN)
        )
        short_name, name_size = (
            _abbreviate(name, min(NAME_MAX, share), 0)
            if is_mapping
            else (name, -_SEPARATOR_BYTES)
        )
        if short_name in items:  # two long names may have the same prefix
            short_name = f"{short_name} {len(items) + 1}"
        items[short_name], item_size = _abbreviate(item, share, depth - 1)
        is_unchanged = is_unchanged and short_name is name and items[short_name] is item
        total += item_size + name_size + 2 * _SEPARATOR_BYTES
    left_out = len(value) - len(items)
    if not left_out:
        return (value if is_unchanged else items if is_mapping else [*items.values()]), total
    rest_text = f"({count(left_out)} more)"
    result = (
        items | {"\u2026": rest_text}
        if is_mapping
        else [*items.values(), f"\u2026 {rest_text}"]
    )
    return result, total + _BUDGET_MIN


def abbreviate_op(op: Op, budget: int = VALUE_MAX) -> Op:
    """Truncate the long names and values of ``op``, or return it unchanged if it fits."""
    name_max = min(budget, NAME_MAX)
    short_fields = {
        "f": cut(op.f, name_max),
        "key": abbreviate(op.key, name_max),
        "value": abbreviate(op.value, budget),
        "node": abbreviate(op.node, name_max),
        "error": abbreviate(op.error, max(name_max, budget // 4)),
        "ext": abbreviate(op.ext, budget),
    }
    shortened = {
        name: short_value
        for name, short_value in short_fields.items()
        if short_value is not getattr(op, name)
    }
    return msgspec.structs.replace(op, **shortened) if shortened else op


def abbreviate_result(result: Result) -> Result:
    """Truncate the long texts in ``result``. Verdicts are not changed."""
    return msgspec.structs.replace(
        result,
        summary=cut(result.summary, _SENTENCE_MAX),
        reason=abbreviate(result.reason, NAME_MAX),
        kernel=abbreviate(result.kernel, NAME_MAX),
        anomalies=tuple(map(_abbreviate_anomaly, result.anomalies)),
        stats=abbreviate(result.stats, _STATS_MAX),
        assumed=tuple(cut(line, _SENTENCE_MAX) for line in result.assumed),
        undecided=tuple(cut(line, _SENTENCE_MAX) for line in result.undecided),
        checkers={
            cut(n, NAME_MAX): abbreviate_result(inner) for n, inner in result.checkers.items()
        },
    )


def _abbreviate_anomaly(anomaly: Anomaly) -> Anomaly:
    """Truncate the texts of an anomaly. Its picture is truncated where it is shown."""
    return msgspec.structs.replace(
        anomaly,
        kind=cut(anomaly.kind, NAME_MAX),
        kind_title=cut(anomaly.kind_title, NAME_MAX),
        kind_description=cut(anomaly.kind_description, _SENTENCE_MAX),
        key_noun=cut(anomaly.key_noun, NAME_MAX),
        explanation=cut(anomaly.explanation, _SENTENCE_MAX),
        key=abbreviate(anomaly.key, NAME_MAX),
    )
