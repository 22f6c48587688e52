"""Parses a drill file: fills in defaults, and records the line number of each key.

    name = "nightly"                     # default: the name of the file

    [defaults]                           # apply to every scenario; any key except name
    time-limit = 60

    [[scenario]]
    name = "registers"
    workload = ["register", "cas-register"]      # one scenario per element
    on = ["sim", "local"]
    nemesis = ["partition,kill", "all", "none"]  # three alternatives; commas combine faults
    seeds = "1..20"
    accept = { lost = 0, recovery-seconds = 15 }

    [[scenario]]
    name = "stale read is found"
    workload = "register"
    on = "sim"
    bugs = ["local-leader-read"]
    nemesis = "partition"
    options = { op-timeout = 0.5, read-share = 0.7 }
    seeds = "1..20"
    expect = "invalid"
    found = 10                           # at least 10 seeds must find it; default: all
    kinds = ["stale-read"]               # an invalid run must have one of these anomalies

This module validates keys and the types of their values, and ``matrix`` resolves the names in them.
Paths in ``load`` and ``faults`` are relative to the file. All errors are reported together, each
with its line number:

>>> print(Problem(line=4, scenario="stale", text="unknown key 'seds'; did you mean seeds?")
...       .words("smoke.toml"))
smoke.toml:4: scenario 'stale': unknown key 'seds'; did you mean seeds?
"""

from __future__ import annotations

import os
import re
import tomllib
import unicodedata
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Annotated, Any

import msgspec
from msgspec import Meta

from splitbrain.contracts.documents import TomlPath, line_index, line_of
from splitbrain.contracts.durations import duration_as_number
from splitbrain.contracts.settings import DEFAULTS, SETTINGS, Amount, StrTuple, convert
from splitbrain.env.nesting import parse_toml
from splitbrain.errors import RequestError, UnknownName
from splitbrain.history.text import read_text
from splitbrain.results.drill.record import Expect
from splitbrain.runner.specify import faults_of

SEEDS_MAX = 100_000
"""The maximum number of seeds per scenario, so that a typo cannot schedule a year of runs."""
_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,99}")

NonEmptyStrTuple = Annotated[StrTuple, Meta(min_length=1)]
Seed = Annotated[int, Meta(ge=0, le=2**63 - 1)]


class Problem(msgspec.Struct, frozen=True, kw_only=True):
    """An error in a drill file.

    Attributes:
        line: the line number, starting at 1.
        scenario: the scenario that contains the error, or empty if it is outside all scenarios.
        text: what is wrong and how to fix it.
        exit_code: 2 for malformed input, 4 for something this machine cannot run.
    """

    line: int
    text: str
    scenario: str = ""
    exit_code: int = 2

    def words(self, path: object, noun: str = "scenario") -> str:
        prefix = f"{noun} {self.scenario!r}: " if self.scenario else ""
        return f"{path}:{self.line}: {prefix}{self.text}"


class MalformedDrill(RequestError):
    """A drill file that cannot be run. Nothing was started.

    The exit code is 4 only if the file is well-formed but this machine cannot run it.
    """

    noun = "scenario"
    """The name of the file's entries, for error messages."""

    def __init__(self, path: object, problems: Sequence[Problem]) -> None:
        unique = sorted(dict.fromkeys(problems), key=lambda problem: problem.line)
        self.problems = tuple(unique)
        self.lines = tuple(problem.words(path, self.noun) for problem in unique)
        self.exit_code = min(problem.exit_code for problem in unique)
        super().__init__("\n".join(self.lines))


class Accept(
    msgspec.Struct,
    frozen=True,
    kw_only=True,
    rename={"recovery_s": "recovery-seconds", "outage_s": "outage-seconds"},
):
    """Acceptance limits that each run of a scenario must meet. None means no limit.

    Attributes:
        lost: the maximum number of acknowledged operations that are lost.
        recovery_s: the maximum time from a heal to the next successful operation, in seconds.
        outage_s: the maximum time without a successful operation, in seconds.
        availability: the minimum fraction of seconds with a successful operation, from 0 to 1.
    """

    lost: Amount | None = None
    recovery_s: Amount | None = None
    outage_s: Amount | None = None
    availability: Annotated[float, Meta(ge=0, le=1)] | None = None


ACCEPT_KEYS = {field.encode_name: field.name for field in msgspec.structs.fields(Accept)}
"""Maps the keys of ``accept`` in a drill file to the fields of ``Accept``."""


