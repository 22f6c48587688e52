"""Removes old results by count, age or size, but keeps recent failures.

    retention = Retention(runs=20, days=14, size_bytes=2 << 30)
    pruned = prune(Path("store"), retention, now_s=..., dry_run=True)
    for entry in pruned.removed: ...

A run (``store/<workload>/<time>``) is removed as a whole. So is a drill
(``store/drills/<name>/<time>``), an experiment or a sweep, with all of its runs. ``runs`` limits
the number kept for each name, and ``size_bytes`` limits the size of the results directory.

The following are never removed:

- The newest run of each name, and the target of a ``latest`` link.
- The latest failures of each name: the newest run that was not valid, and the newest that was
  invalid (for drills: not passed, and failed). Runs with seeded bugs form separate groups, so that
  an expected failure does not displace a real one.
- Directories that are unfinished, malformed, not named by splitbrain, or written by a newer
  version. These are reported.
- Anything behind a link or a mount point.

A directory is renamed before it is deleted, so that readers never find a half-deleted run. If
pruning is killed, the next pruning removes the leftovers.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import TypeVar

import msgspec

from splitbrain.checkers.verdict import Verdict
from splitbrain.env.nesting import decode_record
from splitbrain.env.removal import OutsideError, remove_directory, require_inside
from splitbrain.errors import MalformedFile, NewerStore
from splitbrain.results.drill.record import DrillRecord
from splitbrain.results.experiment.record import EXPERIMENTS, ExperimentRecord
from splitbrain.results.runs import began_s, is_at_work, is_run, read_spec
from splitbrain.results.stored_sweeps import is_sweep, read_sweep

_T = TypeVar("_T")
DRILLS = "drills"
_Inspect = Callable[[Path], tuple[str, bool, bool]]
_REMOVAL_PREFIX = ".pruned-"
"""The prefix of directories that are being removed."""


class Retention(msgspec.Struct, frozen=True, kw_only=True):
    """A retention policy. None means no limit.

    Attributes:
        runs: how many of the newest runs or drills to keep for each name.
        days: the maximum age in days.
        size_bytes: the maximum size of the results directory.
    """

    runs: int | None = None
    days: float | None = None
    size_bytes: int | None = None


class Entry(msgspec.Struct, frozen=True, kw_only=True):
    """A run, drill, experiment or sweep that is a candidate for removal.

    Attributes:
        group: entries in the same group share one ``runs`` limit.
        time_s: the start time, as a Unix timestamp.
        failed: whether the result was not valid (for a drill, not passed).
        invalid: whether the result was invalid (for a drill, failed).
        is_latest: whether a ``latest`` link points to it.
    """

    path: Path
    group: str
    time_s: float
    size_bytes: int
    failed: bool
    invalid: bool
    is_latest: bool = False


class Pruned(msgspec.Struct, frozen=True, kw_only=True):
    """The entries that were removed (or would be), and a message for each one that was skipped."""

    removed: tuple[Entry, ...] = ()
    left: tuple[str, ...] = ()

    @property
    def size_bytes(self) -> int:
        """How many bytes were freed."""
        return sum(entry.size_bytes for entry in self.removed)


def prune(store: Path, keep: Retention, *, now_s: float, dry_run: bool = False) -> Pruned:
    """Apply a retention policy. Directories that cannot be removed are reported in ``left``."""
    entries, other_bytes, problems = survey(store)
    chosen = choose(entries, keep, now_s=now_s, other_bytes=other_bytes)
    removed = []
    if not dry_run:
        for path in _leftovers(store):
            if problem := _remove(path, store):
                problems.append(f"cannot remove {path}: {problem}")
    for entry in chosen:
        problem = None if dry_run else _remove(entry.path, store)
        if problem:
            problems.append(f"cannot remove {entry.path}: {problem}")
        else:
            removed.append(entry)
    return Pruned(removed=tuple(removed), left=tuple(problems))


def _leftovers(store: Path) -> list[Path]:
    """Return the directories that an earlier pruning renamed, but did not remove."""
    parents = _directories(store)
    for collection in [parent for parent in parents if parent.name in _COLLECTIONS]:
        parents += _directories(collection)
    return [
        path
        for parent in parents
        for path in parent.glob(f"{_REMOVAL_PREFIX}*")
        if began_s(path.name.removeprefix(_REMOVAL_PREFIX)) is not None
    ]


def choose(
    entries: Sequence[Entry], keep: Retention, *, now_s: float, other_bytes: int = 0
) -> tuple[Entry, ...]:
    """Select the entries to remove, oldest first, without touching the disk.

    ``other_bytes`` is the size of everything else in the results directory.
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
    """Return each group's newest, newest failed and newest invalid entry, and ``latest`` targets."""
    newest: dict[tuple[str, str], Path] = {}
    for entry in sorted(entries, key=_age_order):
        newest[entry.group, "any"] = entry.path
        if entry.failed:
            newest[entry.group, "failed"] = entry.path
        if entry.invalid:
            newest[entry.group, "invalid"] = entry.path
    return {*newest.values(), *(entry.path for entry in entries if entry.is_latest)}


