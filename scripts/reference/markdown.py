"""Converts docstrings, signatures and rows of text to Markdown."""

from __future__ import annotations

import inspect
import re
import textwrap
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import groupby
from typing import Any

_SECTION_COLUMNS = {"Args:": "Parameter", "Attributes:": "Attribute", "Raises:": "Exception"}


def inline(text: str) -> str:
    """Return text on one line, with its code spans converted and all other markup escaped."""
    text = re.sub(r":\w+:`", "`", " ".join(text.split())).replace("``", "`")
    return re.sub(
        r"`[^`]*`|(?<![\w-])--[a-z][a-z-]*|[<*]",
        lambda match: {"<": "&lt;", "*": "\\*"}.get(match[0], f"`{match[0].strip('`')}`"),
        text,
    )


def sentence(text: str) -> str:
    """Return text with an initial capital and a final period."""
    text = inline(text)
    if re.match(r"(?!minitikv|splitbrain|etcd)[a-z]+\b(?![-_(])", text):
        text = text[0].upper() + text[1:]
    return text if text.endswith((".", "?")) or not text else f"{text}."


def table(header: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """Return a table whose cells are already Markdown."""
    lines = [header, ["---"] * len(header), *rows]
    return "\n".join(
        f"| {' | '.join(cell.replace('|', '&#124;') for cell in line)} |" for line in lines
    )


def code_list(names: Iterable[str]) -> str:
    """Return the names as comma-separated code spans."""
    return ", ".join(f"`{name}`" for name in names)


def fenced(language: str, code: str) -> str:
    """Return a code block."""
    return f"```{language}\n{code}\n```"


def signature(name: str, function: Callable[..., Any]) -> str:
    """Return a function's name and parameters, without annotations."""
    parameters = [
        parameter.replace(annotation=parameter.empty, default=_abbreviated(parameter.default))
        for parameter in inspect.signature(function).parameters.values()
        if parameter.name not in ("self", "cls") and not parameter.name.startswith("_")
    ]
    # The repr of some defaults contains a memory address, which would change on every run.
    text = re.sub(r"<function (\w+) at \w+>", r"\1", str(inspect.Signature(parameters)))
    prefix = "async " if inspect.iscoroutinefunction(function) else ""
    return prefix + name + re.sub(r"<[^<>]*>", "...", text)


def _abbreviated(default: object) -> object:
    """Replace a long default value with an object that a signature shows as ``...``."""
    return object() if len(repr(default)) > 100 else default


def wrapped(block: str) -> str:
    """Break a long paragraph into lines. Tables, lists and code are returned unchanged."""
    if "\n" in block or len(block) <= 300:
        return block
    return textwrap.fill(block, 120, break_long_words=False, break_on_hyphens=False)


def docstring(text: str | None) -> Iterator[str]:
    """Yield the blocks of a Google-style docstring."""
    paragraphs = filter(None, re.split(r"\n\s*\n", inspect.cleandoc(text or "")))
    for language, group in groupby(paragraphs, _language):
        if language:
            code = textwrap.dedent(("\n" if language == "pycon" else "\n\n").join(group))
            yield fenced(language, code)
        else:
            yield from map(_block, group)


def documented_attributes(text: str | None) -> list[str]:
    """Return the names in the section ``Attributes`` of a docstring."""
    section = inspect.cleandoc(text or "").partition("\nAttributes:\n")[2].partition("\n\n")[0]
    return [name for name, _ in _entries(section) if name]


def _entries(section: str) -> Iterator[tuple[str, str]]:
    for entry in re.split(r"\n(?=\S)", textwrap.dedent(section)):
        name, _, text = entry.partition(": ")
        yield name, text


def _language(paragraph: str) -> str:
    """Return the language of a code block, or an empty string for prose."""
    if paragraph.lstrip().startswith(">>>"):
        return "pycon"
    return "text" if paragraph.startswith(" ") else ""


def _block(paragraph: str) -> str:
    heading, _, body = paragraph.partition("\n")
    if heading in _SECTION_COLUMNS:
        rows = [(f"`{name}`", sentence(text)) for name, text in _entries(body)]
        return table((_SECTION_COLUMNS[heading], "Description"), rows)
    introduction, *items = re.split(r"(?:^|\n)[-*] ", paragraph.replace("::", ":"))
    bullets = "\n".join(f"- {inline(item)}" for item in items)
    return "\n\n".join(filter(None, [inline(introduction), bullets]))