class ScenarioForm(msgspec.Struct, frozen=True, kw_only=True, rename={"seeds_needed": "found"}):
    """One ``[[scenario]]``, before its lists of alternatives are expanded.

    Attributes:
        line: the line number of its header.
        key_lines: the line number of each key. Options are listed as ``options.NAME``.
        settings: the remaining test settings, by their names in ``SETTINGS``.
        seeds_needed: how many seeds must find the expected anomaly (``found``), or None for all.
        install: the command that installs what the scenario needs, shown if it is skipped.
    """

    name: str
    line: int
    key_lines: Mapping[str, int]
    settings: Mapping[str, Any]
    workload: NonEmptyStrTuple
    on: NonEmptyStrTuple = (DEFAULTS["on"],)
    nemesis: Annotated[tuple[tuple[str, ...], ...], Meta(min_length=1)] = ((),)
    sequences: NonEmptyStrTuple = ("none",)
    seeds: Annotated[tuple[Seed, ...], Meta(min_length=1, max_length=SEEDS_MAX)] = (1,)
    expect: Expect = "valid"
    accept: Accept = Accept()
    seeds_needed: Annotated[int, Meta(ge=1, le=SEEDS_MAX)] | None = None
    kinds: NonEmptyStrTuple = ()
    install: str = ""


_FORM_FIELDS = {
    field.encode_name: field
    for field in msgspec.structs.fields(ScenarioForm)
    if field.name not in ("name", "line", "key_lines", "settings")
}
KEYS: Mapping[str, Any] = {
    **{setting.key: setting.type for setting in SETTINGS.values() if setting.scope == "files"},
    **{key: field.type for key, field in _FORM_FIELDS.items()},
}
"""The keys of a scenario, except its name, and the types of their values."""
_LIST_KEYS = frozenset(
    {"workload", "on", "nemesis", "sequences", "seeds", "bugs", "load", "kinds"}
)
"""Keys that accept either a single value or a list."""


class DrillForm(msgspec.Struct, frozen=True, kw_only=True):
    """A parsed drill file."""

    path: Path
    name: str
    scenarios: tuple[ScenarioForm, ...]


def read_form(path: Path) -> tuple[DrillForm, tuple[Problem, ...]]:
    """Read a drill file, and return its valid parts and its errors.

    Raises:
        MalformedFile: the file cannot be read.
        MalformedDrill: the file is not valid TOML.
    """
    return form_of(path, *read_toml(path))


def read_toml(path: Path) -> tuple[dict[str, Any], dict[TomlPath, int]]:
    """Return the values in a file and their line numbers. Raises like ``read_form``."""
    text = read_text(path)
    try:
        return parse_toml(text, path), line_index(text)
    except tomllib.TOMLDecodeError as error:
        raise MalformedDrill(path, [_syntax(str(error), text)]) from error


def form_of(
    path: Path, raw: Mapping[str, Any], lines: Mapping[TomlPath, int], noun: str = "scenario"
) -> tuple[DrillForm, tuple[Problem, ...]]:
    """Like ``read_form``, but for parsed TOML. ``noun`` is the name of the scenario tables."""
    reader = _Reader(path, lines, noun)
    return reader.read(raw), tuple(reader.problems)


def _syntax(message: str, text: str) -> Problem:
    match = re.search(r" \(at line (\d+), column \d+\)$", message)
    line = int(match[1]) if match else max(1, text.count("\n"))
    words = message.removesuffix(match[0]) if match else message
    source_line = text.split("\n")[line - 1]
    if "\xa0" in source_line:
        words += (
            ". The line contains a no-break space, probably pasted from a web page; retype it"
        )
    elif source_line.startswith("```"):
        words += ". Remove the ``` lines"
    return Problem(line=line, text=f"invalid TOML: {words}")


def _convert_value(key: str, given: Any) -> Any:
    """Convert the value of a key to the type of the scenario's field.

    >>> _convert_value("seeds", "1..4"), _convert_value("nemesis", ["partition,kill", "none"])
    ((1, 2, 3, 4), (('partition', 'kill'), ()))

    Raises:
        ValueError: the value is not valid for this key.
    """
    if key == "endpoints" and not isinstance(given, str):  # it may contain a password
        raise ValueError("expected one string, with commas between the addresses")
    value = _seeds(given) if key == "seeds" else given
    if key in _LIST_KEYS and not isinstance(value, list | tuple):
        value = [value]
    if key == "nemesis":
        value = [_read_alternative(group) for group in value]
    elif key == "accept" and isinstance(value, dict):
        for name in value:
            if name not in ACCEPT_KEYS:
                raise ValueError(str(UnknownName("key", name, ACCEPT_KEYS)))
        value = {
            name: duration_as_number(limit) if name.endswith("-seconds") else limit
            for name, limit in value.items()
        }
    try:
        converted = convert(value, KEYS[key])
    except ValueError as error:
        problem = re.sub(r" - at `\$\[[^`]*`$", "", str(error))  # the value is shown in full
        raise ValueError(f"invalid value {given!r}: {problem}") from error
    if isinstance(converted, tuple):
        seen = set()
        for item in converted:
            if item in seen:
                raise ValueError(f"{item!r} is listed twice")
            seen.add(item)
    return converted


