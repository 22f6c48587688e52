"""Sets the code in a sentence as code, and escapes everything."""

from __future__ import annotations

import re
from typing import Final

from markupsafe import Markup, escape

from splitbrain.results.text import visible

_PIECE: Final = re.compile(
    r"""
      "(?:[^"\\]|\\.){0,400}"                       # a value, whose backticks belong to it
    | (?<![\w`])`(?P<quoted>[^`\n]+)`(?!`)
    | (?<![^\s(])(?P<bare>
          --(?:option|depth|on|nemesis(?=\ all\b))\ [\w=.-]+(?<!\.)       # a flag with a name
        | --[a-z][a-z0-9-]*(?:=[^\s,;)]+|\ \d+(?:\.\d+)?\b|\ '[^']{1,400}')?  # any other flag
        | splitbrain\ (?:run|check|hunt|sweep|shrink|verify|replay|heal)\b
        | (?:(?:[\w-]{1,60}:)?[A-Z]{3,7}\ )?                              # a request, or
          (?:\.{0,2}/|store/)[\w{][\w./{}?*+@-]*(?<!\.)                   # a path
        | [\w./-]{1,200}\.(?:py|sh|jsonl?|html|log|toml|ya?ml|edn)\b      # a file
        | [a-z]+(?:_[a-z]+)+(?=$|[\s,;)]|\.$)                             # a setting or a function
      )
    """,
    re.VERBOSE,
)


def with_code(text: str) -> Markup:
    """Return the HTML of a sentence, in which text in backticks, commands and paths are code.

    >>> print(with_code("`<b>` is in logs/n1.log; raise --rate"))
    <code>&lt;b&gt;</code> is in <code>logs/n1.log</code>; raise <code>--rate</code>
    """
    text = visible(text)
    pieces = []
    position = 0
    for match in _PIECE.finditer(text):
        if code := match["quoted"] or match["bare"]:
            pieces.append(escape(text[position : match.start()]))
            pieces.append(Markup("<code>{}</code>").format(code))
            position = match.end()
    pieces.append(escape(text[position:]))
    return Markup().join(pieces)
