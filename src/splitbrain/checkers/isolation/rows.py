"""Parses transactions that insert, update, delete and select rows, and orders each row's versions.

    ["insert", [group, row], value]
    ["update", [group, row], [old, new]]
    ["delete", [group, row], old]
    ["select", condition, [[row, value], ...]]      see ``conditions``

A row is inserted once, and never gets the same value twice, so a value identifies its writer. An
update or a delete names the value that it replaces, and its transaction aborts if the row has
another value. The committed writes of a row therefore form a chain, which is its version order.

This module also reports the anomalies that need no cycle search. Most are defined in ``appends``.
These two are specific to predicates:

    PMP                 one select of a transaction returned a row, and another did not, although
                        the row matches both conditions
    predicate-mismatch  a select returned a row that does not match, or the same version twice
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Any, Final, NoReturn

import msgspec

from splitbrain.checkers.isolation.appends import (
    Appends,
    Micro,
    NoTransactions,
    Violation,
    json_excerpt,
    read_transactions,
    reject_micro,
    second_name,
)
from splitbrain.checkers.isolation.conditions import Condition, is_natural
from splitbrain.history.history import History
from splitbrain.history.op import Op

_EXAMPLE: Final = '[["select", [0, "=", 5], null], ["insert", [0, 1], 5]]'
_NUMBERS: Final = "with integers of at least 0"
_PROBLEMS: Final = {
    "insert": f'expected ["insert", [group, row], value], {_NUMBERS}',
    "update": f'expected ["update", [group, row], [old value, new value]], {_NUMBERS}',
    "delete": f'expected ["delete", [group, row], old value], {_NUMBERS}',
    "select": "the result of a successful select must be a list of [row, value] pairs of "
    "integers",
}
_NO_WRITES: Final[Mapping[int, int | None]] = {}


class Write(msgspec.Struct, gc=False):
    """An insert (``old`` is None), an update, or a delete (``new`` is None).

    Attributes:
        txn: the transaction, numbered as in ``Appends.writers``.
        micro: the index of the micro-operation in the transaction.
        is_final: whether it is the transaction's last write to the row.
    """

    row: int
    old: int | None
    new: int | None
    txn: int
    micro: int
    is_final: bool = True


class Row(msgspec.Struct, gc=False):
    """All attempts to write a row. ``by_value`` has the write that stored each value."""

    group: int
    writes: list[Write] = []
    by_value: dict[int, Write] = {}


class Select(msgspec.Struct, frozen=True, gc=False):
    """A select of a committed transaction.

    Attributes:
        result: the [row, value] pairs that it returned.
        own: the values of the rows that its transaction had already written.
    """

    txn: int
    micro: int
    condition: Condition
    result: Sequence[Sequence[int]]
    own: Mapping[int, int | None]


class Rows(Appends, kw_only=True):
    """A history of row transactions. Only the transactions and findings of ``Appends`` are used.

    Attributes:
        uncertain: the writes of each transaction whose outcome is unknown, and whose writes were
            never observed.
        vanished: the PMP findings in which the select that missed the row came later.
    """

    rows: dict[int, Row] = msgspec.field(default_factory=dict)
    selects: list[Select] = msgspec.field(default_factory=list)
    vanished: list[Violation] = msgspec.field(default_factory=list)
    uncertain: dict[int, list[Write]] = msgspec.field(default_factory=dict)


def write_of(micro: Micro) -> tuple[int, int, int | None, int | None]:
    """Return the group, the row, the old value and the new value of a write.

    >>> write_of(["delete", [0, 7], 3])
    (0, 7, 3, None)

    Raises:
        ValueError: the micro-operation is not a well-formed insert, update or delete.
    """
    match micro:
        case ["insert", [group, row], value] if is_natural(value):
            old, new = None, value
        case ["update", [group, row], [old, new]] if is_natural(old) and is_natural(new):
            pass
        case ["delete", [group, row], value] if is_natural(value):
            old, new = value, None
        case _:
            raise ValueError(micro)
    if not (is_natural(group) and is_natural(row)):
        raise ValueError(micro)
    return group, row, old, new


def gather_rows(history: History) -> Rows:
    """Parse a history of row transactions.

    Raises:
        NoTransactions: the history is malformed, or does not reveal the writer of each version.
    """
    data = Rows()
    unknown: dict[int, list[Write]] = {}
    for event, txn, micros in read_transactions(history, data, _EXAMPLE):
        writes = _record(data, event, txn, micros)
        if writes and txn >= 0 and event.type != "ok":
            unknown[txn] = writes
    for each in data.transactions:
        if each.end >= 0:
            _reject_other_steps(history.at(each.invoke), history.at(each.end))
    data.uncertain = _never_observed(data, unknown)
    first = 0
    for end, select in enumerate(data.selects, start=1):
        data.findings += _wrong_rows(data, select)
        data.findings += _wrong_result(data, select)
        if end == len(data.selects) or data.selects[end].txn != select.txn:
            data.findings += _disagreements(data, data.selects[first:end])
            first = end
    return data


# --- parsing --------------------------------------------------------------------------------------


def _record(data: Rows, event: Op, txn: int, micros: Sequence[Micro]) -> list[Write]:
    """Record the micro-operations of one transaction, and return its writes."""
    writes: list[Write] = []
    last_writes: dict[int, Write] = {}
    for index, micro in enumerate(micros):
        if type(micro) is not list or len(micro) != 3:
            _reject(event, micro)
        if micro[0] == "select":
            try:
                condition = Condition.parse(micro[1])
            except ValueError as error:
                problem = f"invalid condition {json_excerpt(micro[1])}: {error}"
                raise NoTransactions(problem, event) from None
            if event.type == "ok":
                if type(micro[2]) is not list or not all(map(_is_pair, micro[2])):
                    _reject(event, micro)
                own = {row: write.new for row, write in last_writes.items()} or _NO_WRITES
                data.selects.append(Select(txn, index, condition, micro[2], own))
            continue
        try:
            group, number, old, new = write_of(micro)
        except ValueError:
            _reject(event, micro)
        write = Write(number, old, new, txn, index)
        _add_write(data, event, group, write)
        if number in last_writes:
            last_writes[number].is_final = False
        last_writes[number] = write
        writes.append(write)
    return writes


def _add_write(data: Rows, event: Op, group: int, write: Write) -> None:
    row = data.rows.get(write.row) or data.rows.setdefault(write.row, Row(group))
    if row.group != group:
        raise NoTransactions(
            f"row {write.row} is in group {group} here, but in group {row.group} in an earlier "
            "event. Use each row number in only one group",
            event,
        )
    if write.old is None and any(other.old is None for other in row.writes):
        raise NoTransactions(
            f"row {write.row} is inserted twice. Use a new row number for each insert, even "
            "if an earlier insert failed",
            event,
        )
    if write.new is not None and row.by_value.setdefault(write.new, write) is not write:
        raise NoTransactions(
            f"the value {write.new} is written to row {write.row} twice. Write each value to a "
            "row only once, so that the checker can determine which transaction wrote it",
            event,
        )
    row.writes.append(write)


def _is_pair(pair: Any) -> bool:
    return type(pair) is list and len(pair) == 2 and type(pair[0]) is type(pair[1]) is int


def _reject(event: Op, micro: Any) -> NoReturn:
    reject_micro(event, micro, _PROBLEMS, "the predicate model")


def _reject_other_steps(invoke: Op, end: Op) -> None:
    """Reject a completion whose writes differ from those that were invoked."""
    if type(invoke.value) is list:
        for asked, done in zip(invoke.value, end.value, strict=False):
            if done[0] != "select" and asked != done:
                raise NoTransactions(
                    f"the invocation has {json_excerpt(asked)}, but the completion has "
                    f"{json_excerpt(done)}",
                    end,
                )


def _never_observed(data: Rows, unknown: dict[int, list[Write]]) -> dict[int, list[Write]]:
    """Remove the transactions that committed: one of their values was returned or replaced."""
    if not unknown:
        return unknown
    observed = [(row, value) for select in data.selects for row, value in select.result]
    observed += (
        (number, write.old)
        for number, row in data.rows.items()
        for write in row.writes
        if write.old is not None and write.txn >= 0 and write.txn not in unknown
    )
    for number, value in observed:  # the list grows during the loop
        write = data.rows[number].by_value.get(value) if number in data.rows else None
        if write is not None and write.txn in unknown:
            writes = unknown.pop(write.txn)
            observed += ((each.row, each.old) for each in writes if each.old is not None)
    return unknown


# --- anomalies of single transactions -------------------------------------------------------------


def _wrong_rows(data: Rows, select: Select) -> Iterator[Violation]:
    """Yield the rows that a select must not have returned."""
    txn, condition, own = select.txn, select.condition, select.own
    for number, value in select.result:
        row = data.rows.get(number)
        write = row.by_value.get(value) if row else None
        problems: list[tuple[str, tuple[int, ...], str]] = []
        if not condition.matches(value) or (row and row.group != condition.group):
            problems.append(("predicate-mismatch", (txn,), "that row does not match"))
        if write is None:
            problems.append(("garbage-read", (txn,), "no transaction wrote that value"))
        elif write.txn < 0:
            problems.append(("G1a", (txn, write.txn), "T2, which wrote that value, failed"))
        elif write.txn == txn and write.micro > select.micro:
            problems.append(("future-read", (txn,), "it wrote that value only afterwards"))
        elif write.txn != txn and not write.is_final:
            text = "T2 changed that row again before it committed"
            problems.append(("G1b", (txn, write.txn), text))
        if own.get(number, value) != value:
            state = "deleted the row" if own[number] is None else f"set v = {own[number]}"
            problems.append(("internal", (txn,), f"it had already {state} itself"))
        for kind, txns, text in problems:
            yield Violation(kind, number, txns, f"{_got(select, number, value)}, but {text}")


def _wrong_result(data: Rows, select: Select) -> Iterator[Violation]:
    """Yield the versions that a select returned twice, and its own rows that it missed."""
    txn, condition, own = select.txn, select.condition, select.own
    if len({number for number, _ in select.result}) < len(select.result):
        pairs: set[tuple[int, int]] = set()
        for number, value in select.result:
            if (number, value) in pairs:
                text = f"{_got(select, number, value)} twice"
                yield Violation("predicate-mismatch", number, (txn,), text)
            pairs.add((number, value))
    for number, own_value in own.items():
        is_expected = data.rows[number].group == condition.group and condition.matches(
            own_value
        )
        if is_expected and all(number != other for other, _ in select.result):
            text = (
                f"T1 set row {number} to v = {own_value}, but its later select WHERE "
                f"{condition} did not return that row"
            )
            yield Violation("internal", number, (txn,), text)


def _got(select: Select, row: int, value: int) -> str:
    return f"T1 selected WHERE {select.condition} and got row {row} with v = {value}"


def _disagreements(data: Rows, selects: Sequence[Select]) -> Iterator[Violation]:
    """Yield each row on which the selects of one transaction disagree, apart from its own rows."""
    seen: dict[int, tuple[int, Select]] = {}
    reported: set[int] = set()
    for select in selects:
        for row, value in select.result:
            if row in select.own or row in reported:
                continue
            first_value = seen.setdefault(row, (value, select))[0]
            if first_value != value:
                reported.add(row)
                text = (
                    f"{_got(select, row, value)}, but it had already read that row with "
                    f"v = {first_value}"
                )
                yield Violation("internal", row, (select.txn,), text)
    if len(selects) < 2:
        return
    for select in reversed(selects):
        condition, returned = select.condition, {row for row, _ in select.result}
        for row, (value, other) in seen.items():
            if row in returned or row in select.own or row in reported:
                continue
            if other.condition.group == condition.group and condition.matches(value):
                reported.add(row)
                when = "earlier" if select.micro < other.micro else "later"
                text = (
                    f"{_got(other, row, value)}, but its {when} select WHERE {condition} did "
                    "not return that row, although the row matches"
                )
                finding = Violation("PMP", row, (select.txn,), text)
                if when == "later":
                    data.vanished.append(finding)
                yield finding


# --- version order --------------------------------------------------------------------------------


class Chains(msgspec.Struct, kw_only=True):
    """The version order of all rows, given a set of committed transactions.

    Attributes:
        versions: the committed versions of each row in order, without intermediate ones. A row is
            omitted if its writes do not form one chain.
        replaced: each committed write whose predecessor is known, after that predecessor.
        findings: the anomalies among the writes.
        is_complete: whether the writes of every row form one chain.
    """

    versions: dict[int, list[Write]] = {}
    replaced: list[tuple[Write, Write]] = []
    findings: list[Violation] = []
    is_complete: bool = True


def order_versions(data: Rows, absent: Collection[int]) -> Chains:
    """Order the writes of all transactions that neither failed nor are in ``absent``."""
    chains = Chains()
    for number, row in data.rows.items():
        writes = [write for write in row.writes if write.txn >= 0 and write.txn not in absent]
        successors: dict[int | None, Write] = {}
        for write in writes:
            rival = successors.setdefault(write.old, write)
            if rival is not write:
                chains.findings.append(_fork(rival, write))
            if write.old is not None:
                _link(chains, row.by_value.get(write.old), write, absent)
        chain = [successors[None]] if None in successors else []
        while chain and chain[-1].new is not None and chain[-1].new in successors:
            chain.append(successors[chain[-1].new])
        if len(chain) < len(writes):
            chains.is_complete = False
        elif chain:
            chains.versions[number] = [write for write in chain if write.is_final]
    return chains


def _fork(first: Write, second: Write) -> Violation:
    version = f"the value {first.old} of row {first.row}"
    if first.txn == second.txn:
        return Violation("internal", first.row, (first.txn,), f"T1 replaced {version} twice")
    text = f"T1 and T2 both replaced {version}, so one of them missed the other's write"
    return Violation("lost-update", first.row, (first.txn, second.txn), text)


def _link(
    chains: Chains, previous: Write | None, write: Write, absent: Collection[int]
) -> None:
    """Record that a write replaced a previous one, and report it if that was not possible."""
    kind, txns, text = "", (write.txn, *([previous.txn] if previous else [])), ""
    if previous is None:
        kind, text = "garbage-read", "no transaction wrote that value"
    elif previous.txn < 0 or previous.txn in absent:
        writer = second_name(write.txn, previous.txn)
        kind, text = "dirty-update", f"{writer}, which wrote that value, failed"
    elif previous.txn != write.txn:
        chains.replaced.append((previous, write))
        if not previous.is_final:
            kind, text = "G1b", "T2 changed that row again before it committed"
    elif previous.micro >= write.micro:
        kind, text = "future-read", "it had not yet written that value"
    if kind:
        text = f"T1 replaced the value {write.old} of row {write.row}, but {text}"
        chains.findings.append(Violation(kind, write.row, txns, text))
