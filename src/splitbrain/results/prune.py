"""Removes old runs, drills and experiments from a store, by number, age or size, but no evidence.

    retention = Retention(runs=20, days=14, size_bytes=2 << 30)
    pruned = prune(Path("store"), retention, now_s=..., dry_run=True)
    for line in pruned.lines(): ...

A run (``store/<workload>/<time>``) is removed as a whole, and so is a drill with all its runs
(``store/drills/<name>/<time>``), or an experiment.  ``runs`` limits how many are kept of each name,
``size_bytes`` the size of the whole store.  Never removed are

- the newest run of each name, and what a ``latest`` link points to;
- the latest failures of each name: the newest run that was not as expected, and the newest that was
  invalid (a run: not valid; a drill: not passed).  Runs with seeded bugs are a group of their own, so
  that a failure that was expected does not displace a real one;
- what is unfinished or foreign: directories with other names, half-written, malformed, or written by a
  newer version.  They are reported.

A directory is renamed before it is deleted, so that nobody finds half of it under its name.  What a
killed pruning has left is removed by the next one.
"""

from __future__ import annotations

import contextlib
import shutil
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import TypeVar

import msgspec

from splitbrain.checkers.verdict import Verdict
from splitbrain.env.nesting import decode_record
from splitbrain.errors import MalformedFile, NewerStore
from splitbrain.results.drill.record import DrillRecord
from splitbrain.results.experiment.record import EXPERIMENTS, ExperimentRecord
from splitbrain.results.runs import began_s, is_run, read_spec

_T = TypeVar("_T")
DRILLS = "drills"
_Inspect = Callable[[Path], tuple[str, bool, bool]]
_REMOVAL_PREFIX = ".pruned-"
"""The prefix of directories that are being removed."""


class Retention(msgspec.Struct, frozen=True, kw_only=True):
    """How much is kept; None: no limit of that kind.

    Attributes:
        runs: how many runs (drills) of each name, the newest ones.
        days: for how many days.
        size_bytes: size of the whole store.
    """

    runs: int | None = None
    days: float | None = None
    size_bytes: int | None = None


class Entry(msgspec.Struct, frozen=True, kw_only=True):
    """One run or one drill that may be removed.

    Attributes:
        group: entries of one group are counted together; see the module.
        time_s: when it began, in seconds since 1970.
        failed: its result was not as expected.
        invalid: it was invalid (a drill: failed) although that was not expected.
        is_latest: a ``latest`` link points to it.
    """

    path: Path
    group: str
    time_s: float
    size_bytes: int
    failed: bool
    invalid: bool
    is_latest: bool = False


class Pruned(msgspec.Struct, frozen=True, kw_only=True):
    """What was removed (or would be), and, with the reason, what was left."""

    removed: tuple[Entry, ...] = ()
    left: tuple[str, ...] = ()

    @property
    def size_bytes(self) -> int:
        """How many bytes were freed."""
        return sum(entry.size_bytes for entry in self.removed)


def prune(store: Path, keep: Retention, *, now_s: float, dry_run: bool = False) -> Pruned:
    """Remove what need not be kept; ``left`` reports what cannot be removed."""
    entries, other_bytes, problems = survey(store)
    chosen = choose(entries, keep, now_s=now_s, other_bytes=other_bytes)
    removed = []
    if not dry_run:
        # What a killed pruning has left.
        for pattern in ("*", *(f"{kind}/*" for kind in _COLLECTIONS)):
            for path in store.glob(f"{pattern}/{_REMOVAL_PREFIX}*"):
                shutil.rmtree(path, ignore_errors=True)
    for entry in chosen:
        problem = None if dry_run else _remove(entry.path)
        if problem:
            problems.append(f"{entry.path}: cannot be removed: {problem}")
        else:
            removed.append(entry)
    return Pruned(removed=tuple(removed), left=tuple(problems))


def choose(
    entries: Sequence[Entry], keep: Retention, *, now_s: float, other_bytes: int = 0
) -> tuple[Entry, ...]:
    """The entries to be removed, oldest first; a pure function.

    ``other_bytes``: size of what the store holds besides the entries.
    """
    protected = _protected(entries)
    newest_first = sorted(entries, key=_age_order, reverse=True)
    ranks: dict[str, int] = {}
    chosen_paths: set[Path] = set()
    for entry in newest_first:
        ranks[entry.group] = ranks.get(entry.group, 0) + 1
        too_many = keep.runs is not None and ranks[entry.group] > keep.runs
        too_old = keep.days is not None and now_s - entry.time_s > keep.days * 86400
        if (too_many or too_old) and entry.path not in protected:
            chosen_paths.add(entry.path)
    if keep.size_bytes is not None:
        kept_bytes = other_bytes + sum(
            entry.size_bytes for entry in entries if entry.path not in chosen_paths
        )
        for entry in reversed(newest_first):
            if kept_bytes <= keep.size_bytes:
                break
            if entry.path not in protected and entry.path not in chosen_paths:
                chosen_paths.add(entry.path)
                kept_bytes -= entry.size_bytes
    return tuple(entry for entry in reversed(newest_first) if entry.path in chosen_paths)


def _age_order(entry: Entry) -> tuple[float, str]:
    return entry.time_s, str(entry.path)


