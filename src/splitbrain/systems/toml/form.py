"""Reads and validates a system file. docs/reference/system-files.md describes its keys."""

from __future__ import annotations

import re
import tomllib
from collections.abc import Collection, Iterable, Iterator, Mapping
from pathlib import Path, PurePosixPath
from typing import Annotated, Final

import msgspec
from msgspec import Meta

from splitbrain.contracts.declarations import FaultModel
from splitbrain.contracts.documents import TomlPath, line_index, line_of
from splitbrain.contracts.durations import duration_as_number
from splitbrain.contracts.fault import Fault
from splitbrain.contracts.settings import convert
from splitbrain.contracts.spec import Scalar
from splitbrain.env.nesting import parse_toml
from splitbrain.errors import PluginError, UnknownName
from splitbrain.history.text import read_text
from splitbrain.nemesis.sequences.definition import PRESETS
from splitbrain.systems.stack.templates import placeholders, words_of

Command = str | tuple[str, ...]
Problem = tuple[TomlPath, str]

OTHER_NODE: Final = re.compile(r"(n[1-9]\d*)\.(.+)")
"""A placeholder that describes a certain node, such as ``n1.address``."""
NAME: Final = re.compile(r"(?!n\d+$)[A-Za-z][\w-]*", re.ASCII)
_ROLE: Final = "{role}"
_LISTS: Final = ("members", "peers")
_DIRECTORIES: Final = ("data", "config")
_NODE_COMMANDS: Final = ("command", "bootstrap", "join")
_QUERIES: Final = ("setup", "ready", "leader")
_NEED_COMMAND: Final = (
    *("bootstrap", "join", "setup", "nodes", "ports", "same-addresses"),
    *("env", "files", "settings", "presets"),
)
_Port = Annotated[int, Meta(ge=1, le=65_535)]
_NEED_CONTAINERS: Final = ("compose", "services", "port", "client-service")


class SystemForm(msgspec.Struct, frozen=True, kw_only=True, rename="kebab"):
    """The contents of a system file."""

    name: str = "service"
    client: Command = ()
    ready: Command = ()
    leader: Command = ()
    election_seconds: Annotated[float, Meta(ge=0.05, le=60)] = 1.0
    faults: tuple[str, ...] = ("default",)
    minority: tuple[str, ...] = ()
    member: str = "{node}={address}"
    options: Mapping[str, Scalar] = {}

    command: Command = ()
    bootstrap: Command = ()
    join: Command = ()
    setup: Command = ()
    nodes: Annotated[int, Meta(ge=1)] | None = None
    ports: tuple[str, ...] = ()
    same_addresses: bool = True
    env: Mapping[str, Scalar] = {}
    files: Mapping[str, str] = {}
    settings: Mapping[str, Annotated[tuple[Scalar, ...], Meta(min_length=1)]] = {}
    presets: Mapping[str, Mapping[str, Scalar]] = {}

    compose: str = ""
    services: tuple[str, ...] = ()
    port: _Port | tuple[_Port, ...] | None = None
    client_service: str = ""

    @property
    def fault_kinds(self) -> tuple[Fault, ...]:
        kinds: list[Fault] = []
        for name in self.faults:
            kinds += FaultModel.DEFAULT if name == "default" else [Fault(name)]
        return tuple(kinds)

    def command_of(self, *, is_first: bool) -> tuple[str, ...]:
        """Return a node's command. Its further arguments replace ``{role}``, or else come last."""
        words = words_of(self.command)
        position = words.index(_ROLE) if _ROLE in words else len(words)
        further = words_of(self.bootstrap if is_first else self.join)
        return (*words[:position], *further, *words[position + 1 :])


_FIELDS: Final = {field.encode_name: field for field in msgspec.structs.fields(SystemForm)}


def read_form(path: Path) -> SystemForm:
    """Read a system file, or raise PluginError with the line of its first problem."""
    text = read_text(path)
    try:
        raw = parse_toml(text, path)
    except tomllib.TOMLDecodeError as error:
        raise PluginError(path, None, f"invalid TOML: {error}") from error

    def error_at(key: TomlPath, problem: str) -> PluginError:
        return PluginError(path, line_of(line_index(text), key), problem)

    values = {}
    for key, given in raw.items():
        if key not in _FIELDS:
            raise error_at((key,), str(UnknownName("key", key, _FIELDS)))
        for misplaced in _misplaced_keys(key, given):
            problem = f"{misplaced} is inside the table [{key}]. Move it above the first table"
            raise error_at((key, misplaced), problem)
        try:
            value = duration_as_number(given) if key == "election-seconds" else given
            values[_FIELDS[key].name] = convert(value, _FIELDS[key].type)
            if _FIELDS[key].type == Command:
                words_of(value)
        except ValueError as error:
            raise error_at((key,), f"invalid value for {key}: {error}") from error
    form = SystemForm(**values)
    for problems in (_key_problems(form, raw), _name_problems(form), _template_problems(form)):
        for location, problem in problems:
            raise error_at(location, problem)
    return form


