"""Repeats one attempt of a stored sweep, by running the sweep's command again."""

from __future__ import annotations

import os
import shlex
import signal
import subprocess
import sys
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final
from xml.etree import ElementTree

import msgspec

from splitbrain.env.platforms import is_linux
from splitbrain.env.removal import temporary_directory
from splitbrain.env.signals import take_signals
from splitbrain.errors import CannotError, MalformedFile, RequestError
from splitbrain.masking import UnsetVariable, command_words, restore
from splitbrain.results.stored_sweeps import is_sweep, read_sweep, steps_of, sweep_of
from splitbrain.results.sweeps import SWEEP_FILE, Depth, SweepRecord
from splitbrain.results.text import visible
from splitbrain.substrates.user_namespace import exit_with_parent

PYTEST_ATTEMPT: Final = "--splitbrain-attempt"
_NO_SANDBOX: Final = "--splitbrain-no-sandbox"
_TAIL_LINES: Final = 8
_PYTEST_CONFIGURATION: Final = (
    *("-c", "--config-file", "--rootdir", "--confcutdir", "--import-mode"),
    *("-o", "--override-ini", "-p", "-W", "--pythonwarnings", "--ds", "--dc", "--asyncio-mode"),
    *("--splitbrain-exclude", "--splitbrain-writable", "--splitbrain-migrate"),
)
"""The options that a repeat command keeps, because a test may behave differently without them."""
_PYTEST_SWITCHES: Final = (_NO_SANDBOX, "--no-migrations", "--nomigrations", "--reuse-db")
"""Those that have no value."""


def split_configuration(arguments: Sequence[str]) -> tuple[list[str], list[str]]:
    """Return the arguments of pytest that a repeat command keeps, and all others."""
    kept, others = list[str](), list[str]()
    words = iter(arguments)
    for word in words:
        name = word.partition("=")[0] if word.startswith("--") else word[:2]
        if word in _PYTEST_CONFIGURATION:
            kept += [word, next(words, "")]
        elif name in (*_PYTEST_CONFIGURATION, *_PYTEST_SWITCHES):
            kept.append(word)
        else:
            others.append(word)
    return kept, others


def launcher_of(arguments: Sequence[str]) -> list[str]:
    """Return the words that precede these arguments."""
    return ["pytest"] if _NO_SANDBOX in arguments else ["splitbrain", "pytest"]


@dataclass(frozen=True)
class Repetition:
    """A command that makes one attempt, or a whole sweep.

    Attributes:
        words: its arguments, starting with ``pytest`` or ``splitbrain``.
        directory: the project in which it runs, or None if that is not recorded or does not exist here.
    """

    words: tuple[str, ...]
    directory: Path | None

    @property
    def is_pytest(self) -> bool:
        return self.words[0] == "pytest"

    @property
    def command(self) -> list[str]:
        """The words to run. Even a command that an older version has stored gets the sandbox."""
        return (
            [*launcher_of(self.words), *self.words[1:]] if self.is_pytest else list(self.words)
        )

    def without_attempt(self) -> Repetition:
        return Repetition(tuple(_with_attempt(self.words, ())), self.directory)

    def of_sweep(self, depth: Depth, minutes: float) -> Repetition:
        """Return the command that makes all attempts instead."""
        prefix = "--splitbrain-" if self.is_pytest else "--"
        flags = (f"{prefix}depth={depth}", f"{prefix}minutes={minutes:f}")
        return Repetition((*self.without_attempt().words, *flags), self.directory)


def repetition_of(path: Path) -> Repetition:
    """Return the command for an attempt's directory, or for a sweep's failure or first lead.

    Raises:
        RequestError: there is no such attempt or no command that repeats it, or the command needs
            a variable that is not set.
    """
    sweep = path if is_sweep(path) else sweep_of(path)
    if sweep is None:
        raise RequestError(
            f"{path} is an attempt that was copied out of its sweep. Replay it in the sweep's "
            f"directory, whose {SWEEP_FILE} has the command"
        )
    record = read_sweep(sweep)
    if sweep == path and record.findings:
        finding = min(record.findings, key=lambda each: each.is_known)
        return stored_repetition(sweep, record, finding.failures[0].command)
    if sweep == path and record.failure is None:
        if not record.leads:
            raise RequestError(_without_failure(path, record))
        return stored_repetition(sweep, record, record.leads[0].repeat_command)
    if sweep == path or path.resolve().name == str(record.failure):
        return stored_repetition(sweep, record, record.repeat_command)
    command = record.command or record.repeat_command
    return stored_repetition(sweep, record, command, _steps(path, record) if command else ())


