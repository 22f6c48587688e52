"""A whole drill: from the options of the command line to its record, archive and exit code.

plan, notes = prepare(request, catalogs)             # refuses mistakes; nothing is started
ended = perform(plan, request, catalogs, reporter)   # the runs; outputs, seeds, archive, pruning
"""

from __future__ import annotations

import contextlib
import os
import shlex
import tarfile
import time
import zipfile
from collections.abc import Callable, Iterable, Iterator
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Any, Protocol

import msgspec

from splitbrain.campaigns.drill.matrix import Catalogs, find_file, read_drill
from splitbrain.campaigns.drill.parallel import WorkerPool
from splitbrain.campaigns.drill.plan import Plan, make_plan
from splitbrain.campaigns.drill.runner import (
    DrillSettings,
    Effects,
    RunReport,
    Stop,
    rerun_command_here,
    run_drill,
    run_here,
)
from splitbrain.campaigns.drill.seeds import SeedFile
from splitbrain.campaigns.drill.verdicts import exit_code, run_status
from splitbrain.contracts.spec import TestSpec
from splitbrain.errors import HostError, RequestError, SplitbrainError
from splitbrain.results.drill.outputs import write_outputs
from splitbrain.results.drill.record import DrillRecord
from splitbrain.results.prune import Pruned, Retention, prune
from splitbrain.results.runs import ci_job, fresh_directory
from splitbrain.runner.judge import worst_exit
from splitbrain.runner.run import Finished

_TAR, _ZIP = (".tar.gz", ".tgz"), (".zip",)


def check_archive(path: Path) -> None:
    """Refuse, before anything starts, a file that could not be written at the end.

    Raises:
        RequestError: the suffix is unknown, or the directory does not exist.
    """
    if not path.name.endswith(_TAR + _ZIP):
        raise RequestError(f"--archive {path}: the name must end in .tar.gz, .tgz or .zip")
    if not path.parent.is_dir():
        raise RequestError(f"--archive {path}: {path.parent} is no directory; make it first")


def write_archive(path: Path, directory: Path, runs: Iterable[Path]) -> int:
    """Write the archive of a drill and some of its runs; returns the number of files in it.

    Raises:
        HostError: it cannot be written; an older archive is left as it was.
    """
    temporary_path = path.with_name(f".{path.name}.{os.getpid()}")
    root = Path(f"{directory.parent.name}-{directory.name}")
    try:
        files = [
            file
            for folder in (directory, *runs)
            for parent in (folder, folder / "logs")
            if parent.is_dir()
            for file in sorted(parent.iterdir())
            # Links and files that are still being written are skipped.
            if file.is_file() and not file.is_symlink() and not file.name.startswith(".")
        ]
        with _open_archive(temporary_path, tar=path.name.endswith(_TAR)) as add:
            for file in files:
                # Pruning by another drill may just have removed it.
                with contextlib.suppress(FileNotFoundError):
                    add(file, str(root / file.relative_to(directory)))
        temporary_path.replace(path)
    except OSError as error:
        with contextlib.suppress(OSError):
            temporary_path.unlink()
        raise HostError(f"cannot write the archive {path}: {error.strerror}") from error
    return len(files)


@contextlib.contextmanager
def _open_archive(path: Path, *, tar: bool) -> Iterator[Callable[[Path, str], None]]:
    """A new archive; yields a function that adds a file to it under a name."""
    if tar:
        with tarfile.open(path, "w:gz") as archive:
            yield partial(archive.add, recursive=False)
    else:
        with zipfile.ZipFile(path, "w", zipfile.ZIP_DEFLATED, strict_timestamps=False) as file:
            yield file.write


STEP_SUMMARY = "GITHUB_STEP_SUMMARY"
"""Names the file from which GitHub Actions shows a step's summary."""


class Request(msgspec.Struct, frozen=True, kw_only=True):
    """What the user requests.

    Attributes:
        file: as the user names it: a path, or the name of a drill that comes with splitbrain.
        shard: which shard, from 1, and how many there are.
        deadline_s: seconds for the whole drill; None: no limit.
        seeds: the file of failing seeds; None: ``seeds.toml`` beside the drill's file,
            for a shipped one in the working directory.
        keep: what to keep of older runs; None: all.
        missing_fails: refuse the drill if a system is not installed, instead of skipping its scenarios.
        jobs: how many simulated runs are made in parallel.
    """

    file: Path
    store: Path
    shard: tuple[int, int] = (1, 1)
    deadline_s: float | None = None
    unknown_fails: bool = True
    archive: Path | None = None
    seeds: Path | None = None
    keep: Retention | None = None
    missing_fails: bool = False
    jobs: int = 1

    @property
    def seed_file(self) -> Path:
        """The file of failing seeds."""
        return self.seeds if self.seeds is not None else self.file.parent / "seeds.toml"

    @property
    def command(self) -> str:
        """The command line that runs the drill again."""
        words = ["splitbrain", "drill", str(self.file)]
        if self.shard[1] > 1:
            words += ["--shard", f"{self.shard[0]}/{self.shard[1]}"]
        if not self.unknown_fails:
            words += ["--unknown", "warn"]
        if self.missing_fails:
            words += ["--missing", "fail"]
        return shlex.join(words)


