"""``seeds.toml``: the seeds that had an unexpected result, stored next to the drill file.

The next drill runs these seeds first. Entries can be added and removed by hand. A seed is removed
after five consecutive passes. One pass would be enough in simulation, but it proves little on real
processes.

    [smoke."registers/sim"]
    7 = {verdict = "invalid", since = "2026-11-25", passes = 0}

Several drills can share one file. To update it, a drill locks the directory, rereads the file and
replaces it atomically, so no entry is lost and readers never see a partial file.
"""

from __future__ import annotations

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
"""A seed is removed from the file after this many consecutive passes."""

_HEADER = f"""\
# Seeds that had an unexpected result. splitbrain drill runs them first.
# An entry is removed after {PASSES_TO_FORGET} consecutive passes. You can also remove it by hand.
"""


class FailingSeed(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """An entry of the seeds file.

    Attributes:
        verdict: the result of the seed's most recent failure.
        since: the date of its first failure.
        passes: the number of consecutive passes since its last failure.
        note: free text added by a user, which is preserved.
    """

    verdict: str = ""
    since: str = ""
    passes: int = 0
    note: str = ""


Entries = dict[str, dict[str, dict[int, FailingSeed]]]
"""Drill -> scenario -> seed -> entry."""


class SeedOutcome(msgspec.Struct, frozen=True, kw_only=True):
    """The result of running one seed.

    Attributes:
        verdict: the run's verdict. If the verdict was the expected one, this is the reason why the
            run did not pass, such as ``missed`` for an acceptance limit.
        passed: whether the run met all expectations.
        day: today's date.
    """

    scenario: str
    seed: int
    verdict: str
    passed: bool
    day: str = ""


def read_seeds(path: Path) -> Entries:
    """Read the entries of a seeds file. A missing file has no entries.

    Raises:
        MalformedFile: the file is malformed. The error includes the line number.
    """
    if not path.exists():
        return {}
    text = read_text(path)
    try:
        raw = parse_toml(text, path)
    except tomllib.TOMLDecodeError as error:
        match = re.search(r"at line (\d+)", str(error))
        line = int(match[1]) if match else None
        raise MalformedFile(path, line, f"invalid seeds file: {error}") from error
    lines = line_index(text)

    def entry_error(*at: str) -> MalformedFile:
        words = (
            'expected a [drill."scenario"] table with entries such as 7 = { verdict = '
            '"invalid" }'
        )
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
    """One drill's view of a seeds file."""

    def __init__(self, path: Path, drill: str) -> None:
        self.path = path
        self._drill = drill

    def failed_seeds(self) -> Mapping[str, tuple[int, ...]]:
        """Return the seeds that failed before, by scenario.

        Raises:
            MalformedFile: the file is malformed.
        """
        scenarios = read_seeds(self.path).get(self._drill, {})
        return {scenario: tuple(sorted(seeds)) for scenario, seeds in scenarios.items()}

    def record(self, outcome: SeedOutcome) -> None:
        """Record a failure, count a pass, or remove a seed that has passed often enough.

        Raises:
            MalformedFile: the file has become malformed since the drill started.
            HostError: the file cannot be written.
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
    import tomlkit

    tables: dict[str, dict[str, dict[str, object]]] = {}
    for drill, scenarios in sorted(entries.items()):
        for scenario, seeds in sorted(scenarios.items()):
            for seed, entry in sorted(seeds.items()):
                fields = msgspec.structs.asdict(entry)
                if not entry.note:
                    del fields["note"]
                row = tomlkit.inline_table()
                row.update(fields)
                tables.setdefault(drill, {}).setdefault(scenario, {})[str(seed)] = row
    return f"{_HEADER}\n{tomlkit.dumps(tables)}"
