"""Writes and reads run directories. A test writes its history there while it runs.

store/<workload>/<time>/
    spec.json        the TestSpec, which reproduces a simulated run, and the version of splitbrain
    history.jsonl    every operation, in order
    faults.jsonl     the faults that were injected, as a schedule
    events.jsonl     events reported by the nodes
    ci.json          the CI job and the tested commit (only in CI)
    journal.jsonl    changes to the machine, and how to undo them (real substrates)
    logs/            one log per node, and when its lines arrived (real substrates)
    merged.log       all logs and faults in order of time (runs that are not valid)
    postmortem/      the nodes' configuration and data, and the plugins (runs that are not valid)
    result.json      the verdict, which can be recomputed from the files above
    report.html      the report, which can also be regenerated
store/latest -> the newest run
"""

from __future__ import annotations

import contextlib
import errno
import os
import re
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import msgspec

from splitbrain.checkers.verdict import Result, Verdict
from splitbrain.contracts.postmortem import plugin_copies
from splitbrain.contracts.spec import FORMAT, SIMULATOR_VERSION, ScheduledFault, TestSpec
from splitbrain.env.nesting import NestedTooDeeply, decode_record, reject_deep_nesting
from splitbrain.env.platforms import WINDOWS, current_platform
from splitbrain.errors import HostError, MalformedFile, NewerStore
from splitbrain.history.excerpt import operation_count
from splitbrain.history.history import History
from splitbrain.history.jsonl import JsonlWriter, read_history
from splitbrain.history.op import Op, masked_op
from splitbrain.masking import add_public_names, mask
from splitbrain.results.json_encoding import encode_json
from splitbrain.results.legacy import read_result
from splitbrain.results.legacy.specs import CURRENT_NAMES, simulator_of, upgrade_spec
from splitbrain.results.provenance import Build, current_build
from splitbrain.results.stored_result import StoredResult, with_fields
from splitbrain.results.upgrades import server_of
from splitbrain.results.verdict_text import verdict_text

_TEXT_SUFFIXES = (".html", ".md", ".txt", ".log")
_TAIL_LINES = 40
_TAIL_BYTES = 64 * 1024
_STAMP = re.compile(r"(\d{8}T\d{6}\.\d{3})(-\d+)?")
_LOCK_TRIES, _LOCK_WAIT_S = 500, 0.02
"""Locks are held for milliseconds, so after ten seconds the holder is assumed to be stuck."""

CI_FILE = "ci.json"
SUMMARY_FILE = "summary.md"
"""Only a run that was unpacked from an archive has this file."""
_COMMIT = re.compile(r"[0-9a-fA-F]{7,64}")
_URL = re.compile(r"https?://[!-~]+")
_CI_TEXT_MAX = 1000


