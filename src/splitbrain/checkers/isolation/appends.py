"""Transactions over lists: who appended each element, and which version each read observed.

An element is appended once, so a read identifies the writers.  All reads of a key are prefixes of one
list, so the longest read gives the version order.  Elements that it misses come later, in an unknown
order.  These anomalies of single reads are reported here:

    G1a                 a read of an element whose transaction failed
    G1b                 a read of an intermediate state of another transaction
    internal            a read that contradicts earlier reads or appends of its own transaction
    future-read         a read of an element that its own transaction appends only later
    garbage-read        a read of an element that nobody appended
    duplicate-elements  a read that holds an element twice
    incompatible-order  two reads of which neither is a prefix of the other, or appends of one
                        transaction in another order than it made them
    dirty-update        a committed append on top of one whose transaction failed
    lost-update         an append after a read of the key that missed another transaction's append
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from functools import cached_property
from typing import Any, Final, NamedTuple, NoReturn

import msgspec

from splitbrain.checkers.transactions.transactions import OTHER
from splitbrain.errors import RequestError
from splitbrain.history.history import History
from splitbrain.history.op import NEMESIS, Op

Micro = Sequence[Any]
"""``["append", key, element]`` or ``["r", key, elements]``."""

_NOBODY: Final = -1
_KEY_TYPES: Final[dict[type, str]] = {int: "a number", str: "text"}
_ELEMENT_TYPES: Final = (int, str, float)
_PROBLEMS: Final = {"append": "append numbers or text", "r": "a read must hold a list or null"}


class NoTransactions(RequestError):
    """The history does not consist of list transactions; ``op`` is the event that shows it, or None."""

    def __init__(self, problem: str, op: Op | None = None) -> None:
        super().__init__(problem if op is None else f"event {op.index}: {problem}")
        self.op = op
        self.problem = problem


class Violation(msgspec.Struct, frozen=True):
    """One anomaly of single reads.

    ``words`` refers to the transactions by their index in ``transactions``, as ``{0}``.  They are
    numbered as in ``Appends.writers``.
    """

    kind: str
    key: Any
    transactions: tuple[int, ...]
    words: str


class Transaction(msgspec.Struct, frozen=True, gc=False):
    """A transaction that committed or may have committed.

    Attributes:
        invoke: index of its invocation.
        end: index of its completion; -1 if the outcome is unknown.
        micros: its micro-operations; the reads of one with unknown outcome hold no values.
    """

    invoke: int
    end: int
    process: int
    micros: Sequence[Micro]


class Appends(msgspec.Struct, kw_only=True):
    """A history as columns.

    Attributes:
        transactions: those that committed or may have; a transaction's number is its index here.
        failed: the invocations of failed transactions.
        writers: the number of the transaction that appended each element, by key and element; if it
            failed, -2 minus its index in ``failed``.
        orders: the elements of each key in version order.
        conflicting: the elements of reads that contradict this order, by key.
        read_by: of each read of a committed transaction the number of that transaction,
        read_key: the key,
        read_to: and how many elements of its order were visible; -1 if the read contradicts the order.
        last_elements: the last element of each read that contradicts the order, by the read's index.
        updates: indexes of reads after which the same transaction appended to the key.
        findings: anomalies of single reads.
    """

    transactions: list[Transaction] = []
    failed: list[Op] = []
    writers: dict[Any, dict[Any, int]] = {}
    orders: dict[Any, Sequence[Any]] = {}
    conflicting: dict[Any, set[Any]] = {}
    read_by: list[int] = []
    read_key: list[Any] = []
    read_to: list[int] = []
    last_elements: dict[int, Any] = {}
    updates: list[int] = []
    findings: list[Violation] = []


def gather_appends(history: History) -> Appends:
    """Read a history.

    Raises:
        NoTransactions: it has no such transactions, or an element was appended twice to one key.
    """
    return _Reader(history).read()


class _Reader:
    def __init__(self, history: History) -> None:
        self._history = history
        self._appends = Appends()
        self._reads: list[Sequence[Any]] = []
        self._next_appended: dict[Any, dict[Any, Any]] = {}
        """The next element that the same transaction appended, by key and element."""

    def read(self) -> Appends:
        last_access: dict[Any, int] = {}
        key_type: type = object
        example = '[["append", 3, 5], ["r", 3, null]]'
        for event, txn, micros in read_transactions(self._history, self._appends, example):
            key_type = self._record(event, txn, micros, last_access, key_type)
        try:
            self._order_versions()
            self._match_reads_to_versions()
        except TypeError:  # an element cannot be a list or an object
            self._refuse_nested()
            raise
        self._find_reordered_appends()
        self._find_lost_updates()
        return self._appends

    # --- transactions -------------------------------------------------------------------------

    def _record(
        self,
        event: Op,
        txn: int,
        micros: Sequence[Micro],
        last_access: dict[Any, int],
        key_type: type,
    ) -> type:
        """Record one transaction; ``last_access`` has the last transaction that accessed each key."""
        appends = self._appends
        committed, first_read, repeats_any_key = event.type == "ok", len(appends.read_by), False
        for micro in micros:
            if type(micro) is not list or len(micro) != 3:
                refuse(event, micro, _PROBLEMS, "list-append")
            f, key, value = micro
            if type(key) is not key_type:
                key_type = check_key_type(event, key, key_type)
            repeats_key = last_access.get(key) == txn
            if repeats_key:
                repeats_any_key = True
            else:
                last_access[key] = txn
            if f == "append" and type(value) in _ELEMENT_TYPES:
                writers = appends.writers.get(key) or appends.writers.setdefault(key, {})
                if value in writers:
                    raise NoTransactions(
                        f"{shown(value)} is appended to key {shown(key)} a second time; writers can "
                        "only be identified if each element is appended once to a key",
                        event,
                    )
                writers[value] = txn
            elif f == "r" and (value is None or type(value) is list):
                if committed:
                    elements: Sequence[Any] = value or ()
                    if repeats_key:
                        elements = self._without_own_appends(txn, key, elements)
                    appends.read_by.append(txn)
                    appends.read_key.append(key)
                    self._reads.append(elements)
            else:
                refuse(event, micro, _PROBLEMS, "list-append")
        if repeats_any_key:
            self._check_repeated_accesses(txn, micros, first_read, committed=committed)
        return key_type

    def _without_own_appends(
        self, txn: int, key: Any, elements: Sequence[Any]
    ) -> Sequence[Any]:
        """A read without the reader's own appends: another transaction may commit before them."""
        writers, end = self._appends.writers.get(key, {}), len(elements)
        while (
            end
            and type(last := elements[end - 1]) in _ELEMENT_TYPES
            and writers.get(last) == txn
        ):
            end -= 1
        return elements[:end]

    def _refuse_nested(self) -> None:
        appends = self._appends
        for txn, key, elements in zip(
            appends.read_by, appends.read_key, self._reads, strict=True
        ):
            if any(isinstance(element, list | dict) for element in elements):
                raise NoTransactions(
                    f"a read of key {shown(key)} holds something that is neither number nor text",
                    self._history.at(appends.transactions[txn].end),
                ) from None

    def _check_repeated_accesses(
        self, txn: int, micros: Sequence[Micro], read: int, *, committed: bool
    ) -> None:
        """Check a transaction that accesses a key repeatedly; ``read`` is its first read."""
        state: dict[Any, tuple[bool, list[Any]]] = {}
        last_append: dict[Any, Any] = {}
        last_read: dict[Any, int] = {}
        for f, key, value in micros:
            is_complete, expected = state.get(key, (False, []))
            if f == "append":
                if key in last_append:
                    self._next_appended.setdefault(key, {})[last_append[key]] = value
                last_append[key] = value
                if key in last_read:
                    self._appends.updates.append(last_read.pop(key))
                state[key] = (is_complete, [*expected, value])
            elif committed:
                elements = list(value or ())
                if (is_complete or expected) and elements != expected:
                    expected_text = shown(expected)
                    if not is_complete:
                        expected_text = f"a list that ends with {expected_text}"
                    if is_complete or elements[-len(expected) :] != expected:
                        text = (
                            f"{{0}} read key {key} as {shown(elements)}, but after its own earlier "
                            f"reads and appends it must see {expected_text}"
                        )
                        self._add_finding("internal", key, (txn,), text)
                state[key] = (True, elements)
                last_read[key] = read
                read += 1
        later_appends: dict[Any, list[Any]] = {}
        for f, key, value in reversed(micros) if committed else ():
            if f == "append":
                later_appends.setdefault(key, []).append(value)
                continue
            future_elements = [
                element for element in later_appends.get(key, ()) if value and element in value
            ]
            if future_elements:
                text = (
                    f"{{0}} read {shown(future_elements[-1])} in key {key} and appended it only "
                    "later"
                )
                self._add_finding("future-read", key, (txn,), text)

    # --- versions -----------------------------------------------------------------------------

    def _order_versions(self) -> None:
        keys, orders = self._appends.read_key, self._appends.orders
        for key, elements in zip(keys, self._reads, strict=True):
            if len(elements) > len(orders.get(key, ())):
                orders[key] = elements
        distinct_orders = {
            key: _without_duplicates(elements) for key, elements in orders.items()
        }
        keys_with_duplicates = {
            key for key, order in distinct_orders.items() if len(order) < len(orders[key])
        }
        if keys_with_duplicates:  # without duplicates another read may be longer
            for key, elements in zip(keys, self._reads, strict=True):
                if key in keys_with_duplicates and len(elements) > len(distinct_orders[key]):
                    distinct_orders[key] = max(
                        distinct_orders[key], _without_duplicates(elements), key=len
                    )
            orders.update({key: distinct_orders[key] for key in keys_with_duplicates})

    @cached_property
    def _longest_readers(self) -> dict[Any, int]:
        """A transaction that read the whole version order, for each key."""
        appends, readers = self._appends, dict[Any, int]()
        for reader, key, elements in zip(
            appends.read_by, appends.read_key, self._reads, strict=True
        ):
            order = appends.orders.get(key, ())
            is_candidate = key not in readers and len(elements) >= len(order)
            if is_candidate and _without_duplicates(elements) == list(order):
                readers[key] = reader
        return readers

    def _match_reads_to_versions(self) -> None:
        """Find the version that each read observed, and anomalies of these reads."""
        appends = self._appends
        first_uncommitted = {
            key: next(
                (
                    position
                    for position, element in enumerate(order)
                    if writers.get(element, _NOBODY) < 0
                ),
                len(order),
            )
            for key, order in appends.orders.items()
            for writers in [appends.writers.get(key, {})]
        }
        read_to = appends.read_to
        for read, (key, elements) in enumerate(zip(appends.read_key, self._reads, strict=True)):
            length = len(elements)
            if not length:
                read_to.append(0)
                continue
            if elements == appends.orders[key][:length]:
                read_to.append(length)
                if first_uncommitted[key] < length:
                    self._find_uncommitted_reads(read, key, elements)
            else:
                read_to.append(-1)
                appends.last_elements[read] = elements[-1]
                self._find_incompatible_order(read, key, elements)
                self._find_uncommitted_reads(read, key, elements)
            if key in self._next_appended and elements[-1] in self._next_appended[key]:
                reader, writer = appends.read_by[read], appends.writers[key][elements[-1]]
                if writer >= 0 and writer != reader:  # a failed one is G1a
                    text = (
                        f"{{0}} read key {key} up to {shown(elements[-1])}, after which {{1}} "
                        f"appended {shown(self._next_appended[key][elements[-1]])} "
                        "in the same transaction"
                    )
                    self._add_finding("G1b", key, (reader, writer), text)
        for key, start in first_uncommitted.items():
            if start < len(appends.orders[key]):
                self._find_dirty_updates(key, start)

    def _find_uncommitted_reads(self, read: int, key: Any, elements: Sequence[Any]) -> None:
        reader, writers = self._appends.read_by[read], self._appends.writers.get(key, {})
        first_elements: dict[str, Any] = {}
        for element in elements:
            writer = writers.get(element, _NOBODY)
            if writer < 0:
                first_elements.setdefault(
                    "garbage-read" if writer == _NOBODY else "G1a", element
                )
        for kind, element in first_elements.items():
            text = f"{{0}} read {shown(element)} in key {key}, which "
            if kind == "G1a":
                text += "{1} appended, a transaction that failed"
                self._add_finding(kind, key, (reader, writers[element]), text)
            else:
                self._add_finding(kind, key, (reader,), f"{text}nobody appended")

    def _find_incompatible_order(self, read: int, key: Any, elements: Sequence[Any]) -> None:
        reader, order = self._appends.read_by[read], self._appends.orders[key]
        distinct = _without_duplicates(elements)
        if len(distinct) < len(elements):
            text = f"{{0}} read key {key} as {shown(elements)}, which holds an element twice"
            self._add_finding("duplicate-elements", key, (reader,), text)
        pairs = enumerate(zip(distinct, order, strict=False))
        position = next(
            (position for position, (element, expected) in pairs if element != expected), None
        )
        if position is not None:
            self._appends.conflicting.setdefault(key, set()).update(distinct)
            text = (
                f"{{0}} read {shown(distinct[position])} as element {position + 1} of key {key}, "
                f"and {{1}} read {shown(order[position])} there: no order of appends explains both"
            )
            self._add_finding(
                "incompatible-order", key, (reader, self._longest_readers[key]), text
            )

    def _find_dirty_updates(self, key: Any, start: int) -> None:
        """Search from position ``start``, that of the first element that no transaction committed."""
        appends, dirty_element, failed_writer = self._appends, None, _NOBODY
        writers = appends.writers.get(key, {})
        for element in appends.orders[key][start:]:
            writer = writers.get(element, _NOBODY)
            if writer < _NOBODY:
                dirty_element, failed_writer = element, writer
            elif writer >= 0 and appends.transactions[writer].end >= 0:
                if dirty_element is not None:
                    text = (
                        f"{{0}} appended {shown(element)} to key {key} after {shown(dirty_element)}, "
                        "which {1} appended, a transaction that failed"
                    )
                    self._add_finding("dirty-update", key, (writer, failed_writer), text)
                dirty_element = None

    def _find_reordered_appends(self) -> None:
        """Find appends of one transaction that are not in the order in which it made them."""
        for key, next_appended in self._next_appended.items():
            order = self._appends.orders.get(key, ())
            positions = {element: position for position, element in enumerate(order)}
            for element, later in next_appended.items():
                writer, position = self._appends.writers[key][element], positions.get(later, -1)
                if writer >= 0 and positions.get(element, len(positions)) > position >= 0:
                    text = (
                        f"{{0}} appended {shown(element)} to key {key} and then {shown(later)}, and "
                        f"{{1}} read {shown(later)} without {shown(element)} before it"
                    )
                    txns = writer, self._longest_readers[key]
                    self._add_finding("incompatible-order", key, txns, text)

    def _find_lost_updates(self) -> None:
        """Find appends after a read of the key that missed an append of another transaction."""
        appends = self._appends
        first_updaters: dict[tuple[Any, int], int] = {}
        for read in appends.updates:
            key, txn = appends.read_key[read], appends.read_by[read]
            length = appends.read_to[read]
            if length < 0:
                continue
            order, writers = appends.orders.get(key, ()), appends.writers[key]
            missed_writers = (
                writers.get(order[position], _NOBODY) for position in range(length, len(order))
            )
            other = next((writer for writer in missed_writers if writer >= 0), None)
            state = shown(list(order[:length]))
            text = (
                f"{{0}} read key {key} as {state} and then appended to it, but {{1}} had appended "
                "something in between"
            )
            if other is None:  # nobody read the later appends: one of two is the later one
                other = first_updaters.setdefault((key, length), txn)
                text = f"{{0}} and {{1}} both read key {key} as {state} and then appended to it"
            if other != txn:
                self._add_finding("lost-update", key, (txn, other), text)

    def _add_finding(self, kind: str, key: Any, txns: tuple[int, ...], text: str) -> None:
        self._appends.findings.append(Violation(kind, key, txns, text))


