"""Reads the directories of sweeps and of their attempts, without loading the tested application."""

from __future__ import annotations

import shlex
from collections import Counter
from collections.abc import Mapping
from pathlib import Path
from typing import Final

import msgspec

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.runs.attempts import AttemptChecker
from splitbrain.checkers.verdict import INVALID, UNKNOWN, Anomaly
from splitbrain.env.nesting import decode_record
from splitbrain.errors import MalformedFile, NewerStore, RequestError
from splitbrain.results.attempts import WORKLOAD, attempt_details, attempt_text
from splitbrain.results.legacy import read_result
from splitbrain.results.runs import StoredRun, is_at_work, is_run, read_spec
from splitbrain.results.stored_result import StoredResult, with_fields
from splitbrain.results.suite_sweeps import SiteFinding
from splitbrain.results.sweeps import (
    DEPTHS,
    SWEEP_FILE,
    AttemptRecord,
    SweepRecord,
    attempt_directory,
)
from splitbrain.results.text import plural, visible, with_verdict, without_verdict

NOT_RUN: Final = "not run"
BEYOND: Final = "beyond depth"
UNDECIDED: Final = "undecided"


class StoredTrial(msgspec.Struct, frozen=True):
    """All attempts with the same faults and order, including retries and confirmations.

    Attributes:
        is_beyond: whether it has not run, because it lies beyond the depth of the sweep.
    """

    attempts: list[AttemptRecord]
    is_beyond: bool = False

    @property
    def decisive(self) -> AttemptRecord:
        """The last attempt, apart from those that confirm it."""
        tries = (
            attempt for attempt in reversed(self.attempts) if attempt.purpose != "confirmation"
        )
        return next(tries, self.attempts[-1])

    @property
    def depth(self) -> str:
        return self.attempts[0].depth

    @property
    def has_run(self) -> bool:
        return self.decisive.result is not None

    @property
    def status(self) -> str:
        """The result of the decisive attempt, or else why there is none.

        A failure that did not recur is ``unconfirmed``. A parallel attempt that has not passed is
        ``undecided`` until it has been repeated alone.
        """
        decisive = self.decisive
        if decisive.result is None:
            return BEYOND if self.is_beyond else NOT_RUN
        if decisive.is_parallel and decisive.result != "passed":
            return UNDECIDED
        repeated = [
            attempt.result for attempt in self.attempts if attempt.purpose == "confirmation"
        ]
        if repeated and "failed" not in repeated:
            return "unconfirmed"
        return decisive.result


def trials_of(record: SweepRecord) -> list[StoredTrial]:
    """Group the attempts that have run and those that remain, in order."""
    trials: dict[tuple[str, ...], StoredTrial] = {}
    for attempt in record.attempts:
        trials.setdefault(steps_of(attempt), StoredTrial([])).attempts.append(attempt)
    deeper = DEPTHS[DEPTHS.index(record.depth) + 1 :]
    for attempt in record.remaining:
        trials.setdefault(
            steps_of(attempt), StoredTrial([attempt], is_beyond=attempt.depth in deeper)
        )
    return list(trials.values())


def steps_of(attempt: AttemptRecord) -> tuple[str, ...]:
    """Return the values of ``--attempt`` that select an attempt."""
    steps = tuple(f"{fault.fault} at {fault.at}" for fault in attempt.faults)
    if attempt.control:
        steps = (*steps, attempt.control)
    if attempt.order:
        return (*steps, f"order {attempt.order}")
    return steps or ("none",)


def fault_counts(record: SweepRecord) -> Mapping[str, Mapping[str, int]]:
    """Count the faults of the attempts that passed or failed, as the verdict of a run does."""
    decided = (attempt for attempt in record.attempts if attempt.result in ("passed", "failed"))
    counts = Counter(fault.fault for attempt in decided for fault in attempt.faults)
    for site in record.sites:
        results = site.results.items()
        counts.update(name for name, own in results if own not in ("missed", NOT_RUN, BEYOND))
    return {
        name: {"applied": n, "effective": n, "masked": 0, "no_effect": 0}
        for name, n in counts.items()
    }


def is_sweep(path: Path) -> bool:
    return (path / SWEEP_FILE).is_file()


def is_attempt(path: Path) -> bool:
    """Whether a directory is one attempt of a sweep. Raises the errors of ``read_spec``."""
    return is_run(path) and read_spec(path / "spec.json").workload == WORKLOAD


def read_sweep(directory: Path) -> SweepRecord:
    """Read the record of a sweep.

    Raises:
        MalformedFile: sweep.json is missing or malformed.
        NewerStore: it was written by a newer version.
    """
    path = directory / SWEEP_FILE
    try:
        data = path.read_bytes()
        if decode_record(data, _Format).format > SweepRecord(name="").format:
            raise NewerStore.about(
                f"{directory} was",
                "written by a newer version of splitbrain. Upgrade splitbrain to read it",
            )
        return decode_record(data, SweepRecord)
    except OSError as error:
        raise MalformedFile(path, None, f"cannot read this file: {error.strerror}") from error
    except msgspec.MsgspecError as error:
        raise MalformedFile(path, None, f"invalid record of a sweep: {error}") from error


