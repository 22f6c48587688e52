"""Finds and replaces the images from which a Dockerfile builds. It does no I/O."""

from __future__ import annotations

import re
import shlex
from collections.abc import Callable, Iterator, Mapping
from typing import Final

_ESCAPE: Final = re.compile(r"(?:#\s*\w+\s*=.*\n)*?#\s*escape\s*=\s*(\S)", re.IGNORECASE)
_FROM: Final = re.compile(r"\s*FROM(?:\s+--\S+)*\s+(\S+)(?:\s+AS\s+(\S+))?\s*", re.IGNORECASE)
_FLAGS: Final = re.compile(r"\s*(?:ONBUILD\s+)?(?:COPY|RUN)(?:\s+--\S+)+", re.IGNORECASE)
_SOURCE: Final = re.compile(r"(?:(?<=--from=)|(?<=[=,]from=))[^\s,]+")
_HEREDOC: Final = re.compile(r"""(?<!\S)\d*<<-?(["']?)(\w+)\1(?!\S)""")
_VARIABLE: Final = re.compile(r"\$(?:(\w+)|\{(\w+)(?:(:?)([-+?])([^${}]*))?\})")


def full_name(image: str) -> str:
    """Return one spelling of an image's name.

    >>> full_name("docker.io/library/base"), full_name("localhost:5000/base")
    ('base:latest', 'localhost:5000/base:latest')
    """
    name = re.sub(r"^((index\.)?docker\.io/)?(library/)?", "", image)
    return name if ":" in name.rpartition("/")[2] else f"{name}:latest"


def with_images(
    text: str, arguments: Mapping[str, str], replacement: Callable[[str], str | None]
) -> str:
    r"""Return a Dockerfile in which each image is replaced, unless ``replacement`` returns None.

    >>> with_images("ARG V=1\nFROM base:$V AS one\nFROM one\n", {"V": "2"}, str.upper)
    'ARG V=1\nFROM BASE:2 AS one\nFROM one\n'

    Raises:
        ValueError: the name of an image cannot be determined.
    """
    variables: dict[str, str] = {}
    stages: set[str] = set()

    def replaced(word: str) -> str:
        image = _expanded(word, variables).replace('"', "").replace("'", "")
        return word if image.lower() in stages else replacement(image) or word

    result = []
    for original, instruction in _instructions(text.removeprefix("\ufeff")):
        new = instruction
        if stage := _FROM.fullmatch(instruction):
            new = new[: stage.start(1)] + replaced(stage[1]) + new[stage.end(1) :]
            stages.add((stage[2] or "").lower())
        elif flags := _FLAGS.match(instruction):
            new = _SOURCE.sub(lambda source: replaced(source[0]), flags[0]) + new[flags.end() :]
        elif not stages and instruction.upper().split()[:1] == ["ARG"]:
            for declaration in shlex.split(instruction)[1:]:
                name, has_default, default = declaration.partition("=")
                if name in arguments or has_default:
                    variables[name] = arguments.get(name, _substituted(default, variables))
        result.append(original if new == instruction else f"{new}\n")
    return "".join(result)


def _instructions(text: str) -> Iterator[tuple[str, str]]:
    """Yield consecutive parts of the text, each with its instruction as one line, if it has one."""
    escape = _ESCAPE.match(text)
    continuation = re.compile(re.escape(escape[1] if escape else "\\") + r"\s*$")
    lines = iter(text.splitlines(keepends=True))
    original = instruction = ""
    for line in lines:
        original += line
        if not line.strip() or line.lstrip().startswith("#"):
            if instruction:
                continue
        else:
            instruction += continuation.sub("", line).rstrip("\r\n")
            if continuation.search(line):
                continue
        yield original, instruction
        for _, delimiter in _HEREDOC.findall(instruction):
            for content in lines:
                yield content, ""
                if content.strip() == delimiter:
                    break
        original = instruction = ""
    yield original, instruction


def _expanded(word: str, variables: Mapping[str, str]) -> str:
    result = _substituted(word, variables)
    if "$" in result:
        raise ValueError(f"the image {word} cannot be determined")
    return result


def _substituted(word: str, variables: Mapping[str, str]) -> str:
    def value_of(match: re.Match[str]) -> str:
        bare, braced, rejects_empty, operator, alternative = match.groups()
        value = variables.get(bare or braced)
        is_set = bool(value) if rejects_empty else value is not None
        if operator == "+":
            return alternative if is_set else ""
        return alternative if operator == "-" and not is_set else value or ""

    count = 1
    while count:  # the innermost are replaced first
        word, count = _VARIABLE.subn(lambda match: value_of(match).replace("$", "\0"), word)
    return word.replace("\0", "$")