def stored_repetition(
    sweep: Path, record: SweepRecord, command: str, steps: Sequence[str] = ()
) -> Repetition:
    """Validate a command from a sweep's record. Any ``steps`` replace its attempt."""
    try:
        words = _words_of(command)
        if words and steps:
            words = _with_attempt(words, steps)
    except ValueError as error:
        raise MalformedFile(sweep / SWEEP_FILE, None, f"invalid command: {error}") from error
    if not words:
        raise RequestError(
            f"{sweep} has no command, because an older version of splitbrain recorded it. Run "
            "the sweep again"
        )
    if not _is_repeat_command(words):
        problem = f"not a command that repeats an attempt: {visible(shlex.join(words))}"
        raise MalformedFile(sweep / SWEEP_FILE, None, problem)
    words = _restored(words)
    return Repetition(tuple(words), _project_of(sweep, Path(record.working_directory), words))


def _words_of(command: str) -> list[str]:
    words = command_words(command)
    return words[1:] if words[:2] == ["splitbrain", "pytest"] else words


def _restored(words: Sequence[str]) -> list[str]:
    try:
        return [restore(word) for word in words]
    except UnsetVariable as error:
        raise RequestError(str(error)) from error


def _project_of(sweep: Path, recorded: Path, words: Sequence[str]) -> Path | None:
    """Return where a sweep ran, or where that project was moved or copied together with the sweep."""
    if not recorded.is_absolute():
        return None
    sweep, exists = sweep.resolve(), recorded.is_dir()
    names = [word.partition("::")[0].rpartition("=")[2] for word in words[1:]]
    for parent in sweep.parents:
        is_moved = not exists or is_sweep(recorded / sweep.relative_to(parent))
        has_files = any(
            os.path.isfile(parent / name) for name in names if not os.path.isabs(name)
        )
        if is_moved and has_files:
            return parent
    return recorded if exists else None


def _without_failure(path: Path, record: SweepRecord) -> str:
    state = f"its verdict is {record.verdict}" if record.verdict else "it has not finished"
    problem = f"the sweep in {path} has no failure to replay ({state})"
    if record.counts:  # a sweep of existing tests stores no attempts
        return problem
    return (
        f"{problem}. To repeat one of its attempts, "
        f"pass that attempt's directory, such as {path / 'runs' / '1'}"
    )


def _steps(path: Path, record: SweepRecord) -> tuple[str, ...]:
    for attempt in record.attempts:
        if str(attempt.number) == path.resolve().name:
            return steps_of(attempt)
    raise RequestError(f"{path} is not among the attempts that its {SWEEP_FILE} lists")


def _with_attempt(words: Sequence[str], steps: Sequence[str]) -> list[str]:
    """Replace the flags that select an attempt, with which a repeat command ends."""
    if words[0] == "pytest":
        result = [word for word in words if not word.startswith(f"{PYTEST_ATTEMPT}=")]
        return [*result, *(f"{PYTEST_ATTEMPT}={step}" for step in steps)]
    result = list(words)
    while len(result) >= 2 and result[-2] == "--attempt":
        del result[-2:]
    for step in steps:
        result += ["--attempt", step]
    return result


def _is_repeat_command(words: Sequence[str]) -> bool:
    if any("\0" in word for word in words):
        return False
    match words:
        case ["splitbrain", "sweep", *_, "--attempt", _]:
            return True
        case ["pytest", test, *arguments] if "::" in test and not test.startswith(("-", "@")):
            _, others = split_configuration(arguments)
            attempts = [word for word in others if not word.startswith("--splitbrain-sweep=")]
            return bool(attempts) and all(
                word.startswith(f"{PYTEST_ATTEMPT}=") for word in attempts
            )
    return False


def run_sweep_command(
    repetition: Repetition, store: Path | None, *, verbose: bool, as_json: bool
) -> int:
    """Run ``splitbrain sweep``, which prints its own verdict, and return its exit code."""
    arguments = ["-P", "-m", *repetition.words]
    if store is not None:
        arguments.append(f"--results-dir={store.absolute()}")
    if verbose:
        arguments.append("--verbose")
    if as_json:
        arguments.append("--json")
    status = _run_python(arguments, repetition.directory, None)
    if status < 0:
        raise CannotError(f"the sweep was killed by signal {-status}")
    return status


