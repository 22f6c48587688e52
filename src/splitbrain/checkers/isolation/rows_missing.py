"""Counts the acknowledged writes of rows that the last selects do not reflect.

An absent row does not reveal which version a select read. The count assumes the version that reflects
the most writes, so that a row which merely stopped matching the condition is not reported as missing.
"""

from __future__ import annotations

from collections import defaultdict

from splitbrain.checkers.isolation.rows import Row, Rows, Select, Write


def count_missing_rows(data: Rows) -> int:
    """Count the writes that were acknowledged before the last select that should show them.

    A write counts only if it is missing whichever version of its row that select read.
    """
    selects: dict[int, list[Select]] = defaultdict(list)
    for select in data.selects:
        selects[select.condition.group].append(select)
    return sum(_count(data, number, selects[row.group]) for number, row in data.rows.items())


def _count(data: Rows, number: int, selects: list[Select]) -> int:
    row = data.rows[number]
    txns = data.transactions
    writes = [write for write in row.writes if write.txn >= 0 and write.is_final]
    for select in reversed(selects):
        due = [write for write in writes if 0 <= txns[write.txn].end < txns[select.txn].invoke]
        if not due:
            break
        if number in select.own:
            continue
        values = [value for other, value in select.result if other == number]
        matches = select.condition.matches
        last = due[-1]
        if values:
            versions = [row.by_value.get(values[0])]
        elif matches(last.new) or (last.new is None and matches(last.old)):
            # The row is absent, so the select read no version, or one that does not match.
            versions = [None, *(write for write in writes if not matches(write.new))]
        else:
            continue  # this select would not show the last write anyway
        writers = {write.txn for write in due}
        return min(len(writers - _writers_up_to(row, version)) for version in versions)
    return 0


def _writers_up_to(row: Row, version: Write | None) -> set[int]:
    """Return the writers of a version and of those that it replaced."""
    writers: dict[int | None, int] = {}
    while version is not None and version.new not in writers:
        writers[version.new] = version.txn
        version = None if version.old is None else row.by_value.get(version.old)
    return set(writers.values())
