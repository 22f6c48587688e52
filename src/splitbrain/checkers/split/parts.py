"""The method that ``keys``, ``objects`` and ``rounds`` share.

A part is checked as soon as it seems complete, and then *retired* to the archive, together with
values that each of its keys may hold. A later read of such a value keeps the part valid. Any other
later operation reopens the part. At the end, each reopened, undecided or invalid part is checked
again with all of its operations. The recorded values therefore only save work: a missing one never
causes an anomaly.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from msgspec.structs import replace

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.examples import keep_examples
from splitbrain.checkers.observations import require_observed
from splitbrain.checkers.restating import (
    restated,
    statement_of,
    undecided_names,
    with_notes,
    with_undecided,
)
from splitbrain.checkers.result_text import LISTED_MAX, counted, total_stats
from splitbrain.checkers.split.archive import Archive, PartState
from splitbrain.checkers.split.sampler import Sampler
from splitbrain.checkers.statement import Note, in_detail
from splitbrain.checkers.verdict import INVALID, UNKNOWN, VALID, Checker, Result
from splitbrain.checkers.workloads.final_reads import LastAccesses, coverage_result
from splitbrain.history.contradictions import find_contradictions
from splitbrain.history.excerpt import HistoryExcerpt, Operation, events_of
from splitbrain.history.op import Op

BLOCK_EVENTS = 20_000
"""Events are processed in blocks of this size, so that a result does not depend on their arrival."""
_FAILURES_MAX: Final = 5
"""After this many checks have found anomalies, the remaining parts are skipped."""
_PART_EVENTS: Final = 100_000
"""A larger part gets proportionally more time."""
_PART_MIN_S: Final = 2.0
_ONE_PART: Final = Note(
    label="note",
    lines=("the history was checked in parts, and this describes the first undecided one",),
    verdicts=(UNKNOWN,),
)


class Failures:
    """The first results of one checker that were not valid."""

    def __init__(self) -> None:
        self.invalid: list[Result] = []
        self.unknown: Result | None = None

    def add(self, result: Result) -> None:
        result = replace(result, observations=())  # the copy does not refer to the part
        if result.verdict == INVALID:
            self.invalid.append(result)
        elif result.verdict == UNKNOWN and result.reason != "vacuous" and self.unknown is None:
            self.unknown = result

    def merged(self, valid: Result) -> Result:
        """Return the result for the whole history, which is ``valid`` if no part failed."""
        first = self.invalid[0] if self.invalid else self.unknown
        if first is None:
            return require_observed(valid)
        anomalies = tuple(
            anomaly
            for part in self.invalid
            for anomaly in keep_examples(part.anomalies, LISTED_MAX)
        )
        anomaly_count = sum(
            part.stats.get("anomalies", len(part.anomalies)) for part in self.invalid
        )
        stats = {**valid.stats, **total_stats(anomaly_count, len(anomalies))}
        stats["lost_count"] = sum(part.stats.get("lost_count", 0) for part in self.invalid)
        if not stats["lost_count"]:
            del stats["lost_count"]
        statement = in_detail(anomalies[0].explanation) if anomalies else statement_of(first)
        names = undecided_names(self.unknown) if self.unknown else ()
        return restated(
            valid if self.invalid else with_notes(valid, _ONE_PART),
            replace(statement, undecided=names),
            verdict=first.verdict,
            reason=first.reason,
            anomalies=anomalies,
            stats=stats,
            undecided=self.unknown.undecided if self.unknown else (),
            observations=(),
        )


class SplitCheck:
    """Receives the events of a history in order, and checks it part by part.

    Its methods raise ``Unsplittable`` if the history turns out to have no independent parts, and the
    checker's own errors if it is malformed.

    Args:
        checkers: the checkers by name. The first one decides when a part may be retired.
        options: the options for the checkers. With ``file``, each part is also validated, unless
            it has ``structured`` values.
        part_s: the time limit for one part.

    Attributes:
        first_failure: the first invalid result of any part. No later event can make it valid.
        notes: messages about the values in a file.
    """

    noun: str
    """What a part is."""
    transactions = False
    has_checked = False

    def __init__(
        self,
        checkers: Mapping[str, Checker],
        options: Mapping[str, Any],
        budget: Budget,
        part_s: float,
        concurrency: int = 1,
    ) -> None:
        self.sampler = Sampler(concurrency)
        self._archive = Archive()
        self.first_failure: Result | None = None
        self.notes: tuple[str, ...] = ()
        self._name = next(iter(checkers))
        self._checkers: Mapping[str, Any] = checkers
        self._options = options
        self._budget = budget
        self._part_s = part_s
        self._failures = {name: Failures() for name in checkers}
        self._failed_checks = self._skipped = self._reads = 0
        self._assumed: tuple[str, ...] = ()
        self._buffer: list[Op] = []

    def add(self, ops: Sequence[Op]) -> None:
        self._buffer += ops
        while len(self._buffer) >= BLOCK_EVENTS:
            self._advance(self.sampler.add(self._buffer[:BLOCK_EVENTS]), is_last=False)
            del self._buffer[:BLOCK_EVENTS]

    def finish(self) -> dict[str, Result]:
        """Check what remains, and return the result of each checker."""
        self._advance(self.sampler.add(self._buffer) + self.sampler.end(), is_last=True)
        self._failed_checks = 0
        self._check_again()
        if self.first_failure and not any(
            failures.invalid for failures in self._failures.values()
        ):
            # Its second check ran out of time.
            self._failures[self._name].add(self.first_failure)
        results = {
            name: self._failures[name].merged(valid) for name, valid in self._valid().items()
        }
        if not self._skipped:
            return results
        rest = counted(self._skipped, f"more {self.noun}")
        why = "skipped after the first anomalies"
        for name, result in results.items():
            if result.verdict == VALID:
                result = Result(verdict=UNKNOWN, reason="undecided", summary=f"{rest}: {why}")
            results[name] = with_undecided(result, rest, why)
        return results

    def final_reads(self) -> Result:
        """Return the result that ``FinalReadsChecker`` has for the scope ``any-node``."""
        read = self._archive.keys_read(self._final_index or -1, "unread")
        return require_observed(coverage_result(read.expected), read)

    @property
    def has_anomaly(self) -> bool:
        return self.first_failure is not None

    @property
    def oldest_waiting(self) -> Op | None:
        """The oldest invocation whose part has not been retired."""
        raise NotImplementedError

    def _advance(self, operations: list[Operation], *, is_last: bool) -> None:
        """Add the next operations to their parts, and retire those that seem complete."""
        raise NotImplementedError

    def _check_again(self) -> None:
        """Check the parts that are not known to be valid, and pass their results to ``_report``."""
        raise NotImplementedError

    def _valid(self) -> Mapping[str, Result]:
        """Return the result of each checker for the case that no part failed."""
        raise NotImplementedError

    @property
    def _final_index(self) -> int | None:
        final = self.sampler.phases.get("final")
        return None if final is None else final.index

    @property
    def _has_enough(self) -> bool:
        return self._failed_checks >= _FAILURES_MAX

    def _unsettled(self, parts: Iterator[int]) -> Iterator[tuple[int, list[Operation]]]:
        """Load each part, until enough anomalies are known."""
        for part in parts:
            if self._has_enough:
                self._skipped += 1
            else:
                yield part, self._archive.operations(part)

    def _history(
        self, operations: list[Operation], nemesis_events: Sequence[Op] = ()
    ) -> HistoryExcerpt:
        history = HistoryExcerpt(
            [*events_of(operations), *(nemesis_events or self.sampler.phases.values())]
        )
        if self._options.get("file") and not self._options.get("structured"):
            notes = find_contradictions(
                history,
                transactions=self.transactions,
                exact_results=bool(self._options.get("exact-results")),
            )
            if not self.notes:
                self.notes = notes
        return history

    def _check(self, operations: list[Operation], **options: Any) -> Result:
        """Run the first checker on complete parts."""
        history = self._history(operations)
        return self._run(self._checkers[self._name], history, operations, options)

    def _run(
        self,
        checker: Checker,
        history: HistoryExcerpt,
        operations: list[Operation],
        options: Mapping[str, Any],
    ) -> Result:
        budget = self._budget.part(self._part_s * max(1, len(history) / _PART_EVENTS))
        result = checker.check(history, {**self._options, **options}, budget)
        self._assumed = result.assumed
        self.has_checked = True
        if result.reason == "budget":  # a history with many hard parts must still get a verdict
            self._part_s = min(self._part_s, max(_PART_MIN_S, self._part_s / 2))
        if result.verdict == INVALID:
            self._failed_checks += 1
            if self.first_failure is None:
                self.first_failure = replace(result)
                self.sampler.keep_evidence(operations, result.anomalies)
        return result

    def _report(self, name: str, result: Result, operations: list[Operation]) -> None:
        self._failures[name].add(result)
        self.sampler.keep_evidence(operations, keep_examples(result.anomalies, LISTED_MAX))

    def _note_accesses(self, operations: list[Operation]) -> None:
        accesses = LastAccesses(operations, transactions=self.transactions)
        self._reads += accesses.reads
        self._archive.add_accesses(accesses, self._final_index if self.transactions else None)


STATES: Final[Mapping[str, PartState]] = {
    VALID: PartState.VALID,
    UNKNOWN: PartState.UNCHECKED,
    INVALID: PartState.INVALID,
}
