"""``seeds.toml``: seeds that did not come out as expected, beside the drill's file.

The next drill runs them first.  People may add and remove entries by hand.  A seed is removed once
it has passed five times in a row: in simulation one pass would be enough, on real processes it says
little.

    [smoke."registers/sim"]
    7 = { verdict = "invalid", since = "2026-11-25", passes = 0 }

Several drills may share one file.  To change it, a drill locks its directory, reads it again, and
replaces it atomically, so no entry is lost and no reader sees a part of it.
"""

from __future__ import annotations

import json
import re
import tomllib
from collections.abc import Mapping
from pathlib import Path

import msgspec

from splitbrain.contracts.documents import line_index, line_of
from splitbrain.env.nesting import parse_toml
from splitbrain.errors import HostError, MalformedFile
from splitbrain.history.text import read_text
from splitbrain.results.runs import locked, write_bytes

PASSES_TO_FORGET = 5
"""After this many passes in a row a seed is no longer run first."""

_HEADER = f"""\
# Seeds that did not come out as expected; splitbrain drill runs them first.
# An entry goes after {PASSES_TO_FORGET} passes in a row, or when you remove it.
"""


class FailingSeed(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """What is stored about a seed.

    Attributes:
        verdict: its result when it last failed.
        since: the day of its first failure.
        passes: how often in a row it has passed since its last failure.
        note: written by people; it is preserved.
    """

    verdict: str = ""
    since: str = ""
    passes: int = 0
    note: str = ""


Entries = dict[str, dict[str, dict[int, FailingSeed]]]
"""Drill -> scenario -> seed -> entry."""


class SeedOutcome(msgspec.Struct, frozen=True, kw_only=True):
    """The result of a seed.

    Attributes:
        verdict: its verdict, or what was wrong despite the expected verdict (a figure ``missed`` ...).
        passed: whether everything was as expected.
        day: today.
    """

    scenario: str
    seed: int
    verdict: str
    passed: bool
    day: str = ""


def read_seeds(path: Path) -> Entries:
    """The entries of a file; none if there is no file.

    Raises:
        MalformedFile: it is malformed; the error names the line.
    """
    if not path.exists():
        return {}
    text = read_text(path)
    try:
        raw = parse_toml(text, path)
    except tomllib.TOMLDecodeError as error:
        match = re.search(r"at line (\d+)", str(error))
        line = int(match[1]) if match else None
        raise MalformedFile(path, line, f"not a file of seeds: {error}") from error
    lines = line_index(text)

    def entry_error(*at: str) -> MalformedFile:
        words = '[drill."scenario"] with lines such as 7 = { verdict = "invalid" } are needed'
        return MalformedFile(path, line_of(lines, at), f"{'.'.join(at)}: {words}")

    entries: Entries = {}
    for drill, scenarios in raw.items():
        if not isinstance(scenarios, dict):
            raise entry_error(drill)
        for scenario, seeds in scenarios.items():
            if not isinstance(seeds, dict):
                raise entry_error(drill, scenario)
            for seed, entry in seeds.items():
                if not re.fullmatch(r"\d{1,18}", seed, re.ASCII):
                    raise entry_error(drill, scenario, seed)
                try:
                    failing = msgspec.convert(entry, FailingSeed)
                except msgspec.ValidationError as error:
                    raise entry_error(drill, scenario, seed) from error
                entries.setdefault(drill, {}).setdefault(scenario, {})[int(seed)] = failing
    return entries


class SeedFile:
    """The file, as one drill uses it."""

    def __init__(self, path: Path, drill: str) -> None:
        self.path = path
        self._drill = drill

    def failed_seeds(self) -> Mapping[str, tuple[int, ...]]:
        """Seeds that failed before, by scenario.

        Raises:
            MalformedFile: it is not what it should be.
        """
        scenarios = read_seeds(self.path).get(self._drill, {})
        return {scenario: tuple(sorted(seeds)) for scenario, seeds in scenarios.items()}

    def record(self, outcome: SeedOutcome) -> None:
        """Store a failure, count a pass, or remove a seed that has passed often enough.

        Raises:
            MalformedFile: the file has become malformed meanwhile.
            HostError: it cannot be written.
        """
        try:
            with locked(self.path.parent):
                entries = read_seeds(self.path)
                if _update_entries(entries, self._drill, outcome):
                    write_bytes(self.path, _toml(entries).encode())
        except OSError as error:
            raise HostError(f"cannot write {self.path}: {error.strerror}") from error


def _update_entries(entries: Entries, drill: str, outcome: SeedOutcome) -> bool:
    seeds = entries.setdefault(drill, {}).setdefault(outcome.scenario, {})
    old_entry = seeds.get(outcome.seed)
    if not outcome.passed:
        base = old_entry or FailingSeed(since=outcome.day)
        seeds[outcome.seed] = msgspec.structs.replace(base, verdict=outcome.verdict, passes=0)
    elif old_entry is not None and old_entry.passes + 1 >= PASSES_TO_FORGET:
        del seeds[outcome.seed]
    elif old_entry is not None:
        seeds[outcome.seed] = msgspec.structs.replace(old_entry, passes=old_entry.passes + 1)
    return seeds.get(outcome.seed) != old_entry


def _toml(entries: Entries) -> str:
    """The file's text.

    >>> print(_toml({"a": {"b c": {7: FailingSeed(verdict="invalid", since="2026-11-25")}}})[-72:])
    [a."b c"]
    7 = { verdict = "invalid", since = "2026-11-25", passes = 0 }
    <BLANKLINE>
    """
    parts = [_HEADER]
    for drill, scenarios in sorted(entries.items()):
        for scenario, seeds in sorted(scenarios.items()):
            if seeds:
                lines = [f"{seed} = {_inline(seeds[seed])}" for seed in sorted(seeds)]
                header = f"[{_key(drill)}.{_key(scenario)}]"
                parts.append("\n".join([header, *lines]) + "\n")
    return "\n".join(parts)


def _inline(entry: FailingSeed) -> str:
    fields = f"verdict = {_quoted(entry.verdict)}, since = {_quoted(entry.since)}"
    note = f", note = {_quoted(entry.note)}" if entry.note else ""
    return f"{{ {fields}, passes = {entry.passes}{note} }}"


def _key(word: str) -> str:
    return word if re.fullmatch(r"[A-Za-z0-9_-]+", word) else _quoted(word)


def _quoted(text: str) -> str:
    """A TOML string: like JSON's, but non-ASCII characters are not escaped, and DEL is."""
    return json.dumps(text, ensure_ascii=False).replace("\x7f", "\\u007f")