def _protected(entries: Sequence[Entry]) -> set[Path]:
    """The newest, the newest failed and the newest invalid entry of each group, and the latest ones."""
    newest: dict[tuple[str, str], Path] = {}
    for entry in sorted(entries, key=_age_order):
        newest[entry.group, "any"] = entry.path
        if entry.failed:
            newest[entry.group, "failed"] = entry.path
        if entry.invalid:
            newest[entry.group, "invalid"] = entry.path
    return {*newest.values(), *(entry.path for entry in entries if entry.is_latest)}


def survey(store: Path) -> tuple[tuple[Entry, ...], int, list[str]]:
    """What a store holds: entries, the size of everything else, and what is left alone and why."""
    entries: list[Entry] = []
    problems: list[str] = []
    other_bytes = 0
    for directory, latest, inspect in _candidates(store):
        size = _size(directory)
        try:
            entry = _read_entry(directory, latest, inspect, size)
        except _Untouchable as why:
            problems.append(f"{directory}: {why}; left alone")
            other_bytes += size
        else:
            entries.append(entry)
    return tuple(entries), other_bytes, problems


class _Untouchable(Exception):
    """This directory is not to be touched."""


def _candidates(store: Path) -> Iterator[tuple[Path, Path, _Inspect]]:
    for name in _directories(store):
        for directory in _directories(name):
            if name.name in _COLLECTIONS and not is_run(directory):
                for collected in _directories(directory):
                    yield collected, directory / "latest", _COLLECTIONS[name.name]
            else:
                yield directory, store / "latest", _inspect_run


def _directories(parent: Path) -> list[Path]:
    """Its subdirectories, without links and hidden ones."""
    try:
        paths = sorted(parent.iterdir())
    except OSError:
        return []
    return [
        path
        for path in paths
        if path.is_dir() and not path.is_symlink() and not path.name.startswith(".")
    ]


def _read_entry(directory: Path, latest: Path, inspect: _Inspect, size: int) -> Entry:
    time_s = began_s(directory.name)
    if time_s is None:
        raise _Untouchable("not a name that splitbrain gives")
    group, failed, invalid = inspect(directory)
    return Entry(
        path=directory,
        group=group,
        time_s=time_s,
        size_bytes=size,
        failed=failed,
        invalid=invalid,
        is_latest=_points_to(latest, directory),
    )


class _Verdict(msgspec.Struct):
    verdict: Verdict


def _inspect_run(directory: Path) -> tuple[str, bool, bool]:
    """Group, failed and invalid of a finished run."""
    try:
        spec = read_spec(directory / "spec.json")
    except NewerStore as error:
        raise _Untouchable("written by a newer splitbrain") from error
    except MalformedFile as error:
        raise _Untouchable("not a whole run (its spec.json cannot be read)") from error
    if not (directory / "result.json").is_file() or not (directory / "report.html").is_file():
        raise _Untouchable("not finished, or not judged")
    verdict = _decode(directory / "result.json", _Verdict).verdict
    group = "/".join([directory.parent.name, spec.system, *sorted(spec.bugs)])
    return group, verdict != "valid", verdict == "invalid"


def _inspect_drill(directory: Path) -> tuple[str, bool, bool]:
    """Group, failed and invalid of a finished drill."""
    if not (directory / "drill.json").is_file():
        raise _Untouchable("not a whole drill (it has no drill.json)")
    record = _decode(directory / "drill.json", DrillRecord)
    if not record.finished:
        raise _Untouchable("a drill that is not finished")
    counts = record.counts()
    failed = any(counts[status] for status in ("failed", "error", "unknown"))
    return f"{DRILLS}/{directory.parent.name}", failed, counts["failed"] > 0


def _inspect_experiment(directory: Path) -> tuple[str, bool, bool]:
    """Group, failed and invalid of a finished experiment."""
    if not (directory / "experiment.json").is_file():
        raise _Untouchable("not a whole experiment (it has no experiment.json)")
    record = _decode(directory / "experiment.json", ExperimentRecord)
    if not record.finished:
        raise _Untouchable("an experiment that is not finished")
    return f"{EXPERIMENTS}/{directory.parent.name}", record.exit != 0, record.exit == 1


_COLLECTIONS: Mapping[str, _Inspect] = {
    DRILLS: _inspect_drill,
    EXPERIMENTS: _inspect_experiment,
}
"""Directories of a store whose entries hold several runs each."""


def _decode(path: Path, kind: type[_T]) -> _T:
    try:
        return decode_record(path.read_bytes(), kind)
    except (OSError, msgspec.MsgspecError) as error:
        raise _Untouchable(f"its {path.name} cannot be read") from error


def _points_to(link: Path, directory: Path) -> bool:
    try:
        return link.is_symlink() and link.resolve() == directory.resolve()
    except OSError:
        return False


def _size(directory: Path) -> int:
    total = 0
    for path in directory.rglob("*"):
        with contextlib.suppress(OSError):
            total += path.lstat().st_size
    return total


def _remove(path: Path) -> str | None:
    """Remove a directory; returns the error, or None."""
    doomed = path.with_name(f"{_REMOVAL_PREFIX}{path.name}")
    try:
        path.rename(doomed)
        shutil.rmtree(doomed)
    except FileNotFoundError:
        return None  # another process has removed it
    except OSError as error:
        return str(error.strerror)
    return None