def run_pytest(
    repetition: Repetition, store: Path | None, *, verbose: bool, as_json: bool
) -> Path:
    """Run pytest, and return the directory of the new sweep.

    pytest's exit code does not distinguish between verdicts, so this reads its JUnit report.

    Raises:
        CannotError: pytest did not start the sweep.
    """
    with temporary_directory("splitbrain-replay-") as scratch:
        junit = Path(scratch, "junit.xml")
        arguments = ["-m", *repetition.command, f"--junitxml={junit}"]
        if store is not None:
            arguments.append(f"--splitbrain-results-dir={store.absolute()}")
        if verbose:
            arguments.append("-v")
        output = sys.stderr.fileno() if as_json else None
        status = _run_python(arguments, repetition.directory, output)
        if directory := _sweep_in_junit(junit):
            return directory
    advice = "" if repetition.directory else ". Replay it in the directory where the sweep ran"
    raise CannotError(f"pytest exited with {status} and produced no verdict{advice}")


def run_quietly(repetition: Repetition, store: Path) -> Path:
    """Run either kind of command without printing its output. Return the new sweep's directory.

    Raises:
        CannotError: the command did not start a sweep.
        KeyboardInterrupt: a signal has arrived.
    """
    with temporary_directory("splitbrain-replay-") as scratch:
        junit, log = Path(scratch, "junit.xml"), Path(scratch, "output")
        if repetition.is_pytest:
            arguments = ["-m", *repetition.command, f"--junitxml={junit}"]
            arguments.append(f"--splitbrain-results-dir={store.absolute()}")
        else:
            arguments = ["-P", "-m", *repetition.words, f"--results-dir={store.absolute()}"]
            arguments.append("--json")
        with log.open("wb") as output:
            status = _run_python(
                arguments, repetition.directory, output.fileno(), is_quiet=True
            )
        lines = log.read_text(encoding="utf-8", errors="replace").splitlines()
        if directory := _sweep_in_junit(junit) or _sweep_in_json(lines):
            return directory
    tail = "".join(f"\n    {visible(line)}" for line in lines[-_TAIL_LINES:] if line[:1] != "{")
    raise CannotError(
        f"{repetition.words[0]} exited with {status} and produced no verdict{tail}"
    )


def _sweep_in_junit(junit: Path) -> Path | None:
    if not junit.is_file():
        return None
    tree = ElementTree.parse(junit)  # noqa: S314 - written by the child process
    report = tree.find(".//property[@name='splitbrain_report']")
    return None if report is None else Path(report.attrib["value"]).parent


class _SweepOutput(msgspec.Struct):
    run: str
    sweep: msgspec.Raw


def _sweep_in_json(lines: Sequence[str]) -> Path | None:
    for line in reversed(lines):
        with suppress(msgspec.MsgspecError):
            return Path(msgspec.json.decode(line, type=_SweepOutput).run)
    return None


def _follow(parent: int) -> None:
    """Let a new process end with its parent, even if that has just been killed."""
    exit_with_parent()
    if os.getppid() != parent:
        os._exit(CannotError.exit_code)


def _run_python(
    arguments: Sequence[str],
    directory: Path | None,
    output: int | None,
    *,
    is_quiet: bool = False,
) -> int:
    """Run this interpreter. After a signal, wait until it has stopped its services and reported.

    If ``is_quiet``, its errors also go to ``output``. The user then does not see its report of a
    signal, so KeyboardInterrupt is raised instead.
    """
    argv = [sys.executable, *arguments]
    is_interrupted = False

    def forward(*_: object) -> None:
        nonlocal is_interrupted
        is_interrupted = True
        process.send_signal(signal.SIGINT)

    with subprocess.Popen(
        argv,
        cwd=directory,
        stdout=output,
        stderr=output if is_quiet else None,
        preexec_fn=partial(_follow, os.getpid()) if is_linux() else None,
    ) as process:
        handlers = take_signals(forward)
        try:
            status = process.wait()
        finally:
            for kind, handler in handlers.items():
                signal.signal(kind, handler)
    if is_quiet and is_interrupted:
        raise KeyboardInterrupt
    return status