def _without_duplicates(elements: Sequence[Any]) -> list[Any]:
    """The distinct elements of a read, in order."""
    return list(dict.fromkeys(elements))


# --- shared with histories of registers -----------------------------------------------------------


def read_transactions(
    history: History, appends: Appends, example: str
) -> Iterator[tuple[Op, int, Sequence[Micro]]]:
    """Each transaction's event with its micro-operations and its number, as in ``Appends.writers``.

    The event is the completion if it is ok, and otherwise the invocation, whose reads hold nothing.

    Raises:
        NoTransactions: the value of an event is no list, unlike the ``example``.
    """
    for invoke, end in history.invocations():
        if invoke.process == NEMESIS or invoke.f in OTHER:
            continue
        status = "info" if end is None else end.type
        event = end if end is not None and status == "ok" else invoke
        if event.value is None and end is not None:
            event = end
        micros = () if event.value is None and status != "ok" else event.value
        if type(micros) is not list and type(micros) is not tuple:
            text = f"{event.f} of {shown(micros)} is no transaction; its value must be a list"
            raise NoTransactions(f"{text} such as {example}", event)
        if status == "fail":
            appends.failed.append(invoke)
            yield event, -1 - len(appends.failed), micros
        else:
            end_index = event.index if status == "ok" else -1
            appends.transactions.append(
                Transaction(invoke.index, end_index, invoke.process, micros)
            )
            yield event, len(appends.transactions) - 1, micros


