"""``RunResult``, which every way of running a test returns."""

from __future__ import annotations

from collections.abc import Mapping
from functools import cached_property
from pathlib import Path
from typing import Any

import msgspec

from splitbrain.checkers.verdict import INVALID, UNKNOWN, VALID, Anomaly, Result, Verdict
from splitbrain.contracts.spec import ScheduledFault, TestSpec
from splitbrain.env.nesting import decode_record
from splitbrain.history.history import History
from splitbrain.results.anomaly_kinds import AnomalyKind
from splitbrain.results.json_encoding import encode_json
from splitbrain.results.runs import StoredRun, read_run
from splitbrain.results.stored_result import stored_suspect, with_suspect
from splitbrain.results.verdict_layout import Entry
from splitbrain.results.verdict_text import VerdictText, verdict_text
from splitbrain.runner.checking.evaluation import EXIT_CODES


class RunResult(msgspec.Struct, frozen=True, kw_only=True, dict=True):
    """A finished run, with its verdict, the evidence, and the command that repeats it.

    ``str(result)`` returns the full verdict as text. If the run was saved to a
    directory, the attributes ``history``, ``faults`` and ``events`` are loaded from that directory
    on first use.

    Attributes:
        spec: the test's settings, including its seed.
        directory: the run directory, or None if the run was kept in memory.
        result: the combined result of the checkers, which includes each checker's own result.
        sentence: the first line of the verdict.
        details: the remaining lines of the verdict, in its full form.
        operations: the number of client operations that were invoked.
        seconds: the duration of the run in seconds (simulated seconds in a simulation).
        repeat_command: the command that repeats the run, or "" if the test cannot be expressed as a
            command.
        cause: the system's own explanation of the first anomaly, such as a setting that permits it. For
            an unknown verdict, the likely reason why the nodes could not reach each other. Usually
            empty.
        similar: the published bugs of this version that have the symptoms of the first anomaly.
            The run may have found a different bug. Usually empty.
        server: the name and version of the tested servers.
        interrupted: whether a signal ended the run early.
        overlap: the fraction of the main phase during which two or more faults were active.
        exceptions: uncaught exceptions in clients, faults and background tasks. They do not affect
            the verdict.
        coverage: the number of times that the run reached each coverage point.
        declared: the description of each coverage point in the nodes' programs by name,
            including those that the run did not reach.
        digest: the SHA-256 of history.jsonl. Simulations of the same spec have the same digest.
        in_memory: the recording of a run that has no directory.
        entries: the label and the text of each line of the verdict, in its brief and its full form.
    """

    spec: TestSpec
    directory: Path | None
    result: Result
    sentence: str
    operations: int
    seconds: float
    repeat_command: str
    cause: str = ""
    similar: str = ""
    server: str = ""
    interrupted: bool = False
    overlap: float = 0.0
    exceptions: tuple[str, ...] = ()
    coverage: Mapping[str, int] = {}
    digest: str = ""
    in_memory: StoredRun | None = None
    details: tuple[str, ...] = ()
    declared: Mapping[str, str] = {}
    entries: tuple[Entry, ...] = ()

    @property
    def verdict(self) -> Verdict:
        """``valid``, ``invalid`` or ``unknown``."""
        return self.result.verdict

    @property
    def valid(self) -> bool:
        """Whether the run tested the system's guarantees and found no violation."""
        return self.verdict == VALID

    @property
    def invalid(self) -> bool:
        """Whether a guarantee was violated."""
        return self.verdict == INVALID

    @property
    def unknown(self) -> bool:
        """Whether the run was inconclusive. See ``reason``."""
        return self.verdict == UNKNOWN

    @property
    def reason(self) -> str | None:
        """The reason for an unknown verdict, as a fixed identifier such as ``vacuous``."""
        return self.result.reason

    @property
    def exit_code(self) -> int:
        """The exit code of ``splitbrain run`` for this verdict."""
        return EXIT_CODES[self.verdict]

    @property
    def anomalies(self) -> tuple[Anomaly, ...]:
        return self.result.evidence

    @property
    def kinds(self) -> frozenset[str]:
        """The kinds of the anomalies, such as ``stale-read``."""
        return frozenset(self.kinds_in_order)

    @property
    def kinds_in_order(self) -> tuple[str, ...]:
        """The distinct kinds of anomalies, starting with the most harmful one."""
        return tuple(dict.fromkeys(anomaly.kind for anomaly in self.anomalies))

    @property
    def seed(self) -> int:
        return self.spec.seed

    @property
    def report(self) -> Path | None:
        """The path of the HTML report, or None if the run was kept in memory."""
        return None if self.directory is None else self.directory / "report.html"

    @property
    def history(self) -> History:
        return self._recording.history

    @property
    def faults(self) -> tuple[ScheduledFault, ...]:
        """The injected faults, as a schedule that can be replayed."""
        return self._recording.faults

    @property
    def events(self) -> tuple[Mapping[str, Any], ...]:
        """The internal events that the nodes reported."""
        return self._recording.events

    def text_of(self, kind: AnomalyKind) -> VerdictText:
        """Return the verdict with the headline and the evidence of one of its kinds of anomaly."""
        if self.in_memory is None and self.directory is None:
            return verdict_text(self.result, spec=self.spec, lead=kind)
        return verdict_text(
            self.result, self.history, self.spec, self.faults, self.events, lead=kind
        )

    def portable(self) -> RunResult:
        """Return a small copy for another process, without the in-memory history or plugin objects."""
        result = decode_record(encode_json(self.result), Result)
        result = with_suspect(result, stored_suspect(self.result))
        return msgspec.structs.replace(self, result=result, in_memory=None)

    @cached_property
    def _recording(self) -> StoredRun:
        if self.in_memory is not None:
            return self.in_memory
        if self.directory is None:
            raise LookupError(
                "the history of this run is not available, because it was not stored"
            )
        return read_run(self.directory)

    def __str__(self) -> str:
        return "\n".join((self.sentence, *self.details))

    def __repr__(self) -> str:
        return f"<{self.sentence} (seed {self.seed}, {self.report or 'in memory'})>"


class WatchedResult(RunResult, frozen=True, eq=False):
    """The result that the pytest plugin passes to a test. It records whether the verdict was read."""

    def __getattribute__(self, name: str) -> Any:
        if name == "result":
            vars(self)["_looked"] = True
        return super().__getattribute__(name)

    @property
    def looked(self) -> bool:
        """Whether the verdict or its evidence has been read."""
        return "_looked" in vars(self)

    @cached_property
    def finished(self) -> RunResult:
        """A plain copy of this result, which can be read without setting ``looked``."""
        return RunResult(**msgspec.structs.asdict(self))

    @property
    def command(self) -> str | None:
        """The command that repeats the run, or None if the test used objects instead of names."""
        return self.repeat_command or None