class Reporter(Protocol):
    """Shows the user the progress of a drill."""

    def report(self, report: RunReport) -> None:
        """Called after each run."""

    def complain(self, text: str) -> None:
        """Called with one line for each file that could not be written."""

    def progress(self) -> Callable[[Any], None] | None:
        """What is called with the progress of the next run, if anything."""


class DrillResult(msgspec.Struct, frozen=True, kw_only=True):
    """The result of a drill.

    Attributes:
        seconds: how long it took.
        archived: how many files are in the archive, None without one.
    """

    record: DrillRecord
    exit_code: int
    seconds: float = 0.0
    archived: int | None = None
    pruned: Pruned | None = None


def prepare(request: Request, catalogs: Catalogs) -> tuple[Plan, tuple[str, ...]]:
    """Plan the drill; also returns notes about oddities that are not mistakes.

    Raises:
        RequestError: a mistake in the drill's file, in the file of seeds, or in the request.
        Unsupported: this machine cannot run a scenario.
    """
    path = find_file(request.file)
    if request.archive is not None:
        check_archive(request.archive)
    if not request.seed_file.parent.is_dir():
        raise RequestError(f"--seeds {request.seed_file}: its directory is not there")
    drill = read_drill(path, catalogs, missing_fails=request.missing_fails)
    failed_seeds = SeedFile(request.seed_file, drill.name).failed_seeds()
    names = {scenario.name for scenario in drill.scenarios}
    notes = tuple(
        f"{request.seed_file}: {drill.name} has no scenario {name!r}; its seeds are passed over"
        for name in failed_seeds
        if name not in names
    )
    return make_plan(drill, shard=request.shard, failed_seeds=failed_seeds), notes


def perform(
    plan: Plan, request: Request, catalogs: Catalogs, reporter: Reporter
) -> DrillResult:
    """Run a plan; a signal ends the current run, and the remaining ones are skipped.

    Raises:
        HostError: no directory can be made for it; nothing was started.
    """
    drills = request.store / "drills" / plan.drill.name
    with fresh_directory(drills, drills, "a drill's directory") as directory:
        (directory / "runs").mkdir()
    setting = DrillSettings(
        directory=directory,
        command=request.command,
        unknown_fails=request.unknown_fails,
        deadline_s=request.deadline_s,
        ci=ci_job(os.environ),
    )
    complaints: list[str] = []
    began_s = time.monotonic()

    def complain(text: str) -> None:
        complaints.append(text)
        reporter.complain(text)

    summary = os.environ.get(STEP_SUMMARY)
    with Stop() as stop:
        effects = effects_of(
            catalogs,
            reporter,
            stop,
            jobs=request.jobs,
            outputs=partial(write_outputs, summary=Path(summary) if summary else None),
            complain=complain,
            seeds=SeedFile(request.seed_file, plan.drill.name),
        )
        record = run_drill(plan, setting, effects)
        archived = _archive(plan, request, record, complain)
    pruned = None
    if request.keep is not None:
        pruned = prune(request.store, request.keep, now_s=datetime.now(UTC).timestamp())
    result_code = exit_code(record)
    return DrillResult(
        record=record,
        seconds=time.monotonic() - began_s,
        exit_code=worst_exit([result_code, 4]) if complaints else result_code,
        archived=archived,
        pruned=pruned,
    )


def effects_of(
    catalogs: Catalogs, reporter: Reporter, stop: Stop, *, jobs: int = 1, **further_fields: Any
) -> Effects:
    """The effects of a real drill in this process; ``further_fields`` are passed to ``Effects``."""
    rerun_command = partial(rerun_command_here, catalogs)

    def run(spec: TestSpec, store: Path) -> Finished:
        return run_here(catalogs, stop, spec, store, show=reporter.progress())

    if jobs > 1:
        further_fields["early_runs"] = partial(
            WorkerPool,
            jobs=jobs,
            stop=stop,
            rerun_command=rerun_command,
            progress=reporter.progress,
        )
    return Effects(
        run=run,
        rerun_command=rerun_command,
        clock=time.monotonic,
        is_stopped=lambda: stop.is_requested,
        report=reporter.report,
        warn=reporter.complain,
        **further_fields,
    )


def _archive(
    plan: Plan, request: Request, record: DrillRecord, complain: Callable[[str], None]
) -> int | None:
    """Put the unexpected runs into one file."""
    if request.archive is None:
        return None
    pairs = zip(plan.drill.scenarios, record.scenarios, strict=True)
    runs = [
        Path(run.directory)
        for planned, scenario in pairs
        for run in scenario.runs
        if run.directory
        and scenario.status != "passed"
        and run_status(run, planned) != "passed"
    ]
    try:
        return write_archive(request.archive, Path(record.directory), runs)
    except SplitbrainError as error:
        complain(str(error))
        return None