def refuse(op: Op, micro: Any, problems: Mapping[str, str], model: str) -> NoReturn:
    """Raise an error for a malformed micro-operation; ``problems`` has a text for each function."""
    if type(micro) is not list or len(micro) != 3:
        raise NoTransactions(f"{shown(micro)} is not [function, key, value]", op)
    for f, problem in problems.items():
        if f == micro[0]:
            raise NoTransactions(f"{shown(micro)}: {problem}", op)
    text = f"unknown micro-operation {shown(micro[0])}; {model} knows {' and '.join(problems)}"
    raise NoTransactions(text, op)


def check_key_type(op: Op, key: Any, earlier_type: type) -> type:
    """The type of a key, number or text: to some databases 3 and "3" are one key, to others two.

    Args:
        earlier_type: the type of all earlier keys; ``object`` if there were none.

    Raises:
        NoTransactions: the key has neither type, or another one than earlier keys.
    """
    if type(key) not in _KEY_TYPES:
        raise NoTransactions(f"key {shown(key)} is neither a whole number nor text", op)
    if earlier_type not in (object, type(key)):
        raise NoTransactions(
            f"key {shown(key)} is {_KEY_TYPES[type(key)]}, and one before it is "
            f"{_KEY_TYPES[earlier_type]}: write all keys in one form",
            op,
        )
    return type(key)


