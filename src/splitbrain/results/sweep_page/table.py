"""The table of a sweep's calls against its faults, and the lists of its other attempts."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from typing import Final, TypeVar

import msgspec

from splitbrain.results.attempts import FAULT_NOUNS, with_article
from splitbrain.results.stored_sweeps import Trial, steps_of, trials_of
from splitbrain.results.sweeps import PlannedFault, SweepRecord, SweptCall

_T = TypeVar("_T")
ROWS_MAX: Final = 400
_LISTED_MAX, _CELL_MAX = 100, 4
_STATUSES: Final = ("failed", "unconfirmed", "error", "missed", "passed", "not run")
"""In the order in which a table that is too long keeps them."""


class CallRow(msgspec.Struct, frozen=True):
    """A call.

    Attributes:
        cells: for each fault, the trials whose last fault it is.
        after: the earlier faults of those trials.
    """

    call: SweptCall
    cells: Mapping[str, list[Trial]]
    after: dict[str, None]


class Table(msgspec.Struct, frozen=True, kw_only=True):
    """What a sweep has tried.

    Attributes:
        columns: the heading of each fault.
        counts: the number of trials with each status, apart from the recordings.
        troubles: the trials that have run but not passed, each with its steps.
    """

    columns: Mapping[str, str]
    rows: Sequence[CallRow]
    omitted_rows: int
    counts: Mapping[str, int]
    orders: Sequence[Trial]
    omitted_orders: int
    troubles: Sequence[tuple[Trial, Sequence[str]]]
    omitted_troubles: int


def table_of(record: SweepRecord) -> Table:
    """Build the table. Its size is bounded, and the rows with failures are kept first."""
    trials = trials_of(record)
    planned = [it for it in trials if it.decisive.faults or it.decisive.order]
    last_faults = (fault.fault for it in planned for fault in it.decisive.faults[-1:])
    columns = {name: _noun(name) for name in (*record.faults, *last_faults)}
    rows = [CallRow(call, {name: [] for name in columns}, {}) for call in record.calls]
    for trial in sorted(planned, key=_rank):
        faults = trial.decisive.faults
        # Calls that differ only in their reply share the point before their request.
        candidates = _at(rows, faults[-1]) if faults else []
        exact = [row for row in candidates if row.call.is_recovery == (len(faults) > 1)]
        for row in exact or candidates:
            if len(cell := row.cells[faults[-1].fault]) < _CELL_MAX:
                cell.append(trial)
                row.after.update(dict.fromkeys(_describe(it, record) for it in faults[:-1]))
    orders = [trial for trial in planned if trial.decisive.order]
    troubles = [trial for trial in trials if trial.status not in ("passed", "not run")]
    counts = Counter(trial.status for trial in planned)
    return Table(
        columns=columns,
        rows=_best(rows, _row_rank, ROWS_MAX),
        omitted_rows=max(0, len(rows) - ROWS_MAX),
        counts={status: counts[status] for status in _STATUSES if counts[status]},
        orders=_best(orders, _rank, ROWS_MAX),
        omitted_orders=max(0, len(orders) - ROWS_MAX),
        troubles=[(it, steps_of(it.decisive)) for it in _best(troubles, _rank, _LISTED_MAX)],
        omitted_troubles=max(0, len(troubles) - _LISTED_MAX),
    )


def _noun(fault: str) -> str:
    return FAULT_NOUNS.get(fault, (fault,))[0]


def _at(items: Sequence[_T], fault: PlannedFault) -> list[_T]:
    return [items[n] for n in fault.calls if 0 <= n < len(items)]


def _describe(fault: PlannedFault, record: SweepRecord) -> str:
    names = (f"{it.caller} \u2192 {it.callee} {it.shape}" for it in _at(record.calls, fault))
    return f"{with_article(_noun(fault.fault))} at {next(names, fault.at)}"


def _rank(trial: Trial) -> int:
    return _STATUSES.index(trial.status)


def _row_rank(row: CallRow) -> int:
    ranks = (_rank(trial) for cell in row.cells.values() for trial in cell)
    return min(ranks, default=len(_STATUSES))


def _best(items: Sequence[_T], rank: Callable[[_T], int], limit: int) -> list[_T]:
    """Return the items with the lowest ranks, in their original order."""
    positions = sorted(range(len(items)), key=lambda n: rank(items[n]))[:limit]
    return [items[n] for n in sorted(positions)]
