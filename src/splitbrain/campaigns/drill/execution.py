"""Runs a drill from its command-line options, and produces its record, archive and exit code.

plan, notes = prepare(request, catalogs)             # validates the input; starts nothing
result = perform(plan, request, catalogs, reporter)  # runs, writes outputs, archives, prunes
"""

from __future__ import annotations

import contextlib
import os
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
from splitbrain.campaigns.drill.parallel import ParallelRuns
from splitbrain.campaigns.drill.plan import DrillPlan, make_plan
from splitbrain.campaigns.drill.runner import DrillSettings, Effects, RunReport, run_drill
from splitbrain.campaigns.drill.seeds import SeedFile
from splitbrain.campaigns.drill.verdicts import exit_code, run_status
from splitbrain.contracts.spec import TestSpec
from splitbrain.env.signals import Signals
from splitbrain.errors import HostError, RequestError, SplitbrainError
from splitbrain.masking import masked_command
from splitbrain.results.drill.outputs import write_outputs
from splitbrain.results.drill.record import DrillRecord
from splitbrain.results.prune import Pruned, Retention, prune
from splitbrain.results.runs import ci_job, fresh_directory
from splitbrain.runner.checking.evaluation import worst_exit
from splitbrain.runner.result import RunResult
from splitbrain.runner.run import run

STEP_SUMMARY = "GITHUB_STEP_SUMMARY"
"""The environment variable that holds the path of a GitHub Actions step summary."""


