"""``set``: every read returns each previously added element exactly once.

Elements are added but never removed, and a read returns all of them.  An element is *known* from
the first event that shows it in the set: the acknowledgment of its add, or the end of a read that
returned it.  Every read that begins later should return it.  Each element has one of these
outcomes:

- ``stable``: the last read that missed it began before the last read that returned it.
- ``stale``: it is stable, but a read that began after it was known missed it.
- ``lost``: a read that began after it was known missed it, and so did all later reads.
- ``never-read``: no read shows what happened to it.

The anomalies are:

- ``lost-element``: an element is lost.
- ``stale-element``: an element is stale, and the set must be linearizable.
- ``duplicate-element``: a read returned an element more often than it was added.
- ``phantom-element``: a read returned an element that no client tried to add.
- ``failed-write-visible``: a read returned an element whose adds had all failed.
- ``future-read``: a read returned an element before its add began.

These are the outcomes of Jepsen's set-full, with two differences.  An element is stale however
briefly it was missing (Jepsen rounds to milliseconds), and phantoms are reported.  The linearizable
mode reports only stale elements, not two reads that observed two overlapping adds in opposite
orders.

Sets with different keys are checked separately and counted together.  A history in which no element
is stable or lost tests nothing, so its verdict is unknown with the reason ``vacuous``.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from itertools import chain
from typing import Any, Final, NamedTuple

import msgspec
import numpy as np
import numpy.typing as npt

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.examples import Group, examples_of, with_counts
from splitbrain.checkers.observations import (
    all_of,
    require_observed,
    some_read,
)
from splitbrain.checkers.result_text import (
    anomaly_from_steps,
    counted,
    process_step,
    quantiles,
    seconds,
    show,
    total_stats,
    unknown_function,
)
from splitbrain.checkers.scope import declare_scope
from splitbrain.checkers.statement import in_detail, ran_out_of, summarize
from splitbrain.checkers.verdict import (
    ACKNOWLEDGED,
    FAILED,
    INVALID,
    UNKNOWN,
    VALID,
    Anomaly,
    CheckSettings,
    Result,
    Step,
    WriteOutcome,
    sort_anomalies,
)
from splitbrain.checkers.write_outcomes import outcome_of
from splitbrain.errors import BadOperation
from splitbrain.history.history import History, freeze
from splitbrain.history.op import Op

Ints = npt.NDArray[np.int64]
Bools = npt.NDArray[np.bool_]
NEVER: Final = 1 << 62
"""An index after every event."""

ANOMALIES_MAX: Final = 20
LISTED_MAX: Final = 100
WORST_MAX: Final = 8
QUANTILES: Final = (0.0, 0.5, 0.95, 0.99, 1.0)
_PLAIN_TYPES: Final = frozenset({int, str})
_READS_PER_BUDGET_CHECK: Final = 256


class Attempt(NamedTuple):
    """An operation that adds an element."""

    invoke: Op
    completion: Op | None

    @property
    def failed(self) -> bool:
        """Whether the add certainly had no effect."""
        return self.completion is not None and self.completion.type == "fail"

    @property
    def acknowledged(self) -> bool:
        """Whether the add succeeded."""
        return self.completion is not None and self.completion.type == "ok"


class Read(NamedTuple):
    """A successful read."""

    invoke: Op
    completion: Op


class Extra(msgspec.Struct, frozen=True, gc=False):
    """An element that a read returned too often, or should not have returned at all.

    Attributes:
        count: how often the read returned the element.
        attempts: the attempts to add the element, if any.
    """

    element: Any
    read: Read
    count: int
    attempts: Sequence[Attempt]


class SetObservations:
    """The elements and reads of one set, and which reads returned which element.

    Elements are numbered in the order of their first add, and successful reads in invocation order.

    Searching every read for every element would take elements x reads steps.  Instead,
    ``last_absent`` is computed by going through the reads from last to first, keeping only the
    elements that all reads so far have returned.  Each of those is either in the next read or
    missed by it, in which case it is finished.  The few elements whose add overlaps the read are
    handled separately.

    >>> h = History([Op(process=0, type="invoke", f="add", value=7),
    ...              Op(process=0, type="ok", f="add", value=7),
    ...              Op(process=0, type="invoke", f="read"),
    ...              Op(process=0, type="ok", f="read", value=[])])
    >>> observations = SetObservations(h, Budget())
    >>> observations.known, observations.last_present, observations.last_absent
    (array([1]), array([-1]), array([0]))

    Attributes:
        elements: the elements as they appear in the operations, by number.
        attempts: the attempts to add each element.
        begun: the index of each read's invocation.
        known: for each element, the index of the first event that shows it in the set, or NEVER.
        last_present: for each element, the last invoked read that returned it, or -1.
        last_absent: for each element, the last invoked read that missed it and ended after its
            first add began, or -1.
        first_seen: for each element, the first completed read that returned it, or -1.
        duplicated: the elements that were returned too often, each with the read that had the most
            copies.
        phantoms: the elements that cannot have been added before a read returned them, each with
            the first such read.
        complete: False if the budget ran out.

    Raises:
        RequestError: an operation is neither ``add`` nor ``read``, or a read did not return a list.
    """

    def __init__(self, history: History, budget: Budget) -> None:
        self._attempts_by_element: dict[Any, list[Attempt]] = {}
        self.reads: list[Read] = []
        for invoke, end in history.invocations():
            if invoke.f == "add":
                self._attempts_by_element.setdefault(_hashable(invoke.value), []).append(
                    Attempt(invoke, end)
                )
            elif invoke.f != "read":
                raise unknown_function(invoke, "a set", ("add", "read"))
            elif end is not None and end.type == "ok":
                self.reads.append(Read(invoke, end))
        self.attempts = list(self._attempts_by_element.values())
        self.elements = tuple(attempts[0].invoke.value for attempts in self.attempts)
        self._numbers = {name: number for number, name in enumerate(self._attempts_by_element)}
        self.begun = ints([read.invoke.index for read in self.reads])
        self._ended = ints([read.completion.index for read in self.reads])
        self._first_attempts = ints([attempts[0].invoke.index for attempts in self.attempts])
        # For each element, the first invocation that may have added it, and its first
        # acknowledgment.
        invocations = [
            [a.invoke.index for a in attempts if not a.failed] for attempts in self.attempts
        ]
        self._first_possible = ints([min(indexes, default=NEVER) for indexes in invocations])
        acknowledgements = [
            [a.completion for a in attempts if a.acknowledged] for attempts in self.attempts
        ]
        self.known = ints(
            [min((op.index for op in ops if op), default=NEVER) for ops in acknowledgements]
        )
        self.last_present, self.last_absent, self.first_seen = (
            np.full(len(self.attempts), -1, dtype=np.int64) for _ in range(3)
        )
        self._duplicated: dict[Any, Extra] = {}
        self._phantoms: dict[Any, Extra] = {}
        self._read_elements: list[Ints] = []
        self.complete = self._scan_reads(budget)
        self.duplicated = tuple(self._duplicated.values())
        self.phantoms = tuple(self._phantoms.values())

    def _scan_reads(self, budget: Budget) -> bool:
        """Process all reads.  Return False if the budget ran out."""
        for number, read in enumerate(self.reads):
            if number % _READS_PER_BUDGET_CHECK == 0 and budget.exceeded():
                return False
            self._read_elements.append(self._element_numbers(read))
            self.last_present[self._read_elements[-1]] = number
        for number in np.argsort(-self._ended):
            self.first_seen[self._read_elements[number]] = number
        present = self.first_seen >= 0
        self.known[present] = np.minimum(
            self.known[present], self._ended[self.first_seen[present]]
        )
        return self._find_last_absent(budget)

    def _element_numbers(self, read: Read) -> Ints:
        """Return the distinct element numbers of a read, and record duplicates and phantoms."""
        value = read.completion.value
        if value is not None and not isinstance(value, list | tuple):
            raise BadOperation(
                read.completion, f"a read of a set must return a list, not {value!r}"
            )
        value = value or ()
        names = (
            value
            if _PLAIN_TYPES.issuperset(map(type, value))
            else [_hashable(v) for v in value]
        )
        numbers = ints([self._numbers.get(name, -1) for name in names])
        distinct = np.unique(numbers)
        if len(distinct) != len(numbers):
            self._note_duplicates(names, read)
        has_unknown = len(distinct) > 0 and distinct[0] < 0
        distinct = distinct[1:] if has_unknown else distinct
        if has_unknown or (self._first_possible[distinct] > read.completion.index).any():
            self._note_phantoms(names, read)
        elements: Ints = distinct[self._first_attempts[distinct] < read.completion.index]
        return elements

    def _note_duplicates(self, names: Sequence[Any], read: Read) -> None:
        """Record the elements that the read returned more often than they can have been added."""
        for name, count in Counter(names).items():
            attempts = self._attempts_by_element.get(name, [])
            before = [a for a in attempts if a.invoke.index < read.completion.index]
            allowed = max(1, sum(not attempt.failed for attempt in before))
            duplicate = self._duplicated.get(name)
            if count > allowed and before and (duplicate is None or duplicate.count < count):
                self._duplicated[name] = Extra(name, read, count, attempts)

    def _note_phantoms(self, names: Sequence[Any], read: Read) -> None:
        for name in names:
            number = self._numbers.get(name, -1)
            phantom = self._phantoms.get(name)
            if (number < 0 or self._first_possible[number] >= read.completion.index) and (
                phantom is None or read.completion.index < phantom.read.completion.index
            ):
                attempts = self._attempts_by_element.get(name, [])
                self._phantoms[name] = Extra(name, read, names.count(name), attempts)

    def _find_last_absent(self, budget: Budget) -> bool:
        remaining: Ints = np.arange(len(self.attempts), dtype=np.int64)
        last_read_with: Ints = np.full(len(self.attempts), -1, dtype=np.int64)
        older_counts = np.searchsorted(self._first_attempts, self.begun)
        begun_counts = np.searchsorted(self._first_attempts, self._ended)
        for number in range(len(self.reads) - 1, -1, -1):
            if number % _READS_PER_BUDGET_CHECK == 0 and budget.exceeded():
                return False
            last_read_with[self._read_elements[number]] = number
            remaining = remaining[: np.searchsorted(remaining, older_counts[number])]
            is_present = last_read_with[remaining] == number
            self.last_absent[remaining[~is_present]] = number
            remaining = remaining[is_present]
            overlapping = np.arange(older_counts[number], begun_counts[number])
            missed = overlapping[last_read_with[overlapping] != number]
            self.last_absent[missed] = np.maximum(self.last_absent[missed], number)
        return True


def ints(values: Sequence[int]) -> Ints:
    return np.array(values, dtype=np.int64)


def _hashable(element: Any) -> Any:
    return element if type(element) in _PLAIN_TYPES else freeze(element)


# --- the verdict ------------------------------------------------------------------------------


@declare_scope("key", prefixes=True)
class SetFullChecker:
    """Every read returns each previously added element exactly once.

    ``stats`` contains the count and the first elements of each outcome, ``worst_stale``, and
    latency quantiles in seconds.  A latency runs from when an element became known to the last read
    that missed it (stable elements) or returned it (lost elements).

    Args:
        linearizable: whether a stale element is an anomaly.  The option of the same name of
            ``check`` overrides it.
    """

    def __init__(self, *, linearizable: bool = False) -> None:
        self.linearizable = linearizable

    def check(self, history: History, options: Mapping[str, Any], budget: Budget) -> Result:
        linearizable = bool(
            CheckSettings.of(options, linearizable=self.linearizable).linearizable
        )
        sets: list[_Outcomes] = []
        undecided: list[str] = []
        for key, part in history.by_key().items():
            observations = SetObservations(part, budget)
            if observations.complete:
                sets.append(_Outcomes(key, observations, history))
            else:
                undecided.append("the set" if key is None else f"key {show(key)}")
        stats = _stats(sets)
        parts = [outcomes.lost_elements() for outcomes in sets]
        parts += [outcomes.unexpected_elements() for outcomes in sets]
        anomaly_count = stats["lost_count"] + stats["duplicated_count"] + stats["phantom_count"]
        if linearizable:
            parts += [outcomes.stale_elements() for outcomes in sets]
            anomaly_count += stats["stale_count"]
        anomalies = sort_anomalies(chain(*parts))
        verdict, reason = VALID, None
        counts = _counts_text(stats)
        unread = sum(outcomes.unread for outcomes in sets)
        observed = [
            some_read(
                "kept elements",
                stats["stable_count"],
                "no read shows whether any added element was kept",
                counts,
            ),
            all_of(
                "acknowledged elements",
                stats["acknowledged_count"],
                unread,
                "had no later read, and may be lost",
            ),
        ]
        if anomaly_count:
            verdict, summary = INVALID, in_detail(anomalies[0].explanation, counts)
        elif undecided:
            verdict, reason = UNKNOWN, "budget"
            summary = ran_out_of(budget.why()).with_detail(
                f"undecided: {', '.join(undecided[:5])}"
            )
        else:
            subject = "element that was read back" if unread else "element"
            summary = summarize(f"no {subject} was lost", counts)
        result = Result.of(
            verdict,
            summary,
            reason=reason,
            anomalies=anomalies,
            stats={**stats, **total_stats(anomaly_count, len(anomalies))},
            kernel="set-full",
            assumed=("the set is linearizable, so a temporarily missing element is an anomaly",)
            if linearizable
            else (),
            undecided=tuple(undecided),
        )
        return require_observed(result, *observed)


class _Outcomes:
    """The outcome of each element of one set, in arrays indexed by element number."""

    def __init__(self, key: Any, observations: SetObservations, history: History) -> None:
        self.key, self.observations = key, observations
        self.elements, known = observations.elements, observations.known
        present, absent = observations.last_present, observations.last_absent
        # Read number -1 means no read.  It selects the sentinel, which begins before every event.
        begun = np.append(observations.begun, -1)
        missed_later = (known < NEVER) & (absent >= 0) & (begun[absent] > known)
        self.stable: Bools = (present >= 0) & (absent < present)
        self.lost: Bools = missed_later & (present < absent)
        self.stale: Bools = self.stable & missed_later
        self.unread = int(((known < NEVER) & ~self.stable & ~self.lost).sum())
        known_ns = ints([history.at(int(i)).time_ns if i < NEVER else 0 for i in known])
        begun_ns = ints([read.invoke.time_ns for read in observations.reads] + [0])
        until_stable = np.where(absent >= 0, begun_ns[absent] + 1, 0) - known_ns
        until_lost = np.where(present >= 0, begun_ns[present] + 1, 0) - known_ns
        self.stable_ns: Ints = np.where(self.stable, np.maximum(0, until_stable), 0)
        self.lost_ns: Ints = np.where(self.lost, np.maximum(0, until_lost), 0)

    def element_numbers(self, selected: Bools, order_by: Ints) -> list[int]:
        """Return the numbers of the selected elements, in descending order of ``order_by``."""
        numbers = np.flatnonzero(selected)
        return [int(n) for n in numbers[np.argsort(-order_by[numbers], kind="stable")]]

    def lost_elements(self) -> Sequence[Anomaly]:
        numbers = self.element_numbers(self.lost, -self.observations.known)
        return self._examples("lost-element", numbers, self._first_final_miss, self._lost)

    def stale_elements(self) -> Sequence[Anomaly]:
        numbers = self.element_numbers(self.stale, self.stable_ns)
        return self._examples("stale-element", numbers, self._last_miss, self._stale)

    def _examples(
        self,
        kind: str,
        numbers: Sequence[int],
        miss: Callable[[int], int],
        explain: Callable[[int], Anomaly],
    ) -> Sequence[Anomaly]:
        """Explain the first elements, and for each outcome of the add, the earliest one missed.

        ``miss`` returns the number of the read that is blamed for an element.
        """

        def group(number: int) -> Group:
            return kind, add_outcome(self._missed_attempts(number))

        earliest: dict[Group, int] = {}
        for number in sorted(numbers, key=miss):
            earliest.setdefault(group(number), number)
        listed = dict.fromkeys([*numbers[:ANOMALIES_MAX], *earliest.values()])
        return with_counts(list(map(explain, listed)), Counter(map(group, numbers)))

    def _missed_attempts(self, number: int) -> Sequence[Attempt]:
        """Return the adds of an element, except those that began after it was last missing."""
        attempts = self.observations.attempts[number]
        missed_at = self.observations.reads[self._last_miss(number)].completion.index
        return [attempt for attempt in attempts if attempt.invoke.index < missed_at] or attempts

    def _last_miss(self, number: int) -> int:
        return int(self.observations.last_absent[number])

    def _first_final_miss(self, number: int) -> int:
        """Return the read from which on a lost element was always missing."""
        observations = self.observations
        first_due = np.searchsorted(
            observations.begun, observations.known[number], side="right"
        )
        return max(int(observations.last_present[number]) + 1, int(first_due))

    def _lost(self, number: int) -> Anomaly:
        reads = self.observations.reads
        steps, ops = self._became_known(number)
        first = self._first_final_miss(number)
        missing, later = reads[first], len(reads) - first - 1
        remark = "; this was the last read"
        if later:
            later_reads = "read" if later == 1 else counted(later, "read")
            remark = f", and neither did the {later_reads} after it"
        present = int(self.observations.last_present[number])
        if present >= 0:
            invoke, end = reads[present]
            if end.index != steps[-1].op:
                element = show(self.elements[number])
                steps.append(process_step(end, f"was the last to read {element}"))
            ops += [invoke, end]
        steps.append(self._missed_step(number, missing, remark))
        ops += [*missing, *reads[self._last_miss(number)]]
        attempts = self._missed_attempts(number)
        return self._anomaly("lost-element", steps, ops, missing, attempts)

    def _stale(self, number: int) -> Anomaly:
        steps, ops = self._became_known(number)
        # All reads that began after the last miss returned the element.
        position = self._last_miss(number)
        missing, again = self.observations.reads[position : position + 2]
        text = f"started a read that returned {show(self.elements[number])}"
        steps += [self._missed_step(number, missing), process_step(again.invoke, text)]
        attempts = self._missed_attempts(number)
        return self._anomaly(
            "stale-element", steps, [*ops, *missing, *again], missing, attempts
        )

    def _missed_step(self, number: int, read: Read, remark: str = "") -> Step:
        element = show(self.elements[number])
        text = f"started a read that did not return {element}"
        return process_step(read.invoke, text + remark)

    def unexpected_elements(self) -> Sequence[Anomaly]:
        """Report elements that reads returned too often, or should not have returned at all."""
        duplicated, phantoms = self.observations.duplicated, self.observations.phantoms
        return (
            *examples_of(duplicated, _duplicate_group, self._duplicate, ANOMALIES_MAX),
            *examples_of(phantoms, _phantom_group, self._phantom, ANOMALIES_MAX),
        )

    def _duplicate(self, extra: Extra) -> Anomaly:
        attempts = "once" if len(extra.attempts) == 1 else f"{len(extra.attempts)} times"
        return self._extra("duplicate-element", extra, f", but it was added only {attempts}")

    def _phantom(self, extra: Extra) -> Anomaly:
        kind, cause = _classify_phantom(extra)
        remark = "" if cause else ", which no client tried to add"
        return self._extra(kind, extra, remark, cause)

    def _became_known(self, number: int) -> tuple[list[Step], list[Op]]:
        """Return the steps up to the one at which an element became known, and their events."""
        element, attempts = show(self.elements[number]), self._missed_attempts(number)
        for invoke, end in attempts:
            if end is not None and end.index == self.observations.known[number]:
                text = f"added {element}, and the add was acknowledged"
                return [process_step(end, text, stated_outcome=ACKNOWLEDGED)], [invoke, end]
        first = self.observations.reads[int(self.observations.first_seen[number])]
        outcome = add_outcome(attempts)
        add = attempts[0].invoke
        steps = [
            process_step(
                add,
                f"started to add {element}; {_ADD_OUTCOMES[outcome]}",
                stated_outcome=outcome,
            ),
            process_step(
                first.completion,
                f"read a set that contained {element}",
            ),
        ]
        return steps, [add, *first]

    def _extra(
        self, kind: str, extra: Extra, remark: str, cause: Step | None = None
    ) -> Anomaly:
        read = extra.read
        copies = f"{extra.count} copies of " if kind == "duplicate-element" else ""
        text = f"read a set that contained {copies}{show(extra.element)}{remark}"
        steps = [process_step(read.completion, text), *([cause] if cause else [])]
        attempted_ops = [
            op for attempt in extra.attempts[:5] for op in attempt if op is not None
        ]
        attempts = _attempts_in_question(kind, extra)
        return self._anomaly(kind, steps, [*attempted_ops, *read], read, attempts)

    def _anomaly(
        self,
        kind: str,
        steps: Sequence[Step],
        ops: Sequence[Op],
        culprit: Read,
        attempts: Sequence[Attempt],
    ) -> Anomaly:
        return anomaly_from_steps(
            kind,
            steps,
            *ops,
            key=self.key,
            culprit=culprit.completion.index,
            write_outcome=add_outcome(attempts),
        )


_ADD_OUTCOMES: Final[Mapping[str | None, str]] = {
    "acknowledged": "the add was acknowledged later",
    "failed": "the add failed",
    "unknown": "the add was never acknowledged, and its outcome is unknown",
}


def add_outcome(attempts: Sequence[Attempt]) -> WriteOutcome | None:
    """Return the outcome of the attempts to add an element, or None if there were none."""
    return outcome_of(attempt.completion for attempt in attempts) if attempts else None


def _attempts_in_question(kind: str, extra: Extra) -> Sequence[Attempt]:
    """A failed add stays the one in question, even if it was retried after the read."""
    return extra.attempts[:1] if kind == "failed-write-visible" else extra.attempts


def _duplicate_group(extra: Extra) -> Group:
    return "duplicate-element", add_outcome(extra.attempts)


def _phantom_group(extra: Extra) -> Group:
    kind, _ = _classify_phantom(extra)
    return kind, add_outcome(_attempts_in_question(kind, extra))


def _classify_phantom(extra: Extra) -> tuple[str, Step | None]:
    """Return the kind for an element that cannot have been in the set, and the step for its add."""
    if not extra.attempts:
        return "phantom-element", None
    invoke, end = extra.attempts[0]
    element = show(extra.element)
    if invoke.index > extra.read.completion.index:
        return "future-read", process_step(invoke, f"started the first add of {element}")
    error = "" if end is None or not end.error else f" ({end.error})"
    more = "" if len(extra.attempts) == 1 else ", as did every other attempt before the read"
    text = f"tried to add {element}, but the add failed{error}{more}"
    return "failed-write-visible", process_step(end or invoke, text, stated_outcome=FAILED)


def _counts_text(stats: Mapping[str, Any]) -> str:
    """Summarize the outcomes that occurred, such as ``20 elements: 19 kept, 1 never read``."""
    text = f"{counted(stats['attempt_count'], 'element')}: {stats['stable_count']:,} kept"
    if stats["stale_count"]:
        text += f" ({stats['stale_count']:,} temporarily missing)"
    others = {
        "lost": stats["lost_count"],
        "never read": stats["never_read_count"],
        "duplicated": stats["duplicated_count"],
        "unexpected": stats["phantom_count"],
    }
    return text + "".join(f", {count:,} {name}" for name, count in others.items() if count)


def _stats(sets: Sequence[_Outcomes]) -> dict[str, Any]:
    def total(outcome: str) -> int:
        return sum(int(getattr(outcomes, outcome).sum()) for outcomes in sets)

    def latencies(outcome: str) -> dict[str, float] | None:
        parts = [
            getattr(outcomes, f"{outcome}_ns")[getattr(outcomes, outcome)] for outcomes in sets
        ]
        return quantiles(np.sort(np.concatenate([ints([]), *parts])).tolist(), QUANTILES)

    attempts = [adds for outcomes in sets for adds in outcomes.observations.attempts]
    duplicated = [extra for outcomes in sets for extra in outcomes.observations.duplicated]
    phantoms = [extra for outcomes in sets for extra in outcomes.observations.phantoms]
    never_read, lost, stale = list[Any](), list[Any](), list[dict[str, Any]]()
    for outcomes in sets:
        never_read_numbers = np.flatnonzero(~(outcomes.stable | outcomes.lost))[:LISTED_MAX]
        never_read += [outcomes.elements[int(number)] for number in never_read_numbers]
        for number in outcomes.element_numbers(outcomes.lost, outcomes.lost_ns)[:LISTED_MAX]:
            lost.append(outcomes.elements[number])
        for number in outcomes.element_numbers(outcomes.stale, outcomes.stable_ns)[:LISTED_MAX]:
            element, latency_s = outcomes.elements[number], seconds(outcomes.stable_ns[number])
            stale.append({"element": element, "key": outcomes.key, "latency_s": latency_s})
    return {
        "attempt_count": len(attempts),
        "acknowledged_count": sum(any(add.acknowledged for add in adds) for adds in attempts),
        "stable_count": total("stable"),
        "lost_count": total("lost"),
        "lost": lost[:LISTED_MAX],
        "never_read_count": len(attempts) - total("stable") - total("lost"),
        "never_read": never_read[:LISTED_MAX],
        "stale_count": total("stale"),
        "stale": [row["element"] for row in stale[:LISTED_MAX]],
        "worst_stale": sorted(stale, key=lambda row: -row["latency_s"])[:WORST_MAX],
        "duplicated_count": len(duplicated),
        "duplicated": [[extra.element, extra.count] for extra in duplicated[:LISTED_MAX]],
        "phantom_count": len(phantoms),
        "phantoms": [extra.element for extra in phantoms[:LISTED_MAX]],
        "read_count": sum(len(outcomes.observations.reads) for outcomes in sets),
        "stable_latencies_s": latencies("stable"),
        "lost_latencies_s": latencies("lost"),
    }


CHECKERS = {"set": SetFullChecker}
