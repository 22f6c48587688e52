"""Split the text of an old result as the versions that wrote it did."""

from __future__ import annotations

import re
from typing import Final

from splitbrain.results.text import shorten
from splitbrain.results.verdict_text.lines import one_line

_CLAUSE_END: Final = re.compile(r'"[^"]*"|\([^()]*\)|([.;]\s+)')
"""The end of a clause (group 1), or quoted or parenthesized text, which is never split."""
_SENTENCE_START: Final = re.compile(
    r"^(A|An|The|This|That|It|Its|If|No|Each|Every|All|Use|Check|Process|Either) "
)
_TEXT_MAX: Final = 20_000


def clauses_of(text: str) -> list[str]:
    """Split a text into sentences and clauses, without their closing punctuation.

    >>> clauses_of('read "a. b" failed; it was retried. The retry failed.')
    ['read "a. b" failed', 'it was retried', 'the retry failed']
    """
    text = one_line(shorten(text, _TEXT_MAX))
    clauses, start = [], 0
    for match in _CLAUSE_END.finditer(text):
        if match[1] and not text.endswith(("..", "e.g", "i.e"), 0, match.start()):
            clauses.append(text[start : match.start()])
            start = match.end()
    clauses.append(text[start:] if text.endswith("...") else text[start:].rstrip("."))
    # Lines start in lower case.  Only common words are changed, because others may be names.
    return [_SENTENCE_START.sub(lambda word: word[0].lower(), c) for c in clauses if c]
