"""Proposes commands that may reveal a difference. Experiments then show which of them do.

A probe contains only the names and values that a verdict may show. It relies on nothing that has
varied without faults, even if that has happened to be equal wherever the probe has run.
"""

from __future__ import annotations

import json
import re
import shlex
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from splitbrain.sweeps.states.changes import ChangedRow
from splitbrain.sweeps.states.differences import StateDifference, label_of
from splitbrain.sweeps.states.display import field_name, is_public
from splitbrain.sweeps.states.pairing import FieldDifference
from splitbrain.sweeps.states.tables import (
    Argument,
    Command,
    TableAccess,
    TableName,
    quoted,
)
from splitbrain.sweeps.states.values import FieldPath, Tree, leaves, parsed

_CONDITIONS_MAX: Final = 2
_NAME_WORDS_MAX: Final = 3
_PLAIN_KEY: Final = re.compile(r"[A-Za-z_]+")
_REDIS_COUNTS: Final = {
    "string": "EXISTS",
    "list": "LLEN",
    "set": "SCARD",
    "hash": "HLEN",
    "zset": "ZCARD",
    "stream": "XLEN",
}
_REDIS_READS: Final = {"string": "GET", "hash": "HGET", "zset": "ZSCORE"}
_LINES: Final = ("wc", "-l")
_ONE_LINE: Final = (("sort",), ("xargs",))

Pipeline = tuple[Command, ...]


class Probe(NamedTuple):
    """A pipeline that prints one short line. ``label`` names the field whose value that may be."""

    name: str
    pipeline: Pipeline
    label: str = ""

    def script(self, placeholders: list[str]) -> str:
        """Return it for a shell. A new placeholder becomes the shell's next argument."""
        stages = (
            " ".join(_word(word, placeholders) for word in each) for each in self.pipeline
        )
        return " | ".join(stages)

    @property
    def command(self) -> Command:
        placeholders: list[str] = []
        return ("sh", "-c", self.script(placeholders), "sh", *map(Argument, placeholders))


def _word(word: str | Argument, placeholders: list[str]) -> str:
    if isinstance(word, str):
        if "'" not in word:
            return shlex.quote(word)
        return (
            '"' + re.sub(r'[$`\\"]', r"\\\g<0>", word) + '"'
        )  # easier to read than shlex's form
    if word.placeholder not in placeholders:
        placeholders.append(word.placeholder)
    number = placeholders.index(word.placeholder) + 1
    variable = f'"${number}"' if number < 10 else f'"${{{number}}}"'
    return word.prefix + variable + (shlex.quote(word.suffix) if word.suffix else "")


def probes_of(difference: StateDifference, access: TableAccess) -> list[Probe]:
    """Return the candidates, the most readable one first."""
    table = difference.table
    if access.language == "files":
        pipelines = _file_pipelines(difference, access)
    elif access.language == "redis":
        pipelines = _redis_pipelines(difference, access)
    elif access.language == "mongodb":
        pipelines = _mongodb_pipelines(difference, access)
    else:
        queries = _Sql(table, access).queries(difference)
        pipelines = (((*access.client, query, *access.ending),) for query in queries)
    name = table.name.rpartition("/")[2] if table.unit == "row" else table.name
    suffix = f"{table.unit}s" if table.unit in ("file", "line") else ""
    words = re.findall(r"[a-z]+", f"{name} {difference.column or suffix}".lower())
    labels = [
        label_of(table, field.row, field.mismatch.path) for field in difference.fields[:1]
    ]
    return [
        Probe(
            "_".join(words[-_NAME_WORDS_MAX:]) or "rows",
            pipeline,
            "" if _is_count(pipeline) else "".join(labels),
        )
        for pipeline in dict.fromkeys(pipelines)
    ]


def _is_count(pipeline: Pipeline) -> bool:
    command = pipeline[-1]
    counting = ("SELECT count(", "SELECT sum(length(", "db.")
    return command[0] == "wc" or any(str(word).startswith(counting) for word in command)


def _conditions(difference: StateDifference) -> Iterator[tuple[FieldPath, Tree]]:
    """Yield the fields by which the differing rows can be selected."""
    candidates: list[tuple[ChangedRow, FieldPath, Tree]] = []
    for field in difference.fields[:1]:
        path, actual, expected, is_part, _ = field.mismatch
        if not is_part:
            candidates += [(field.row, path, expected), (field.row, path, actual)]
    for pattern, *_ in difference.rows[:1]:
        if pattern is not None:
            candidates += [(pattern.row, *leaf) for leaf in leaves(pattern.row.fields)]
    usable = [
        (path, value)
        for row, path, value in candidates
        if value is not None
        and _is_plain(path)
        and _is_stable(difference, path)
        and _is_public(difference.table, row, path, value)
    ]
    yield from usable[:_CONDITIONS_MAX]


def _is_stable(difference: StateDifference, path: FieldPath) -> bool:
    """Whether neither a field varies, nor a part of it, nor a value that contains it."""
    return not any(other[: len(path)] == path[: len(other)] for other in difference.varying)


def _has_stable_size(difference: StateDifference, path: FieldPath) -> bool:
    return not difference.is_restless and _is_stable(difference, path)


def _is_public(table: TableName, row: ChangedRow, path: FieldPath, value: Tree) -> bool:
    return is_public(value, label_of(table, row, path))


def _is_plain(path: FieldPath) -> bool:
    keys = [step for step in path[1:] if isinstance(step, str)]
    return "?" not in field_name(path) and all(map(_PLAIN_KEY.fullmatch, keys))