class Request(msgspec.Struct, frozen=True, kw_only=True):
    """The options of ``splitbrain drill``.

    Attributes:
        file: a path, or the name of a bundled drill.
        shard: the number of this shard, starting at 1, and the total number of shards.
        deadline_s: the time limit for the whole drill in seconds, or None for no limit.
        seeds: the file of failing seeds. The default is ``seeds.toml`` next to the drill file, or
            in the working directory for a bundled drill.
        keep: the retention policy for older runs, or None to keep them all.
        missing_fails: reject the drill if a system is not installed, instead of skipping its
            scenarios.
        jobs: the number of simulated runs to execute in parallel.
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
        """The command line that reruns the drill."""
        words = ["splitbrain", "drill", str(self.file)]
        if self.shard[1] > 1:
            words += ["--shard", f"{self.shard[0]}/{self.shard[1]}"]
        if not self.unknown_fails:
            words += ["--unknown", "warn"]
        if self.missing_fails:
            words += ["--missing", "fail"]
        return masked_command(words)


class Reporter(Protocol):
    """Displays the progress of a drill."""

    def report(self, report: RunReport) -> None:
        """Called after each run."""

    def complain(self, text: str) -> None:
        """Print a one-line error, such as a file that could not be written."""

    def progress(self) -> Callable[[Any], None] | None:
        """Return the progress callback for the next run, or None."""


class DrillResult(msgspec.Struct, frozen=True, kw_only=True):
    """The result of a drill.

    Attributes:
        archived: the number of files in the archive, or None if no archive was written.
    """

    record: DrillRecord
    exit_code: int
    seconds: float = 0.0
    archived: int | None = None
    pruned: Pruned | None = None


def prepare(request: Request, catalogs: Catalogs) -> tuple[DrillPlan, tuple[str, ...]]:
    """Plan the drill, and return the plan with any warnings.

    Raises:
        RequestError: the drill file, the seeds file or an option is invalid.
        Unsupported: this machine cannot run a scenario.
    """
    path = find_file(request.file)
    if request.archive is not None:
        check_archive(request.archive)
    if not request.seed_file.parent.is_dir():
        raise RequestError(
            f"--seeds {request.seed_file}: the directory that should contain this file does "
            "not exist"
        )
    drill = read_drill(path, catalogs, missing_fails=request.missing_fails)
    failed_seeds = SeedFile(request.seed_file, drill.name).failed_seeds()
    names = {scenario.name for scenario in drill.scenarios}
    notes = tuple(
        f"{request.seed_file}: ignoring the seeds of scenario {name!r}, which does not exist "
        f"in drill {drill.name}"
        for name in failed_seeds
        if name not in names
    )
    return make_plan(drill, shard=request.shard, failed_seeds=failed_seeds), notes


def perform(
    plan: DrillPlan, request: Request, catalogs: Catalogs, reporter: Reporter
) -> DrillResult:
    """Execute a plan. A signal stops the current run and skips the remaining ones.

    Raises:
        HostError: the drill's directory could not be created, so nothing was started.
    """
    began_s = time.monotonic()
    summary = os.environ.get(STEP_SUMMARY)
    campaign = Campaign(catalogs, reporter, jobs=request.jobs)
    with campaign.signals.campaign():
        setting = DrillSettings(
            directory=new_directory(request.store / "drills" / plan.drill.name, "a drill"),
            command=request.command,
            unknown_fails=request.unknown_fails,
            deadline_s=request.deadline_s,
            ci=ci_job(os.environ),
        )
        record = campaign.run(
            plan,
            setting,
            outputs=partial(write_outputs, summary=Path(summary) if summary else None),
            seeds=SeedFile(request.seed_file, plan.drill.name),
        )
        archived = _archive(plan, request, record, campaign.report_error)
    pruned = None
    if request.keep is not None:
        pruned = prune(request.store, request.keep, now_s=datetime.now(UTC).timestamp())
    return DrillResult(
        record=record,
        seconds=time.monotonic() - began_s,
        exit_code=campaign.exit_code(exit_code(record)),
        archived=archived,
        pruned=pruned,
    )


def new_directory(parent: Path, owner: str) -> Path:
    """Create the directory of a drill or experiment; ``owner`` is its name in errors."""
    with fresh_directory(parent, parent, f"{owner} directory") as directory:
        (directory / "runs").mkdir()
    return directory


class Campaign:
    """Executes the plan of a drill or experiment. Call ``run`` within ``signals.campaign()``."""

    def __init__(self, catalogs: Catalogs, reporter: Reporter, *, jobs: int) -> None:
        self._catalogs, self._reporter, self._jobs = catalogs, reporter, jobs
        self.signals = Signals(own_process=True)
        self._has_write_error = False

    def run(self, plan: DrillPlan, setting: DrillSettings, **outputs: Any) -> DrillRecord:
        """Run a plan; ``outputs`` are the fields of ``Effects`` that write files."""
        reporter, signals = self._reporter, self.signals
        parallel_runs = partial(
            ParallelRuns, jobs=self._jobs, signals=signals, progress=reporter.progress
        )
        effects = Effects(
            run=self._run_test,
            rerun_command=self._catalogs.rerun_command,
            clock=time.monotonic,
            is_stopped=lambda: signals.count > 0,
            report=reporter.report,
            on_error=self.report_error,
            warn=reporter.complain,
            early_runs=parallel_runs if self._jobs > 1 else None,
            **outputs,
        )
        return run_drill(plan, setting, effects)

    def _run_test(self, spec: TestSpec, store: Path) -> RunResult:
        catalog, progress = self._catalogs.of(spec.load), self._reporter.progress()
        return run(spec, catalog, store=store, progress=progress, signals=self.signals)

    def report_error(self, text: str) -> None:
        """Report an output that could not be written."""
        self._has_write_error = True
        self._reporter.complain(text)

    def exit_code(self, code_of_runs: int) -> int:
        return worst_exit([code_of_runs, 4 if self._has_write_error else 0])


# --- the archive --------------------------------------------------------------------------------

_TAR, _ZIP = (".tar.gz", ".tgz"), (".zip",)


def _archive(
    plan: DrillPlan, request: Request, record: DrillRecord, on_error: Callable[[str], None]
) -> int | None:
    """Archive the runs that had an unexpected result, and return the number of files."""
    if request.archive is None:
        return None
    pairs = zip(plan.drill.scenarios, record.scenarios, strict=True)
    runs = [
        Path(row.directory)
        for planned, scenario in pairs
        for row in scenario.runs
        if row.directory and "passed" not in (scenario.status, run_status(row, planned))
    ]
    try:
        return write_archive(request.archive, Path(record.directory), runs)
    except SplitbrainError as error:
        on_error(str(error))
        return None


def check_archive(path: Path) -> None:
    """Validate the archive's path up front, so that the drill does not fail at its very end.

    Raises:
        RequestError: the suffix is unknown, or the directory does not exist.
    """
    if not path.name.endswith(_TAR + _ZIP):
        raise RequestError(
            f"--archive {path}: unknown archive format; the file name must end in .tar.gz, "
            ".tgz or .zip"
        )
    if not path.parent.is_dir():
        raise RequestError(
            f"--archive {path}: the directory {path.parent} does not exist; create it first"
        )


def write_archive(path: Path, directory: Path, runs: Iterable[Path]) -> int:
    """Write an archive of a drill and the given runs, and return the number of files in it.

    The archive contains the drill's pages and all files of these runs. It keeps the layout of the
    results directory, so the links on the index page still work.

    Raises:
        HostError: the archive could not be written. An existing archive is left unchanged.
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
    """Create an archive, and yield a function ``add(file, name)``."""
    if tar:
        with tarfile.open(path, "w:gz") as archive:
            yield partial(archive.add, recursive=False)
    else:
        with zipfile.ZipFile(path, "w", zipfile.ZIP_DEFLATED, strict_timestamps=False) as file:
            yield file.write