def _seeds(value: Any) -> Any:
    """Expand a range of seeds. A list is returned unchanged."""
    if not isinstance(value, str | dict):
        return value
    match = re.fullmatch(r" *(\d{1,18}) *\.\. *(\d{1,18}) *", str(value), re.ASCII)
    first, last = (int(match[1]), int(match[2])) if match else (1, 0)
    if isinstance(value, dict) and {type(item) for item in value.values()} == {int}:
        if set(value) == {"from", "to"}:
            first, last = value["from"], value["to"]
        elif set(value) == {"from", "count"}:
            first, last = value["from"], value["from"] + value["count"] - 1
    if not 0 <= first <= last < first + SEEDS_MAX:
        raise ValueError(
            f"invalid value {value!r}: expected at most {SEEDS_MAX} seeds, written as "
            '"1..20", { from = 1, to = 20 }, { from = 1, count = 20 } or [1, 2]'
        )
    return tuple(range(first, last + 1))


def _read_alternative(value: Any) -> Any:
    """Parse one alternative of ``nemesis``: a comma-separated string or a list of faults."""
    words = value if isinstance(value, list) else [value]
    if not all(isinstance(word, str) and word for word in words):
        return value
    try:
        return list(dict.fromkeys(faults_of(",".join(words), source="a list of faults")))
    except RequestError as error:
        raise ValueError(str(error)) from error