def _misplaced_keys(table: str, entries: object) -> list[str]:
    """TOML puts a key that follows a table into that table, where it would have no effect."""
    if table in ("env", "files") and isinstance(entries, dict):
        return [name for name in entries if name in _FIELDS]
    if table in ("settings", "presets") and isinstance(entries, dict):
        kind = list if table == "settings" else dict
        return [
            name for name in entries if name in _FIELDS and not isinstance(entries[name], kind)
        ]
    return []


def _key_problems(form: SystemForm, raw: Mapping[str, object]) -> Iterator[Problem]:
    for key in raw:
        if words_of(form.command) and key in _NEED_CONTAINERS:
            yield (
                (key,),
                f"{key} applies to a Compose project, so it cannot be used with command",
            )
        if not words_of(form.command) and key in _NEED_COMMAND:
            yield (key,), f"{key} requires command, because containers keep their configuration"


def _name_problems(form: SystemForm) -> Iterator[Problem]:
    for key, names in (
        ("name", [form.name]),
        ("ports", form.ports),
        ("settings", form.settings),
    ):
        for name in names:
            if not NAME.fullmatch(name):
                yield (key, name), f"invalid name {name!r}: expected a word such as my-name"
    for name in form.files:
        if PurePosixPath(name).is_absolute() or ".." in PurePosixPath(name).parts:
            yield (
                ("files", name),
                f"invalid file name {name!r}: expected a path inside {{config}}",
            )
    yield from _unknown(("faults",), "fault", form.faults, ["default", *map(str, Fault)])
    withstood = list(map(str, form.fault_kinds))
    yield from _unknown(("minority",), "entry of faults", form.minority, withstood)
    yield from _unknown(("presets",), "preset", form.presets, ["always", *PRESETS])
    for preset, values in form.presets.items():
        yield from _unknown(("presets", preset), "setting", values, form.settings)


def _unknown(
    key: TomlPath, kind: str, names: Iterable[str], known: Collection[str]
) -> Iterator[Problem]:
    for name in names:
        if name not in known:
            yield (*key, name), str(UnknownName(kind, name, known))


def _template_problems(form: SystemForm) -> Iterator[Problem]:
    """Every placeholder must have a value, and every setting must be used."""
    of_node = ["node", "number", "address", "host", "port"]
    of_node += [f"{port}.{part}" for port in form.ports for part in ("address", "host", "port")]
    builtin = [*of_node, *_LISTS]
    if form.command:
        builtin += _DIRECTORIES
    yield from _unknown(("member",), "placeholder", placeholders(form.member), of_node)
    used = set()
    for key, text in _templates(form):
        for name in placeholders(text):
            used.add(name)
            other = OTHER_NODE.fullmatch(name)
            if other and form.command:
                yield from _unknown(key, "placeholder", [other[2]], of_node)
            else:
                yield from _unknown(key, "placeholder", [name], [*builtin, *form.settings])
    for name in form.settings:
        if name in builtin:
            yield (
                ("settings", name),
                f"{{{name}}} is a built-in placeholder. Rename the setting",
            )
        if name not in used:
            yield (
                ("settings", name),
                f"the setting has no effect, because {{{name}}} is not used",
            )
    if placeholders(" ".join(words_of(form.client))):
        yield ("client",), "client has no placeholders. The init request contains the addresses"


def named_nodes(form: SystemForm) -> set[str]:
    """Return the nodes in placeholders such as ``{n1.address}``."""
    names = (name for _, text in _templates(form) for name in placeholders(text))
    return {match[1] for match in map(OTHER_NODE.fullmatch, names) if match}


def _templates(form: SystemForm) -> Iterator[tuple[TomlPath, str]]:
    for key in (*_NODE_COMMANDS, *_QUERIES):
        words = list(words_of(getattr(form, key)))
        if key == "command" and _ROLE in words:
            words.remove(_ROLE)
        yield (key,), " ".join(words)
    for table, entries in (("env", form.env), ("files", form.files)):
        for name, value in entries.items():
            yield (table, name), str(value)