def shown(value: Any, most: int = 60) -> str:
    text = str(msgspec.json.encode(value), "utf-8", "replace") if value is not None else "null"
    return text if len(text) <= most else f"{text[: most // 2]}...{text[-most // 2 :]}"


# --- lost appends -----------------------------------------------------------------------------


class _Read(NamedTuple):
    """A read of a key: when its transaction began, which one that was, and how much it saw."""

    begin: int
    reader: int
    length: int


def lost_appends(appends: Appends, history: History) -> Iterator[Violation]:
    """Each lost append once, with a transaction that shows it.

    A read that misses an append may just be stale.  An append is lost if no later read shows it, and if
    there is one of these proofs:

    - there is only one node, so no lagging replica can have answered;
    - a client appended to the same key later, and that append is there without the earlier one.

    Levels without real time allow even that, as if the append were still to come.

    >>> from splitbrain.history.op import Op
    >>> def transaction(*micros):
    ...     return [Op(process=0, type=end, f="txn", value=[*micros]) for end in ("invoke", "ok")]
    >>> history = History([
    ...     *transaction(["append", "x", 1]),
    ...     *transaction(["append", "x", 2]),
    ...     *transaction(["r", "x", [2]]),
    ... ])
    >>> for lost in lost_appends(gather_appends(history), history):
    ...     print(lost.words)
    {0} appended 1 to key x and was acknowledged before {1} began, whose append of 2 is there without it
    """
    transactions = appends.transactions
    nodes = {history.at(transaction.invoke).node for transaction in transactions}
    only_node = nodes.pop() if len(nodes) == 1 else None
    reads: dict[Any, list[_Read]] = {}
    for reader, key, length in zip(
        appends.read_by, appends.read_key, appends.read_to, strict=True
    ):
        reads.setdefault(key, []).append(_Read(transactions[reader].invoke, reader, length))
    for key, writers in appends.writers.items():
        key_reads = reads.get(key, [])
        # Reads that contradict each other, or themselves, are reported as such.
        if key not in appends.conflicting and all(read.length >= 0 for read in key_reads):
            yield from _lost_appends_of_key(appends, only_node, key, writers, key_reads)