class _Reader:
    """Validates the values of a file and collects the errors."""

    def __init__(self, path: Path, lines: Mapping[TomlPath, int], noun: str) -> None:
        self.path = path
        self.lines = lines
        self.noun = noun
        self.problems: list[Problem] = []

    def read(self, raw: Mapping[str, Any]) -> DrillForm:
        known_keys = ("name", "defaults", self.noun)
        for key in raw.keys() - set(known_keys):
            self._add_problem((key,), str(UnknownName("key", key, known_keys)))
        defaults = self._read_table(raw.get("defaults", {}), ("defaults",), "")
        return DrillForm(
            path=self.path,
            name=self._read_name(raw.get("name")),
            scenarios=self._read_scenarios(raw.get(self.noun, []), defaults),
        )

    def _read_name(self, given: Any) -> str:
        if given is None:
            name = re.sub(r"[^A-Za-z0-9._-]+", "-", self.path.stem).strip("-._")
            return name[:100] or "drill"
        if not isinstance(given, str) or not _NAME.fullmatch(given):
            words = (
                "letters, digits, dots, dashes and underscores, because it is used as a "
                "directory name"
            )
            self._add_problem(("name",), f"invalid name {given!r}: use only {words}")
            return "drill"
        return given

    def _read_scenarios(
        self, raw: Any, defaults: Mapping[str, Any]
    ) -> tuple[ScenarioForm, ...]:
        if not isinstance(raw, list) or not all(isinstance(table, dict) for table in raw):
            self._add_problem(
                (self.noun,), f"each {self.noun} must start with a [[{self.noun}]] header"
            )
            return ()
        if not raw:
            self._add_problem((), f"the file contains no [[{self.noun}]]")
        forms = [
            self._read_scenario(table, number, defaults) for number, table in enumerate(raw)
        ]
        return tuple(form for form in forms if form is not None)

    def _read_scenario(
        self, raw: dict[str, Any], number: int, defaults: Mapping[str, Any]
    ) -> ScenarioForm | None:
        table_path: TomlPath = (self.noun, number)
        name = raw.pop("name", None)
        if not isinstance(name, str) or not 0 < len(name) <= 100 or not _is_printable(name):
            problem = (
                "the key 'name' is missing"
                if name is None
                else f"invalid name {name!r}: expected 1 to 100 printable characters"
            )
            self._add_problem((*table_path, "name"), f"{self.noun} {number + 1}: {problem}")
            name = f"#{number + 1}"
        problem_count = len(self.problems)
        own_values = self._read_table(raw, table_path, name)
        for key in ("options", "accept"):
            if key in own_values and key in defaults:
                own_values[key] = _merge(defaults[key], own_values[key])
        values = {**defaults, **own_values}
        if "workload" not in values and len(self.problems) == problem_count:
            self._add_problem(table_path, "the key 'workload' is missing", name)
        if "workload" not in values or len(self.problems) > problem_count:
            return None
        self._drop_inapplicable_keys(own_values, values, table_path, name)
        values["load"] = tuple(
            _resolve_path(self.path, file) for file in values.get("load", ())
        )
        faults = values.get("faults")
        if faults and not os.path.isabs(faults) and (self.path.parent / faults).is_file():
            values["faults"] = _resolve_path(self.path, faults)
        return ScenarioForm(
            name=name,
            line=line_of(self.lines, table_path),
            key_lines={
                **{key: self._line_of_key(table_path, (key,)) for key in values},
                **{
                    f"options.{option}": self._line_of_key(table_path, ("options", option))
                    for option in values.get("options", {})
                },
            },
            settings={
                key.replace("-", "_"): value
                for key, value in values.items()
                if key not in _FORM_FIELDS
            },
            **{
                _FORM_FIELDS[key].name: value
                for key, value in values.items()
                if key in _FORM_FIELDS
            },
        )

    def _read_table(self, raw: Any, table_path: TomlPath, name: str) -> dict[str, Any]:
        """Validate and convert the keys of a scenario or of ``[defaults]``."""
        if not isinstance(raw, dict):
            self._add_problem(
                table_path, "defaults must be a table; start it with a [defaults] header", name
            )
            return {}
        values: dict[str, Any] = {}
        for key, value in raw.items():
            if key not in KEYS:
                known_keys = [*KEYS, *(["name"] if name else [])]
                text = str(UnknownName("key", key, known_keys))
                self._add_problem((*table_path, key), text, name)
                continue
            try:
                values[key] = _convert_value(key, value)
            except ValueError as error:
                self._add_problem((*table_path, key), f"{key}: {error}", name)
        return values

    def _drop_inapplicable_keys(
        self,
        own_values: Mapping[str, Any],
        values: dict[str, Any],
        table_path: TomlPath,
        name: str,
    ) -> None:
        """Drop keys that require a different ``expect``, and report those not from the defaults."""
        expect = values.get("expect", "valid")
        needed_expect = {"accept": "valid", "found": "invalid", "kinds": "invalid"}
        for key, needed in needed_expect.items():
            if key not in values or expect == needed:
                continue
            del values[key]
            if key in own_values:
                text = (
                    f'{key} requires expect = "{needed}", but this scenario expects "{expect}"'
                )
                self._add_problem((*table_path, key), text, name)
        seeds = len(values.get("seeds", (1,)))
        if values.get("found", 0) > seeds:
            text = (
                f"found = {values['found']} requires that many seeds to find an anomaly, but the "
                f"scenario has only {seeds}"
            )
            self._add_problem((*table_path, "found"), text, name)

    def _line_of_key(self, table_path: TomlPath, key: TomlPath) -> int:
        for path in (
            (*table_path, *key),
            ("defaults", *key),
            (*table_path, key[0]),
            ("defaults", key[0]),
        ):
            if path in self.lines:
                return self.lines[path]
        return line_of(self.lines, table_path)

    def _add_problem(self, path: TomlPath, text: str, scenario: str = "") -> None:
        line = line_of(self.lines, path)
        self.problems.append(Problem(line=line, scenario=scenario, text=text))


def _is_printable(name: str) -> bool:
    """Allow any space, joiner or emoji, but nothing that breaks or reorders a line of a report."""
    return not any(
        unicodedata.category(char) in ("Cc", "Cs", "Zl", "Zp")
        or unicodedata.bidirectional(char) in ("LRE", "RLE", "LRO", "RLO", "LRI", "RLI", "FSI")
        or char in "\ufffe\uffff"  # not allowed in XML
        for char in name
    )


def _merge(default: Any, own_value: Any) -> Any:
    if isinstance(own_value, Accept):
        figures = msgspec.structs.asdict(own_value)
        given = {key: value for key, value in figures.items() if value is not None}
        return msgspec.structs.replace(default, **given)
    return {**default, **own_value}


def _resolve_path(file: Path, name: str) -> str:
    """Convert a path relative to ``file`` to one relative to the working directory."""
    return name if os.path.isabs(name) else os.path.relpath(file.parent / name)
