"""Reads and validates a system file. docs/reference/system-files.md describes its keys."""

from __future__ import annotations

import functools
import re
import tomllib
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from pathlib import Path, PurePosixPath
from typing import Annotated, Any, Final, TypeVar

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
Form = TypeVar("Form", bound=msgspec.Struct)

OTHER_NODE: Final = re.compile(r"(n[1-9]\d*)\.(.+)")
"""A placeholder that describes a certain node, such as ``n1.address``."""
NAME: Final = re.compile(r"(?!n\d+$)[A-Za-z][\w-]*", re.ASCII)
_ROLE: Final = "{role}"
_LISTS: Final = ("members", "peers")
_DIRECTORIES: Final = ("data", "config")
_NODE_COMMANDS: Final = ("command", "bootstrap", "join", "membership.join")
_SECOND_NODES: Final = {
    "transfer.command": "to",
    **dict.fromkeys(("membership.remove", "membership.add", "membership.join"), "via"),
}
"""The commands that involve a second node, and the prefix of its placeholders."""
_NEED_COMMAND: Final = (
    *("bootstrap", "join", "setup", "nodes", "ports", "same-addresses"),
    *("env", "files", "settings", "presets", "membership"),
)
_Port = Annotated[int, Meta(ge=1, le=65_535)]
_NEED_CONTAINERS: Final = ("compose", "services", "port", "client-service")


class TransferForm(msgspec.Struct, frozen=True, kw_only=True):
    command: Command


class SnapshotForm(msgspec.Struct, frozen=True, kw_only=True):
    command: Command
    probe: Command


class MembershipForm(msgspec.Struct, frozen=True, kw_only=True, rename="kebab"):
    """``join`` may be empty. It has no default, because a wrong one would look like a crash."""

    list: Command
    remove: Command
    add: Command
    join: Command
    start_first: bool = False


_OPERATIONS: Final[Mapping[str, type[msgspec.Struct]]] = {
    "transfer": TransferForm,
    "snapshot": SnapshotForm,
    "membership": MembershipForm,
}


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
    transfer: TransferForm | None = None
    snapshot: SnapshotForm | None = None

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
    membership: MembershipForm | None = None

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

    @property
    def commands(self) -> dict[str, Command]:
        """The commands that can have placeholders, by keys such as ``ready`` and ``membership.add``."""
        keys = ("command", "bootstrap", "join", "setup", "ready", "leader")
        commands = {key: getattr(self, key) for key in keys}
        for name, kind in _OPERATIONS.items():
            if table := getattr(self, name):
                for key, field in _fields_of(kind).items():
                    if field.type == Command:
                        commands[f"{name}.{key}"] = getattr(table, field.name)
        return commands

    @property
    def local_keys(self) -> list[str]:
        """The keys of the commands that run on this machine, instead of starting a node."""
        return [key for key in self.commands if key not in _NODE_COMMANDS]

    def command_with(self, role: Command) -> tuple[str, ...]:
        """Return a node's command. The further arguments replace ``{role}``, or else come last."""
        words = words_of(self.command)
        position = words.index(_ROLE) if _ROLE in words else len(words)
        return (*words[:position], *words_of(role), *words[position + 1 :])


@functools.cache
def _fields_of(kind: type[msgspec.Struct]) -> Mapping[str, msgspec.structs.FieldInfo]:
    return {field.encode_name: field for field in msgspec.structs.fields(kind)}


_FIELDS: Final = _fields_of(SystemForm)


def read_form(path: Path) -> SystemForm:
    """Read a system file, or raise PluginError with the line of its first problem."""
    text = read_text(path)
    try:
        raw = parse_toml(text, path)
    except tomllib.TOMLDecodeError as error:
        raise PluginError(path, None, f"invalid TOML: {error}") from error

    def error_at(key: TomlPath, problem: str) -> PluginError:
        return PluginError(path, line_of(line_index(text), key), problem)

    form = _read_table(SystemForm, raw, (), error_at)
    for problems in (_key_problems(form, raw), _name_problems(form), _template_problems(form)):
        for location, problem in problems:
            raise error_at(location, problem)
    return form


def _read_table(
    kind: type[Form],
    entries: Mapping[str, Any],
    table: TomlPath,
    error_at: Callable[[TomlPath, str], PluginError],
) -> Form:
    fields, values = _fields_of(kind), {}
    for key, given in entries.items():
        location = (*table, key)
        if key not in fields:
            raise error_at(location, str(UnknownName("key", key, fields)))
        for misplaced in _misplaced_keys(key, given):
            problem = f"{misplaced} is inside the table [{key}]. Move it above the first table"
            raise error_at((key, misplaced), problem)
        field = fields[key]
        if key in _OPERATIONS:
            if not isinstance(given, dict):
                raise error_at(location, f"invalid value for {key}: expected the table [{key}]")
            values[field.name] = _read_table(_OPERATIONS[key], given, location, error_at)
            continue
        try:
            value = duration_as_number(given) if key == "election-seconds" else given
            values[field.name] = convert(value, field.type)
            is_empty = field.type == Command and not words_of(value)
            if is_empty and field.required and key != "join":
                raise ValueError("the command is empty")
        except ValueError as error:
            name = ".".join(map(str, location))
            raise error_at(location, f"invalid value for {name}: {error}") from error
    for key, field in fields.items():
        if field.required and key not in entries:
            raise error_at(table, f"the table [{table[0]}] is missing the key {key}")
    return kind(**values)


def _misplaced_keys(table: str, entries: object) -> list[str]:
    """TOML puts a key that follows a table into that table, where it would have no effect."""
    if not isinstance(entries, dict):
        return []
    names = [name for name in entries if name in _FIELDS and name not in _OPERATIONS]
    if table in ("env", "files"):
        return names
    if table in ("settings", "presets"):
        kind = list if table == "settings" else dict
        return [name for name in names if not isinstance(entries[name], kind)]
    if table in _OPERATIONS:
        return [name for name in names if name not in _fields_of(_OPERATIONS[table])]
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
    if form.transfer and not words_of(form.leader):
        yield (
            ("transfer",),
            "[transfer] requires leader, which shows whether the leadership moved",
        )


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
        known = [*builtin, *form.settings]
        if second := _SECOND_NODES.get(".".join(map(str, key))):
            known += [f"{second}.{name}" for name in of_node]
        for name in placeholders(text):
            used.add(name)
            other = OTHER_NODE.fullmatch(name)
            if other and form.command:
                yield from _unknown(key, "placeholder", [other[2]], of_node)
            else:
                yield from _unknown(key, "placeholder", [name], known)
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
    for key, command in form.commands.items():
        words = list(words_of(command))
        if key == "command" and _ROLE in words:
            words.remove(_ROLE)
        yield tuple(key.split(".")), " ".join(words)
    for table, entries in (("env", form.env), ("files", form.files)):
        for name, value in entries.items():
            yield (table, name), str(value)