def _json_member(fields: Sequence[FieldDifference]) -> Pipeline:
    """Return the stages that print the values of a differing key in JSON, if there is one."""
    for field in fields[:1]:
        path = field.mismatch.path
        if len(path) > 1 and isinstance(path[-1], str) and _is_plain(path):
            return (
                ("grep", "-o", f'"{path[-1]}": *[^,}}]*'),
                ("cut", "-d:", "-f2"),
                *_ONE_LINE,
            )
    return ()


class _Sql(NamedTuple):
    table: TableName
    access: TableAccess

    def queries(self, difference: StateDifference) -> Iterator[str]:
        source = f"FROM {self.access.target}"
        fields = [field for field in difference.fields[:1] if _is_plain(field.mismatch.path)]
        if not (difference.fields or difference.is_restless):
            yield f"SELECT count(*) {source}"
        for row, (path, actual, *_), _ in fields:
            if isinstance(actual, int | float) and _has_stable_size(difference, path):
                cast = "::numeric" if self.access.language == "postgresql" and path[1:] else ""
                yield f"SELECT sum({self._expression(path)}{cast}) {source}"
            key = [((column,), parsed(value)) for column, value in row.key]
            is_named = all(
                _is_public(self.table, row, *part) and _is_stable(difference, part[0])
                for part in key
            )
            if key and is_named and (row.sign < 0 or row.before is not None):
                where = " AND ".join(self._equality(*part) for part in key)
                yield f"SELECT {self._expression(path)} {source} WHERE {where}"
        for condition in _conditions(difference):
            yield f"SELECT count(*) {source} WHERE {self._equality(*condition)}"
        for _, (path, *_), _ in fields:
            expression = self._expression(path)
            if not difference.is_restless:
                yield f"SELECT count({expression}) {source}"
            if _has_stable_size(difference, path):
                yield f"SELECT sum(length({self._text(expression)})) {source}"

    def _expression(self, path: FieldPath) -> str:
        column, *steps = path
        language = self.access.language
        name = quoted(str(column), "`" if language == "mysql" else '"')
        if not steps:
            return name
        if language == "postgresql":
            return f"({name}::jsonb #>> '{{{','.join(map(str, steps))}}}')"
        selector = "".join(
            f"[{step}]" if isinstance(step, int) else f".{step}" for step in steps
        )
        member = f"json_extract({name}, '${selector}')"
        return f"json_unquote({member})" if language == "mysql" else member

    def _text(self, expression: str) -> str:
        return f"CAST({expression} AS {'char' if self.access.language == 'mysql' else 'text'})"

    def _equality(self, path: FieldPath, value: Tree) -> str:
        """A public value contains no quote. PostgreSQL converts a quoted one to the column's type."""
        is_quoted = isinstance(value, str) or (
            self.access.language == "postgresql" and path[1:]
        )
        return f"{self._expression(path)} = {repr(str(value)) if is_quoted else value}"


def _mongodb_pipelines(difference: StateDifference, access: TableAccess) -> Iterator[Pipeline]:
    filters = [
        {".".join(map(str, path)): {"true": True, "false": False}.get(str(value), value)}
        for path, value in _conditions(difference)
    ]
    for selection in filters if difference.fields or difference.is_restless else [{}, *filters]:
        yield ((*access.client, f"{access.target}.countDocuments({json.dumps(selection)})"),)


def _redis_pipelines(difference: StateDifference, access: TableAccess) -> Iterator[Pipeline]:
    client, kind = access.client, access.key_type
    keys = (*client, "--scan", "--pattern", access.target)
    is_one_key = not re.search(r"[*\\]", access.target)

    def each_key(command: str, *arguments: str) -> Pipeline:
        if is_one_key:
            return ((*client, command, access.target, *arguments),)
        return (keys, ("xargs", "-I%", *client, command, "%", *arguments))

    joined = () if is_one_key else _ONE_LINE
    if not difference.is_restless:
        if not is_one_key:
            yield keys, _LINES
        yield each_key(_REDIS_COUNTS[kind]) + joined
    for row, (path, *_), _ in difference.fields[:1]:
        names = [parsed(value) for column, value in row.key if column != "key"]
        if kind in _REDIS_READS and all(is_public(name, "") for name in names):
            key = parsed(dict(row.key).get("key"))
            if not is_one_key and key and is_public(key, "key"):
                command = (*client, _REDIS_READS[kind], str(key), *map(str, names))
                yield command, *_json_member(difference.fields)
            read = each_key(_REDIS_READS[kind], *map(str, names))
            yield read + (_json_member(difference.fields) or joined)
            if _has_stable_size(difference, path):
                yield *read, ("wc", "-c")


def _file_pipelines(difference: StateDifference, access: TableAccess) -> Iterator[Pipeline]:
    (directory,) = access.client
    assert isinstance(directory, Argument)
    pattern = directory._replace(suffix=f"/{access.target}")
    files: Command = ("find", directory, "-type", "f", "-path", pattern)
    if access.target.rpartition("/")[2].startswith(
        "*"
    ):  # as in a shell; a temporary file is often hidden
        files += ("!", "-name", ".*")
    contents = (*files, "-exec", "cat", "{}", "+")
    if difference.table.unit == "file" and not difference.is_restless:
        yield files, _LINES
    if member := _json_member(difference.fields):
        yield contents, *member
    if not difference.is_restless:
        yield (*files, "-exec", "awk", "1", "{}", "+"), _LINES
    for _, word in _conditions(difference):
        yield contents, ("grep", "-owF", "-e", str(word)), _LINES
    for row, (path, _, expected, is_part, _), _ in difference.fields[:1]:
        if is_part and expected and _is_public(difference.table, row, path, expected):
            yield contents, ("grep", "-owF", "-e", str(expected)), _LINES
    if _has_stable_size(difference, ("",)):
        yield contents, ("wc", "-c")