class _Format(msgspec.Struct):
    format: int = 1


class _Findings(msgspec.Struct):
    findings: tuple[SiteFinding, ...] = ()
    is_repetition: bool = False


def site_finding(argument: str, store: Path) -> tuple[Path, SiteFinding] | None:
    """Return the directory and the finding for ``SWEEP_DIRECTORY/ID``, or the latest with an ID.

    A repeat command shows only a part of a finding, so any other sweep is preferred.
    """
    named = Path(argument)
    if argument == named.name:
        # Until 123e83cb, sweeps of existing tests had their own directory and file.
        paths = [*store.glob(f"sweep/2*/{SWEEP_FILE}"), *store.glob("suite/2*/suite.json")]
    else:
        paths = [named.parent / SWEEP_FILE]
    repeated = None
    for path in sorted(paths, key=lambda each: each.parent.name, reverse=True):
        try:
            record = decode_record(path.read_bytes(), _Findings)
        except (OSError, msgspec.DecodeError):  # the argument may also name a hunt's finding
            continue
        for finding in record.findings:
            if finding.id == named.name and not record.is_repetition:
                return path.parent, finding
            if finding.id == named.name:
                repeated = repeated or (path.parent, finding)
    return repeated


def sweep_result(record: SweepRecord, directory: Path) -> StoredResult:
    """Return the stored verdict of a sweep, which is unknown unless the sweep has finished."""
    sentence = record.sentence
    reason = record.reason
    if record.verdict is None:
        state = "is still running" if is_at_work(directory) else "did not finish"
        made = plural(len(record.attempts), "attempt")
        sentence = with_verdict(f"the sweep {state} ({made} so far)", UNKNOWN)
        reason = "unfinished"
    return StoredResult(
        verdict=record.verdict or UNKNOWN,
        summary=without_verdict(sentence, record.verdict or UNKNOWN),
        reason=reason,
        anomalies=_anomalies(record, directory),
        sentence=visible(sentence),
        details=tuple(map(visible, record.details)),
    )


def _anomalies(record: SweepRecord, directory: Path) -> tuple[Anomaly, ...]:
    if record.verdict != INVALID or record.failure is None:
        return ()
    path = attempt_directory(directory, record.failure) / "result.json"
    try:
        return read_result(path.read_bytes()).anomalies
    except (OSError, msgspec.MsgspecError):
        return ()  # the verdict holds even if only sweep.json was copied


def attempt_result(run: StoredRun) -> StoredResult:
    """Compute the verdict of an attempt from its history.

    Raises:
        MalformedFile: the history or the calls are not those of an attempt.
    """
    history = run.history
    if not len(history) or any(end is None for _, end in history.invocations()):
        summary = "the history of the attempt is incomplete"
        return StoredResult(
            verdict=UNKNOWN,
            summary=summary,
            reason="unfinished",
            sentence=with_verdict(summary, UNKNOWN),
        )
    try:
        result = AttemptChecker().check(history, {}, Budget())
        sentence, evidence = attempt_text(result, history, run.events)
        details = attempt_details(evidence, run.history, run.events)
    except (LookupError, TypeError, AttributeError) as error:
        problem = f"history.jsonl or events.jsonl has a malformed event ({error!r})"
        raise MalformedFile(run.path, None, problem) from error
    return with_fields(result, sentence=sentence, details=details)


def sweep_of(attempt: Path) -> Path | None:
    """Return the directory of an attempt's sweep, or None if the attempt was copied out of it."""
    runs = attempt.resolve().parent
    return runs.parent if runs.name == "runs" and is_sweep(runs.parent) else None


def repeat_command(record: SweepRecord, name: str) -> str:
    """Return the command that repeats the attempt in ``runs/<name>``, if the sweep stored one."""
    steps = {str(attempt.number): steps_of(attempt) for attempt in record.attempts}
    is_same = name in steps and steps[name] == steps.get(str(record.failure))
    return record.repeat_command if is_same else ""


def reject_sweep(path: Path, command: str) -> None:
    """Raise RequestError if the argument of a command is a sweep or one of its attempts."""
    if is_sweep(path):
        what, repeated = "a sweep", "its failure"
    elif is_attempt(path):
        what, repeated = "an attempt of a sweep", "it"
    else:
        return
    raise RequestError(
        f"{path} is {what}, which `splitbrain {command}` does not support. To repeat {repeated}, "
        f"run: splitbrain replay {shlex.quote(str(path))}"
    )
