"""``RunResult``: the result of a run, whichever command or function started it."""

from __future__ import annotations

from collections.abc import Mapping
from functools import cached_property
from pathlib import Path
from typing import Any

import msgspec

from splitbrain.checkers.verdict import INVALID, UNKNOWN, VALID, Anomaly, Result, Verdict
from splitbrain.contracts.spec import ScheduledFault, TestSpec
from splitbrain.history.history import History
from splitbrain.results.runs import StoredRun, read_run
from splitbrain.runner.evaluation import EXIT_CODES


class RunResult(msgspec.Struct, frozen=True, kw_only=True, dict=True):
    """A finished run: its verdict, the evidence, and how to repeat it.

    The result of a stored run is small.  ``history``, ``faults`` and ``events`` are read from its
    directory on first use.

    Attributes:
        spec: the test as data, including its seed.
        directory: the run directory; None if the run was kept in memory.
        result: the combined result of the checkers, including the result of each.
        sentence: the first line of the verdict.
        details: the remaining lines of the verdict: the evidence and the totals.
        operations: the number of client operations that were invoked.
        seconds: the duration of the run on the substrate's clock.
        again: the command line that repeats the run; empty if no command line can describe it.
        cause: the system's own explanation of the first anomaly; usually empty.
        server: the name and version of the tested servers.
        interrupted: whether a signal ended the run early.
        overlap: the share of the main phase in which two or more faults were active.
        exceptions: uncaught exceptions of clients, faults and background tasks.  They do not affect
            the verdict.
        places: how often a simulated run reached each coverage point.
        digest: the SHA-256 of history.jsonl.  Simulations of the same spec have the same digest.
        in_memory: the recording of a run that has no directory.
    """

    spec: TestSpec
    directory: Path | None
    result: Result
    sentence: str
    operations: int
    seconds: float
    again: str
    cause: str = ""
    server: str = ""
    interrupted: bool = False
    overlap: float = 0.0
    exceptions: tuple[str, ...] = ()
    places: Mapping[str, int] = {}
    digest: str = ""
    in_memory: StoredRun | None = None
    details: tuple[str, ...] = ()

    @property
    def verdict(self) -> Verdict:
        """``valid``, ``invalid`` or ``unknown``."""
        return self.result.verdict

    @property
    def valid(self) -> bool:
        """Whether the system kept its guarantees, in a run that tested them."""
        return self.verdict == VALID

    @property
    def invalid(self) -> bool:
        """Whether a guarantee was violated."""
        return self.verdict == INVALID

    @property
    def unknown(self) -> bool:
        """Whether the run is undecided; see ``reason``."""
        return self.verdict == UNKNOWN

    @property
    def reason(self) -> str | None:
        """Why the verdict is unknown, as a fixed word such as ``vacuous``."""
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
        """Each kind of anomaly once, in the order in which the checkers reported them."""
        return tuple(dict.fromkeys(anomaly.kind for anomaly in self.anomalies))

    @property
    def seed(self) -> int:
        return self.spec.seed

    @property
    def report(self) -> Path | None:
        """The HTML report; None if the run was kept in memory."""
        return None if self.directory is None else self.directory / "report.html"

    @property
    def history(self) -> History:
        return self._recording.history

    @property
    def faults(self) -> tuple[ScheduledFault, ...]:
        """The faults as they were injected, as a schedule that repeats them."""
        return self._recording.faults

    @property
    def events(self) -> tuple[Mapping[str, Any], ...]:
        """The events that nodes reported about themselves."""
        return self._recording.events

    def portable(self) -> RunResult:
        """A small copy for another process, without a history in memory or objects of plugins."""
        result = msgspec.json.decode(msgspec.json.encode(self.result), type=Result)
        return msgspec.structs.replace(self, result=result, in_memory=None)

    @cached_property
    def _recording(self) -> StoredRun:
        if self.in_memory is not None:
            return self.in_memory
        if self.directory is None:
            raise LookupError("the history of this run was not kept")
        return read_run(self.directory)

    def __str__(self) -> str:
        return "\n".join((self.sentence, *self.details))

    def __repr__(self) -> str:
        return f"<{self.sentence} (seed {self.seed}, {self.report or 'in memory'})>"


class WatchedResult(RunResult, frozen=True, eq=False):
    """What the pytest plugin passes to a test: it records whether the test has read the verdict."""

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
        """The same result; reading it does not set ``looked``."""
        return RunResult(**msgspec.structs.asdict(self))

    @property
    def command(self) -> str | None:
        """The command line that repeats the run; None if objects were given instead of names."""
        return self.again or None