def survey(store: Path) -> tuple[tuple[Entry, ...], int, list[str]]:
    """Return the entries, the size of all other directories, and why those are skipped."""
    entries: list[Entry] = []
    problems: list[str] = []
    other_bytes = 0
    for directory, latest, inspect in _candidates(store):
        try:
            require_inside(directory, store)
        except OutsideError as error:
            problems.append(f"skipped {directory}: {error}")
            continue
        except OSError:
            continue  # another process has removed it
        size = _size(directory)
        try:
            entry = _read_entry(directory, latest, inspect, size)
        except _NotPrunable as why:
            problems.append(f"skipped {directory}: {why}")
            other_bytes += size
        else:
            entries.append(entry)
    return tuple(entries), other_bytes, problems


class _NotPrunable(Exception):
    """The directory must not be removed."""


def _candidates(store: Path) -> Iterator[tuple[Path, Path, _Inspect]]:
    for name in _directories(store):
        for directory in _directories(name):
            if name.name in _COLLECTIONS and not is_run(directory):
                for collected in _directories(directory):
                    yield collected, directory / "latest", _COLLECTIONS[name.name]
            else:
                yield (
                    directory,
                    store / "latest",
                    _inspect_sweep if is_sweep(directory) else _inspect_run,
                )


def _directories(parent: Path) -> list[Path]:
    """Return the subdirectories of ``parent``, except symlinks and hidden directories."""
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
        raise _NotPrunable(
            "the directory name is not a timestamp, so splitbrain did not create the directory"
        )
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
    """Return ``(group, failed, invalid)`` for a finished run."""
    try:
        spec = read_spec(directory / "spec.json")
    except NewerStore as error:
        raise _NotPrunable("the run was written by a newer version of splitbrain") from error
    except MalformedFile as error:
        raise _NotPrunable("the run is incomplete (its spec.json cannot be read)") from error
    if not (directory / "result.json").is_file() or not (directory / "report.html").is_file():
        raise _NotPrunable("the run has not finished or has not been checked")
    verdict = _decode(directory / "result.json", _Verdict).verdict
    group = "/".join([directory.parent.name, spec.system, *sorted(spec.bugs)])
    return group, verdict != "valid", verdict == "invalid"


def _inspect_sweep(directory: Path) -> tuple[str, bool, bool]:
    """Return ``(group, failed, invalid)`` for a finished sweep."""
    try:
        record = read_sweep(directory)
    except NewerStore as error:
        raise _NotPrunable("the sweep was written by a newer version of splitbrain") from error
    except MalformedFile as error:
        raise _NotPrunable("the file sweep.json cannot be read") from error
    if record.verdict is None or is_at_work(directory):
        raise _NotPrunable("the sweep has not finished")
    return f"sweep/{record.name}", record.verdict != "valid", record.verdict == "invalid"


def _inspect_drill(directory: Path) -> tuple[str, bool, bool]:
    """Return ``(group, failed, invalid)`` for a finished drill."""
    if not (directory / "drill.json").is_file():
        raise _NotPrunable("the drill is incomplete (it has no drill.json)")
    record = _decode(directory / "drill.json", DrillRecord)
    if not record.finished:
        raise _NotPrunable("the drill has not finished")
    counts = record.counts()
    failed = any(counts[status] for status in ("failed", "error", "unknown"))
    return f"{DRILLS}/{directory.parent.name}", failed, counts["failed"] > 0


def _inspect_experiment(directory: Path) -> tuple[str, bool, bool]:
    """Return ``(group, failed, invalid)`` for a finished experiment."""
    if not (directory / "experiment.json").is_file():
        raise _NotPrunable("the experiment is incomplete (it has no experiment.json)")
    record = _decode(directory / "experiment.json", ExperimentRecord)
    if not record.finished:
        raise _NotPrunable("the experiment has not finished")
    return f"{EXPERIMENTS}/{directory.parent.name}", record.exit != 0, record.exit == 1


_COLLECTIONS: Mapping[str, _Inspect] = {
    DRILLS: _inspect_drill,
    EXPERIMENTS: _inspect_experiment,
}
"""The subdirectories of a results directory whose entries contain several runs each."""


def _decode(path: Path, kind: type[_T]) -> _T:
    try:
        return decode_record(path.read_bytes(), kind)
    except (OSError, msgspec.MsgspecError) as error:
        raise _NotPrunable(f"the file {path.name} cannot be read") from error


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


def _remove(path: Path, store: Path) -> str | None:
    """Remove a directory, and return an error message, or None on success."""
    renamed = path.with_name(_REMOVAL_PREFIX + path.name.removeprefix(_REMOVAL_PREFIX))
    try:
        require_inside(path, store)
        path.rename(renamed)
        remove_directory(renamed, inside=store)
    except FileNotFoundError:
        return None  # another process has removed it
    except OSError as error:
        if renamed.exists():
            return f"{error.strerror}. The rest was removed, and what remains is in {renamed}"
        return str(error.strerror)
    return None
