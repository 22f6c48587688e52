"""The table of a sweep's calls against its faults, and the lists of its other attempts."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Final, TypeVar, get_args

import msgspec

from splitbrain.checkers.runs.attempts import BEFORE_ACTION
from splitbrain.results.attempts import FAULT_NOUNS, with_article
from splitbrain.results.stored_sweeps import (
    BEYOND,
    NOT_RUN,
    UNDECIDED,
    StoredTrial,
    steps_of,
    trials_of,
)
from splitbrain.results.suite_sweeps import SiteResult, SweptSite
from splitbrain.results.sweeps import DEPTHS, PlannedFault, SweepRecord, SweptCall
from splitbrain.results.text import and_list, plural

_T = TypeVar("_T")
ROWS_MAX: Final = 400
_LISTED_MAX: Final = 100
_CELL_MAX: Final = 4
_OPEN_ROWS_MAX: Final = 40
_TROUBLES: Final = ("failed", "unconfirmed", "error", "missed", UNDECIDED)
_STATUSES: Final = (*_TROUBLES, "passed", NOT_RUN, BEYOND)
"""In the order in which a table that is too long keeps them."""
_TROUBLED: Final = "at which an attempt did not pass"
_PASSED: Final = "at which every attempt that ran has passed"
_NOT_RUN: Final = "whose attempts did not run"
_UNPLANNED: Final = "for which no fault was planned"
_PARTS: Final = (_TROUBLED, _PASSED, _NOT_RUN, _UNPLANNED)
"""They are followed by one part for each reason to skip a call, as the verdict counts them."""
_FILE_NOTICES: Final = ("log-file", "outside-file", "outside-database", "mapped-file")


class CallRow(msgspec.Struct, frozen=True):
    """A call.

    Attributes:
        cells: for each fault, the trials whose last fault it is.
        after: the earlier faults of those trials.
    """

    call: SweptCall
    cells: Mapping[str, list[StoredTrial]]
    after: dict[str, None]


class TablePart(msgspec.Struct, frozen=True, kw_only=True):
    """Some of the table's rows.

    Attributes:
        heading: such as "3 calls whose attempts did not run". A skipped row can stand for several.
        omitted: the number of further rows.
    """

    heading: str
    rows: Sequence[CallRow]
    omitted: int
    is_open: bool

    @property
    def faults(self) -> set[str]:
        """The faults that need a column, because they were planned for one of the rows."""
        rows = (row for row in self.rows if not row.call.skipped)
        return {fault for row in rows for fault, cell in row.cells.items() if cell}


class SweepTable(msgspec.Struct, frozen=True, kw_only=True):
    """What a sweep has tried.

    Attributes:
        columns: the heading of each fault.
        counts: the number of trials with each status, apart from the recordings.
        depths: those numbers for each depth. Older sweeps have none.
        attempts: the number of all attempts, and what they were for.
        between_actions: the trials whose fault precedes an action, each with its step.
        orders: the trials of a race that have run.
        troubles: the trials that have run but not passed, each with its steps.
        disturbed: how many trials did not pass beside others, but passed alone.
    """

    columns: Mapping[str, str]
    parts: Sequence[TablePart]
    counts: Mapping[str, int]
    depths: Mapping[str, Counter[str]]
    attempts: str
    between_actions: Sequence[tuple[StoredTrial, str]]
    orders: Sequence[StoredTrial]
    omitted_orders: int
    remaining_orders: int
    troubles: Sequence[tuple[StoredTrial, Sequence[str]]]
    omitted_troubles: int
    disturbed: int


def table_of(record: SweepRecord) -> SweepTable:
    """Build the table. Its size is bounded, and the rows with failures are kept first."""
    trials = trials_of(record)
    planned = [trial for trial in trials if trial.decisive.faults or trial.decisive.order]
    last_faults = (
        trial.decisive.faults[-1].fault for trial in planned if trial.decisive.faults
    )
    columns = {name: _noun(name) for name in (*record.faults, *last_faults)}
    rows = [CallRow(call, {name: [] for name in columns}, {}) for call in record.calls]
    for trial in sorted(planned, key=_rank):
        if not trial.decisive.faults:
            continue
        *earlier_faults, last_fault = trial.decisive.faults
        # Calls that differ only in their reply share the point before their request.
        candidates = _at(rows, last_fault)
        exact = [row for row in candidates if row.call.is_recovery == bool(earlier_faults)]
        for row in exact or candidates:
            cell = row.cells[last_fault.fault]
            if len(cell) < _CELL_MAX:
                cell.append(trial)
                row.after.update(
                    dict.fromkeys(_describe(fault, record) for fault in earlier_faults)
                )
    orders = [trial for trial in planned if trial.decisive.order and trial.has_run]
    between = [
        trial
        for trial in planned
        if any(fault.at.startswith(BEFORE_ACTION) for fault in trial.decisive.faults)
    ]
    troubles = [trial for trial in trials if trial.status in _TROUBLES]
    counts = Counter(trial.status for trial in planned)
    depths: dict[str, Counter[str]] = {
        depth: Counter(trial.status for trial in planned if trial.depth == depth)
        for depth in DEPTHS
    }
    return SweepTable(
        columns=columns,
        parts=list(_parts(rows)),
        counts={status: counts[status] for status in _STATUSES if counts[status]},
        depths=depths if any(depths.values()) else {},
        attempts=_attempts_text(record, [trial for trial in planned if trial.has_run]),
        between_actions=[
            (trial, ", ".join(steps_of(trial.decisive)))
            for trial in _best(between, _rank, ROWS_MAX)
        ],
        orders=_best(orders, _rank, ROWS_MAX),
        omitted_orders=max(0, len(orders) - ROWS_MAX),
        remaining_orders=sum(bool(trial.decisive.order) for trial in planned) - len(orders),
        troubles=[
            (trial, steps_of(trial.decisive)) for trial in _best(troubles, _rank, _LISTED_MAX)
        ],
        omitted_troubles=max(0, len(troubles) - _LISTED_MAX),
        disturbed=sum(map(_was_disturbed, planned)),
    )


def site_rows(record: SweepRecord) -> list[SweptSite]:
    """Return the call sites with their troubles first, but no variant that is beyond the depth."""
    order = (*get_args(SiteResult), NOT_RUN, BEYOND)

    def rank(site: SweptSite) -> int:
        return min(map(order.index, site.results.values()), default=len(order))

    rows = (
        site for site in record.sites if not site.variant or rank(site) < order.index(BEYOND)
    )
    return sorted(rows, key=rank)


def site_columns(record: SweepRecord) -> dict[str, str]:
    """Return the heading of each fault that applies to any call site."""
    planned = {fault for site in record.sites for fault in site.results}
    return {fault: _noun(fault) for fault in record.faults if fault in planned}


def _was_disturbed(trial: StoredTrial) -> bool:
    first = trial.attempts[0]
    return trial.status == "passed" and first.is_parallel and first.result != "passed"


def _attempts_text(record: SweepRecord, made: Sequence[StoredTrial]) -> str:
    """Account for the difference between the number of attempts and the number of faults."""
    total = len(record.attempts)
    recordings = sum(not (attempt.faults or attempt.order) for attempt in record.attempts)
    with_faults = sum(bool(trial.decisive.faults) for trial in made)
    repetitions = total - recordings - len(made)
    parts = [
        (recordings, f"{recordings:,} without faults"),
        (with_faults, f"{with_faults:,} with faults"),
        (
            len(made) - with_faults,
            f"{len(made) - with_faults:,} with another order of the race",
        ),
        (repetitions, plural(repetitions, "repetition")),
    ]
    purposes = and_list([text for number, text in parts if number])
    return f"{plural(total, 'attempt')}: {purposes}" if total else "no attempt"


def _parts(rows: Sequence[CallRow]) -> Iterator[TablePart]:
    groups: dict[str, list[CallRow]] = {name: [] for name in _PARTS}
    for row in rows:
        groups.setdefault(_part_of(row), []).append(row)
    for name, members in groups.items():
        if members:
            is_short = len(members) <= _OPEN_ROWS_MAX
            yield TablePart(
                heading=f"{_count_text(members)} {name}",
                rows=_best(members, _row_rank, ROWS_MAX),
                omitted=max(0, len(members) - ROWS_MAX),
                is_open=name == _TROUBLED or (name == _PASSED and is_short),
            )


def _count_text(rows: Sequence[CallRow]) -> str:
    if all(row.call.protocol in _FILE_NOTICES for row in rows):
        return f"the changes to {plural(len(rows), 'file')}"
    return plural(sum(row.call.count if row.call.skipped else 1 for row in rows), "call")


def _part_of(row: CallRow) -> str:
    if row.call.skipped:
        return row.call.skipped
    statuses = {trial.status for cell in row.cells.values() for trial in cell}
    if statuses.intersection(_TROUBLES):
        return _TROUBLED
    if "passed" in statuses:
        return _PASSED
    return _NOT_RUN if statuses else _UNPLANNED


def _noun(fault: str) -> str:
    if fault not in FAULT_NOUNS:
        return fault
    singular, _ = FAULT_NOUNS[fault]
    return singular


def _at(items: Sequence[_T], fault: PlannedFault) -> list[_T]:
    return [items[n] for n in fault.calls if 0 <= n < len(items)]


def _describe(fault: PlannedFault, record: SweepRecord) -> str:
    names = (
        f"{call.caller} \u2192 {call.callee} {call.shape}" for call in _at(record.calls, fault)
    )
    return f"{with_article(_noun(fault.fault))} at {next(names, fault.at)}"


def _rank(trial: StoredTrial) -> int:
    return _STATUSES.index(trial.status)


def _row_rank(row: CallRow) -> int:
    ranks = (_rank(trial) for cell in row.cells.values() for trial in cell)
    return min(ranks, default=len(_STATUSES))


def _best(items: Sequence[_T], rank: Callable[[_T], int], limit: int) -> list[_T]:
    """Return the items with the lowest ranks, in their original order."""
    positions = sorted(range(len(items)), key=lambda n: rank(items[n]))[:limit]
    return [items[n] for n in sorted(positions)]