class CiJob(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The CI job that ran a test. The values are untrusted, so pages must escape them.

    Attributes:
        commit: the ID of the tested commit, in hexadecimal.
        branch: the branch or tag.
        url: the URL of the job's page.
    """

    commit: str = ""
    branch: str = ""
    url: str = ""


def ci_job(environment: Mapping[str, str]) -> CiJob | None:
    """Read the job from GitHub Actions or GitLab environment variables; None outside CI.

    A malformed commit ID or URL is ignored.

    >>> job = ci_job({"CI_COMMIT_SHA": "9be01d7c", "CI_COMMIT_REF_NAME": "main"})
    >>> job.commit, job.branch, job.url
    ('9be01d7c', 'main', '')
    >>> ci_job({"HOME": "/root"}) is None
    True
    """

    def text(*names: str) -> str:
        value = next(filter(None, map(environment.get, names)), "")
        # Environment variables may contain bytes that are not valid UTF-8.
        return value.encode(errors="replace").decode()[:_CI_TEXT_MAX]

    commit, url = text("GITHUB_SHA", "CI_COMMIT_SHA"), text("CI_JOB_URL")
    server, repository, run = map(
        text, ("GITHUB_SERVER_URL", "GITHUB_REPOSITORY", "GITHUB_RUN_ID")
    )
    if server and repository and run:
        url = f"{server}/{repository}/actions/runs/{run}"
    job = CiJob(
        commit=commit if _COMMIT.fullmatch(commit) else "",
        branch=text("GITHUB_REF_NAME", "CI_COMMIT_REF_NAME"),
        url=url if _URL.fullmatch(url) else "",
    )
    return job if job != CiJob() else None


class StoredRun(msgspec.Struct, frozen=True, kw_only=True):
    """A run that has been read from disk.

    Attributes:
        notes: messages about data that was skipped while reading.
        log_tails: the last lines of each node's log, by node.
        result: the verdict, if one was written.
        ci: the CI job that ran the test.
        recorded_by: the version of splitbrain that ran the test, if it was stored.
        has_older_simulator: whether it is a simulation whose seed may now produce another history.
    """

    path: Path
    spec: TestSpec
    history: History
    faults: tuple[ScheduledFault, ...] = ()
    events: tuple[Mapping[str, Any], ...] = ()
    log_tails: Mapping[str, Sequence[str]] = {}
    result: StoredResult | None = None
    notes: tuple[str, ...] = ()
    ci: CiJob | None = None
    recorded_by: Build | None = None
    has_older_simulator: bool = False

    @property
    def server(self) -> str:
        """The name and version of the tested servers; empty if the run did not record them."""
        return server_of(self.events, self.faults)

    @property
    def operations(self) -> int:
        """How many client operations were invoked."""
        return operation_count(self.history)

    @property
    def seconds(self) -> float:
        """The time of the last event, on the substrate's clock."""
        return self.history[-1].time_ns / 1e9 if len(self.history) else 0.0


# --- writing --------------------------------------------------------------------------------------


class RunRecorder:
    """Writes a running test into its directory (``contracts.test.Recorder``)."""

    def __init__(self, directory: Path) -> None:
        self._history = JsonlWriter(directory / "history.jsonl")
        self._faults = JsonlWriter(directory / "faults.jsonl")
        self._events = JsonlWriter(directory / "events.jsonl")

    def op(self, op: Op) -> None:
        """Append an event to the history. The driver flushes it within 10 ms."""
        self._history.write(masked_op(op))

    def fault(self, fault: ScheduledFault) -> None:
        parameters = mask(fault.parameters)
        self._faults.write(msgspec.structs.replace(fault, parameters=parameters))

    def event(self, event: Mapping[str, Any]) -> None:
        """Append an event that a node reported."""
        self._events.write(mask(event))

    def flush(self) -> None:
        """Flush all buffers to the operating system."""
        self._history.flush()
        self._faults.flush()
        self._events.flush()

    def close(self) -> None:
        """Flush and close all files, even if one of them fails."""
        with contextlib.ExitStack() as stack:
            for writer in (self._events, self._faults, self._history):
                stack.callback(writer.close)


def create_run(store: Path, spec: TestSpec, *, ci: CiJob | None = None) -> Path:
    """Create a run directory with its spec.json, and point ``latest`` at it.

    Args:
        store: the results directory.
        spec: the test to be run.
        ci: the CI job that runs the test.

    Raises:
        HostError: permission is denied, the disk is full, or a file is in the way.
    """
    with fresh_directory(store / spec.workload, store, "a run directory") as directory:
        (directory / "logs").mkdir()
        if ci is not None:
            write_bytes(directory / CI_FILE, msgspec.json.encode(ci) + b"\n")
        write_spec(directory, spec)
    return directory


def write_spec(directory: Path, spec: TestSpec) -> None:
    """Write spec.json. It also has the version, because ``check`` may replace result.json later."""
    keep_names(spec)
    spec = msgspec.structs.replace(
        spec,
        options=mask(spec.options, restorable=True),
        file_options=mask(spec.file_options, restorable=True),
        schedule=mask(spec.schedule),
    )
    fields = msgspec.json.decode(msgspec.json.encode(spec), type=dict[str, msgspec.Raw])
    simulator = {"simulator": SIMULATOR_VERSION} if spec.is_simulated else {}
    content = msgspec.json.encode(
        {**fields, **simulator, CURRENT_NAMES: True, "recorded_by": current_build()}
    )
    write_bytes(directory / "spec.json", msgspec.json.format(content))


def keep_names(spec: TestSpec) -> None:
    """Exempt the names in a test from masking, even if a password is the same."""
    add_public_names(spec.system, spec.workload, spec.level, *spec.nodes, *spec.load)
    add_public_names(*spec.fault_names, *spec.sequences, *spec.bugs)


def keep_plugins(directory: Path, spec: TestSpec) -> None:
    """Copy the system file or the plugins of a run into its directory, as far as they exist."""
    for path, copy in plugin_copies(directory, spec.load).items():
        with suppress(OSError):
            copy.parent.mkdir(parents=True, exist_ok=True)
            copy.write_bytes(mask(Path(path).read_bytes()))


@contextlib.contextmanager
def fresh_directory(parent: Path, store: Path, what: str) -> Iterator[Path]:
    """Create a unique directory named after the current time. On exit, point ``latest`` at it.

    Args:
        parent: where to create the directory.
        store: the directory that contains the link, which is ``parent`` or one of its ancestors.
        what: a description of the directory, for error messages.

    Raises:
        HostError: permission is denied, the disk is full, or a file is in the way.
    """
    stamp = datetime.now(UTC).strftime("%Y%m%dT%H%M%S.%f")[:-3]
    try:
        parent.mkdir(parents=True, exist_ok=True)
        directory = _make_unique(parent, stamp)
        add_public_names(str(directory.absolute()), os.getcwd())
        yield directory
        point_latest(store, directory)
    except OSError as error:
        raise HostError(
            f"cannot create {what} in {store}: {error.strerror}. Choose another results "
            "directory with --results-dir DIR"
        ) from error


def began_s(name: str) -> float | None:
    """Parse the directory name of a run, drill or experiment into a Unix timestamp.

    Return None if splitbrain did not generate the name.

    >>> began_s("20261222T044440.123-2"), began_s("backup")
    (1797914680.123, None)
    """
    match = _STAMP.fullmatch(name)
    try:
        return datetime.fromisoformat(f"{match[1]}+00:00").timestamp() if match else None
    except ValueError:
        return None


def _make_unique(parent: Path, stamp: str) -> Path:
    for attempt in range(1000):
        directory = parent / (stamp if not attempt else f"{stamp}-{attempt}")
        try:
            directory.mkdir()
        except FileExistsError:
            continue
        return directory
    raise HostError(
        f"cannot create a unique directory in {parent}: 1000 runs started in the same "
        "millisecond"
    )


def point_latest(store: Path, directory: Path) -> None:
    """Replace the ``latest`` link atomically, so that concurrent runs cannot break it.

    Raises:
        FileExistsError: ``latest`` is a file or a directory, which may be the user's.
    """
    if (store / "latest").exists() and not (store / "latest").is_symlink():
        raise FileExistsError(errno.EEXIST, "it contains 'latest', which is not a link")
    new_link = store / f".latest-{os.getpid()}-{directory.name}"
    with contextlib.suppress(FileNotFoundError):
        new_link.unlink()
    new_link.symlink_to(directory.relative_to(store))
    new_link.replace(store / "latest")


def replacement_of(path: Path) -> Path:
    """Return the temporary file of ``write_bytes``."""
    return path.with_name(f".{path.name}.{os.getpid()}")


def write_bytes(path: Path, data: bytes) -> None:
    """Replace a file atomically, so that readers see either the old or the new content.

    Secrets are masked in pages and plain text. Formats that programs read have their own encoders,
    which mask only values.

    Raises:
        HostError: permission is denied, or the disk is full.
    """
    if path.suffix in _TEXT_SUFFIXES:
        data = mask(data)
    new_file = replacement_of(path)
    try:
        new_file.write_bytes(data)
        new_file.replace(path)
    except OSError as error:
        with contextlib.suppress(OSError):
            new_file.unlink()
        raise HostError(f"cannot write {path}: {error.strerror}") from error


def with_overview(result: Result, run: StoredRun) -> StoredResult:
    """Add the text of the verdict and the figures of the run to ``result``.

    Both are computed from the whole history. Storing them keeps listing runs fast.
    """
    from splitbrain.results.measurements import run_figures  # loads numpy

    figures: dict[str, float] = {}
    # Malformed events from a plugin must not prevent the verdict from being stored.
    with suppress(Exception):
        figures = run_figures(run.history, run.events)
    text = verdict_text(result, run.history, run.spec, run.faults, run.events)
    return with_fields(
        result,
        sentence=text.sentence,
        details=text.details,
        server=run.server,
        figures=figures,
        suspect=text.suspect,
    )


def write_result(directory: Path, result: Result) -> None:
    result = with_fields(result, typed_text=True)
    write_bytes(directory / "result.json", msgspec.json.format(encode_json(result)) + b"\n")


# --- locks ----------------------------------------------------------------------------------------


@contextlib.contextmanager
def locked(directory: Path) -> Iterator[None]:
    """Hold a lock on a directory, without creating a lock file.

    Raises:
        OSError: the directory does not exist, or another process has held the lock for ten seconds.
    """
    import fcntl  # Windows does not have it

    handle = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        for attempt in range(_LOCK_TRIES + 1):
            try:
                fcntl.flock(handle, fcntl.LOCK_EX | fcntl.LOCK_NB)
                break
            except BlockingIOError:
                if attempt == _LOCK_TRIES:
                    raise
                time.sleep(_LOCK_WAIT_S)
        yield
    finally:
        os.close(handle)


@contextlib.contextmanager
def at_work(directory: Path) -> Iterator[None]:
    """Mark a directory as being written, until the context exits or the process is killed.

    This has no effect on a file system without locks.
    """
    with contextlib.ExitStack() as stack:
        with contextlib.suppress(OSError):
            stack.enter_context(locked(_progress_lock(directory)))
        yield


def _progress_lock(directory: Path) -> Path:
    """Return the subdirectory to lock. The directory itself is locked for updates to its files."""
    return directory / ("logs" if is_run(directory) else "runs")


def is_at_work(directory: Path) -> bool:
    """Whether a process on this machine is writing to the directory. Never true for a copy."""
    if current_platform() == WINDOWS:  # it cannot run tests
        return False
    import fcntl

    try:
        handle = os.open(_progress_lock(directory), os.O_RDONLY | os.O_DIRECTORY)
    except OSError:
        return False
    try:
        # Use a shared lock, so that two concurrent checks do not mistake each other for a writer.
        fcntl.flock(handle, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except BlockingIOError:
        return True
    except OSError:
        return False
    else:
        return False
    finally:
        os.close(handle)


# --- reading --------------------------------------------------------------------------------------


def is_run(path: Path) -> bool:
    return (path / "spec.json").is_file()


def read_run(path: Path, excerpt: History | None = None) -> StoredRun:
    """Read a run directory. An ``excerpt`` takes the place of its history.

    Raises:
        MalformedFile: one of its files is malformed.
        NewerStore: it was written by a newer version.
    """
    spec = read_spec(path / "spec.json")
    keep_names(spec)
    notes: list[str] = []
    history_path = path / "history.jsonl"
    if excerpt is not None:
        history = excerpt
    elif history_path.exists():
        with reject_deep_nesting(history_path):
            history, history_notes = read_history(history_path)
        notes.extend(history_notes)
    else:
        history = History(())
        notes.append(f"{history_path} does not exist: the run ended before its first operation")
    return StoredRun(
        path=path,
        spec=spec,
        history=history,
        faults=tuple(_read_lines(path / "faults.jsonl", ScheduledFault, notes)),
        events=tuple(_read_lines(path / "events.jsonl", dict[str, Any], notes)),
        log_tails=_read_tails(path / "logs"),
        result=_read_result(path / "result.json", notes),
        notes=tuple(notes),
        ci=read_ci_job(path),
        recorded_by=_read_build(path / "spec.json"),
        has_older_simulator=spec.is_simulated and _has_older_simulator(path / "spec.json"),
    )


def read_spec(path: Path) -> TestSpec:
    """Read a spec.json.

    Raises:
        MalformedFile: the file is missing or does not contain a valid spec.
        NewerStore: it was written by a newer version.
    """
    try:
        data = path.read_bytes()
    except OSError as error:
        raise MalformedFile(
            path,
            None,
            f"cannot read this file, which every run directory must contain: {error.strerror}",
        ) from error
    try:
        raw = decode_record(data, dict[str, Any])
        if int(raw.get("format", FORMAT)) > FORMAT:
            raise NewerStore.about(
                f"{path.parent} was",
                f"written by a newer version of splitbrain (format "
                f"{raw['format']}; this version reads up to format {FORMAT}). Upgrade "
                "splitbrain to read it",
            )
        return _with_packed_plugins(msgspec.convert(upgrade_spec(raw), TestSpec), path.parent)
    except (msgspec.MsgspecError, ValueError, TypeError) as error:
        raise MalformedFile(path, None, f"invalid test spec: {error}") from error


def _with_packed_plugins(spec: TestSpec, directory: Path) -> TestSpec:
    """In an unpacked archive, replace the plugins that this machine does not have by their copies."""
    if not (spec.load and (directory / SUMMARY_FILE).is_file()):
        return spec
    load = (
        str(copy) if copy.is_file() and not os.path.exists(path) else path
        for path, copy in plugin_copies(directory, spec.load).items()
    )
    return msgspec.structs.replace(spec, load=tuple(load))


class _Recorded(msgspec.Struct):
    recorded_by: Build | None = None


def _read_build(path: Path) -> Build | None:
    try:
        return decode_record(path.read_bytes(), _Recorded).recorded_by
    except (OSError, msgspec.MsgspecError):
        return None


def _has_older_simulator(path: Path) -> bool:
    try:
        return (
            simulator_of(decode_record(path.read_bytes(), dict[str, Any])) < SIMULATOR_VERSION
        )
    except (OSError, msgspec.MsgspecError) as error:
        raise MalformedFile(path, None, f"invalid test spec: {error}") from error


def stored_verdict_of(directory: Path) -> Verdict | None:
    """Return the verdict in a run's result.json, if it has one."""
    result = _read_result(directory / "result.json", [])
    return None if result is None else result.verdict


def read_ci_job(directory: Path) -> CiJob | None:
    """Return the CI job of a run, or None if its ci.json is missing or unreadable."""
    try:
        return decode_record((directory / CI_FILE).read_bytes(), CiJob)
    except (OSError, msgspec.MsgspecError):
        return None


def _read_lines(path: Path, kind: Any, notes: list[str]) -> list[Any]:
    if not path.exists():
        return []
    data = path.read_bytes()
    complete_lines = data[: data.rfind(b"\n") + 1]
    if len(complete_lines) < len(data):
        notes.append(f"{path}: ignored the incomplete last line")
    records = []
    for number, line in enumerate(complete_lines.splitlines(), start=1):
        try:
            records.append(decode_record(line, kind))
        except msgspec.MsgspecError as error:
            raise MalformedFile(path, number, str(error)) from error
    return records


def _read_tails(directory: Path) -> dict[str, Sequence[str]]:
    tails: dict[str, Sequence[str]] = {}
    if not directory.is_dir():
        return tails
    for path in sorted(filter(Path.is_file, directory.glob("*.log"))):
        with path.open("rb") as file:
            file.seek(max(0, path.stat().st_size - _TAIL_BYTES))
            lines = file.read().decode(errors="replace").splitlines()
        tails[path.stem] = lines[-_TAIL_LINES:]
    return tails


def _read_result(path: Path, notes: list[str]) -> StoredResult | None:
    if not path.exists():
        return None
    try:
        return read_result(path.read_bytes())
    except NestedTooDeeply as error:
        raise MalformedFile(path, None, str(error)) from error
    except msgspec.MsgspecError as error:
        notes.append(f"ignored {path}, which cannot be read: {error}")
        return None
