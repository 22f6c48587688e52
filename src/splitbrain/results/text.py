r"""Formats the values in a history for display.

Values come from a system that may be broken, so they can contain control characters, bidirectional
overrides or unpaired surrogates. ``visible`` replaces each of these with a visible symbol, so that
a value cannot hide, reorder or break the surrounding text.

    >>> visible("a\x00b\u202e")
    'a␀b⟨U+202E⟩'
    >>> value_text([1, None, "x"])
    '[1, nil, "x"]'
    >>> clock(12_409_000_000)
    '12.41 s'
"""

from __future__ import annotations

import json
import os
import re
import shlex
from collections.abc import Sequence
from datetime import UTC, datetime
from typing import Any

from splitbrain.checkers.number_text import count as count
from splitbrain.checkers.number_text import plural as plural
from splitbrain.masking import mask

_HIDDEN = re.compile(
    "[\x00-\x08\x0b-\x1f\x7f-\x9f\u200b\u200e\u200f\u2028-\u202e\u2060-\u206f\ufeff\ufff9-\uffff\ud800-\udfff]"
)


def _visible_symbol(match: re.Match[str]) -> str:
    code = ord(match.group())
    if code < 0x20:
        return chr(0x2400 + code)
    if code == 0x7F:
        return "\u2421"
    return f"\u27e8U+{code:04X}\u27e9"


def visible(text: str) -> str:
    """Replace invisible, bidirectional and invalid characters with visible symbols."""
    return _HIDDEN.sub(_visible_symbol, text)


def join_lines(text: str) -> str:
    """Join the lines of a text. Repeated spaces stay, because they may be part of a value."""
    lines = (line.strip() for line in text.replace("\t", " ").splitlines())
    return " ".join(line for line in lines if line)


_QUOTED_WORD = re.compile(r"""(?:'[^']*'|"'")+""")


def one_line_command(command: str) -> str:
    r"""Keep the meaning of a result of ``shlex.join`` that a verdict could not print exactly.

    A shell without ``$'...'`` takes such a word for an unknown program or file.

    >>> print(one_line_command(shlex.join(["sh", "-c", "rm 'a'\nls", "b c"])))
    sh -c $'rm \x27a\x27\x0als' 'b c'
    """
    return _QUOTED_WORD.sub(_one_line_word, command)


def _one_line_word(match: re.Match[str]) -> str:
    if match[0].isprintable():
        return match[0]
    escaped = ""
    for character in shlex.split(match[0])[0]:
        if character.isprintable() and character not in "\\'":
            escaped += character
        else:
            escaped += "".join(f"\\x{byte:02x}" for byte in os.fsencode(character))
    return f"$'{escaped}'"


_STRING_OR_NULL = re.compile(r'("[^"\\]*(?:\\.[^"\\]*)*")|null')


def value_text(value: Any) -> str:
    """Format a value as JSON without ASCII escapes, or with ``repr`` if that fails.

    An absent value is written as ``nil``, as it is in the checkers' explanations.
    """
    try:
        text = json.dumps(value, ensure_ascii=False, default=repr)
    except (TypeError, ValueError, RecursionError):
        return visible(repr(value))
    if "null" in text:
        text = _STRING_OR_NULL.sub(lambda match: match[1] or "nil", text)
    return visible(text)


def key_text(key: Any) -> str:
    """Format a key for prose and labels: strings without quotes, anything else as JSON."""
    return visible(key) if isinstance(key, str) else value_text(key)


def kind_text(kind: str) -> str:
    """Convert an anomaly kind to words. Names from the literature, such as G1a, are unchanged.

    >>> kind_text("stale-read"), kind_text("G2-item")
    ('stale read', 'G2-item')
    """
    has_known_name = kind[:2] in ("G0", "G1", "G2", "G-")
    return kind if has_known_name else kind.replace("-", " ").replace("_", " ")


def shorten(text: str, length: int) -> str:
    """Truncate text to ``length`` characters, ending with an ellipsis if anything was cut."""
    if len(text) > length:
        text = mask(text)  # a part of a secret would not be recognized later
    return text if len(text) <= length else text[: max(0, length - 1)] + "\u2026"