def _lost_appends_of_key(
    appends: Appends,
    only_node: str | None,
    key: Any,
    writers: dict[Any, int],
    reads: Sequence[_Read],
) -> Iterator[Violation]:
    transactions, order = appends.transactions, appends.orders.get(key, ())
    last_seen = dict(zip(order, _last_seen(len(order), reads), strict=True))
    last_read = max(reads, default=None) if only_node else None
    last_writer = max(
        (writers[element] for element in order if writers.get(element, -1) >= 0),
        key=lambda number: transactions[number].invoke,
        default=None,
    )
    for element, writer in writers.items():
        if writer < 0 or (end := transactions[writer].end) < 0:
            continue
        text_start = (
            f"{{0}} appended {element} to key {key} and was acknowledged before {{1}} began"
        )
        if last_read is not None and last_read.begin > max(end, last_seen.get(element, -1)):
            text = (
                f"{text_start}, which read the key from the same node, {only_node}, without it"
            )
            yield Violation("lost-write", key, (writer, last_read.reader), text)
        elif (
            element not in last_seen
            and last_writer is not None
            and transactions[last_writer].invoke > end
        ):
            later_element = next(
                candidate
                for candidate in reversed(order)
                if writers.get(candidate) == last_writer
            )
            text = f"{text_start}, whose append of {later_element} is there without it"
            yield Violation("lost-write", key, (writer, last_writer), text)


def _last_seen(length: int, reads: Sequence[_Read]) -> list[int]:
    """When the last transaction that read each element of a key began."""
    last_begin = [-1] * (length + 1)
    for read in reads:
        last_begin[read.length] = max(last_begin[read.length], read.begin)
    for position in range(length - 1, 0, -1):
        last_begin[position] = max(last_begin[position], last_begin[position + 1])
    return last_begin[1:]