def shorten_middle(text: str, length: int) -> str:
    """Truncate text to ``length`` characters, keeping its end, which often has the conclusion.

    >>> shorten_middle("T1 before T2; T2 before T3; T3 before T4; but T4 before T1", 40)
    'T1 before T2; T2 before \u2026 T4 before T1'
    """
    if len(text) > length:
        text = mask(text)
    if len(text) <= length:
        return text
    gap = " \u2026 "
    ending = text[len(text) - length // 3 :]
    beginning = text[: max(0, length - len(ending) - len(gap))]
    return beginning.rstrip() + gap + ending.lstrip()


def clock(time_ns: int) -> str:
    """Format a test time in seconds, with two decimals, which is enough to find it on a chart."""
    return f"{time_ns / 1e9:,.2f} s"


def span(duration_ns: float) -> str:
    """Format a duration with about three significant digits and a suitable unit.

    >>> [span(x) for x in (740, 64_000, 7_120_000, 2_500_000_000, 190e9)]
    ['740 ns', '64 µs', '7.12 ms', '2.50 s', '3 min 10 s']
    """
    size = abs(duration_ns)
    if size < 1_000:
        return f"{duration_ns:.0f} ns"
    for unit_ns, unit in ((1e3, "µs"), (1e6, "ms"), (1e9, "s")):
        if size < unit_ns * 1_000 and not (unit == "s" and size >= 120e9):
            scaled = duration_ns / unit_ns
            digits = 0 if unit == "µs" or abs(scaled) >= 100 else 1 if abs(scaled) >= 10 else 2
            return f"{scaled:.{digits}f} {unit}"
    minutes, seconds = divmod(round(duration_ns / 1e9), 60)
    return f"{minutes} min {seconds} s" if seconds else f"{minutes} min"


def with_verdict(headline: str, verdict: str) -> str:
    """Return the first line of a verdict. Records store it as ``sentence``, so its form is frozen."""
    return f"{verdict.upper()}: {headline}"


def without_verdict(sentence: str, verdict: str) -> str:
    """Remove the verdict word from the first line of a verdict, for pages that show it apart.

    >>> without_verdict("INVALID: stale read on key 17", "invalid")
    'stale read on key 17'
    """
    return sentence.removeprefix(with_verdict("", verdict))


def split_details(details: Sequence[str]) -> tuple[list[tuple[str, str]], str]:
    """Split the lines below a verdict's headline into labeled evidence and the totals.

    Records store only these lines, so their layout is frozen. A continuation keeps its own indentation.

    >>> split_details(["  3.070 s  process 6 wrote 103", "           and 104", "1 anomaly"])
    ([('3.070 s', 'process 6 wrote 103'), ('', 'and 104')], '1 anomaly')
    >>> split_details(["1 anomaly", "cause   a setting"])
    ([('cause', 'a setting')], '1 anomaly')
    """
    evidence, totals = [], []
    text_column = 0
    for line in details:
        if text_column and line[:text_column].isspace():
            evidence.append(("", line[text_column:].rstrip()))
        elif line.startswith((" ", "cause  ", "similar  ")):  # the last two follow the totals
            label, gap, text = line.strip().partition("  ")
            evidence.append((label, text.lstrip()) if gap else ("", label))
            if gap:
                column = len(line.rstrip()) - len(text.lstrip())
                text_column = min(column, text_column or column)
        else:
            totals.append(line)
    return evidence, " ".join(totals)


def utc_text(time_s: float, form: str = "%Y-%m-%d %H:%M") -> str:
    """Format a Unix timestamp in UTC, or return an empty string if it is out of range.

    >>> utc_text(1797914930.1), utc_text(1e20)
    ('2026-12-22 04:48', '')
    """
    try:
        return datetime.fromtimestamp(time_s, UTC).strftime(form)
    except (ValueError, OverflowError, OSError):
        return ""


def and_list(words: Sequence[str]) -> str:
    if len(words) < 2:
        return "".join(words)
    return f"{', '.join(words[:-1])} and {words[-1]}"
