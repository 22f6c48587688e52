"""Parses list-append transactions: who appended each element, and which version each read saw.

Each element is appended only once, so a read identifies its writers. All reads of a key must be
prefixes of one list, so the longest read determines the version order. Elements that it does not
contain come later, in an unknown order. This module reports the anomalies that need no cycle
search:

    G1a                 a read of an element appended by a failed transaction
    G1b                 a read of an intermediate state of another transaction
    internal            a read that contradicts earlier reads or appends of its own transaction
    future-read         a read of an element that its own transaction appends only later
    garbage-read        a read of an element that was never appended
    duplicate-elements  a read that contains an element twice
    incompatible-order  two reads, neither of which is a prefix of the other, or a read that
                        shows the appends of one transaction out of order
    dirty-update        a committed append on top of an append by a failed transaction
    lost-update         an append after a read of the key that missed another transaction's append
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from functools import cached_property
from itertools import chain, compress, repeat, takewhile
from typing import Any, Final, NamedTuple, NoReturn

import msgspec

from splitbrain.checkers.transactions.transactions import OTHER
from splitbrain.errors import RequestError
from splitbrain.history.history import History
from splitbrain.history.op import NEMESIS, Op

Micro = Sequence[Any]
"""``["append", key, element]`` or ``["r", key, elements]``."""

_NOBODY: Final = -1
_KEY_TYPES: Final[dict[type, str]] = {int: "a number", str: "a string"}
_ELEMENT_TYPES: Final = (int, str, float)
_EXAMPLE: Final = '[["append", 3, 5], ["r", 3, null]]'
_PROBLEMS: Final = {
    "append": "the appended element must be a number or a string",
    "r": "the value of a read must be a list or null",
}


class NoTransactions(RequestError):
    """The history does not consist of valid transactions. ``op`` is the offending event, if any."""

    def __init__(self, problem: str, op: Op | None = None) -> None:
        super().__init__(problem if op is None else f"event {op.index}: {problem}")
        self.op = op
        self.problem = problem


class Violation(msgspec.Struct, frozen=True):
    """An anomaly that is found without a cycle search.

    ``words`` is its description, in which T1 and T2 are the distinct entries of
    ``transactions``. Transactions are numbered as in ``Appends.writers``.
    """

    kind: str
    key: Any
    transactions: tuple[int, ...]
    words: str


def second_name(first: int, second: int) -> str:
    """Return the name of a violation's second transaction, which may be the same as its first."""
    return "T1" if first == second else "T2"


class Transaction(msgspec.Struct, frozen=True, gc=False):
    """A transaction that committed or may have committed.

    Attributes:
        invoke: the index of its invocation.
        end: the index of its completion, or -1 if the outcome is unknown.
        micros: its micro-operations. If the outcome is unknown, the reads have no values.
    """

    invoke: int
    end: int
    process: int
    micros: Sequence[Micro]


class Coverage(NamedTuple):
    """How much of its data a history has read.

    Attributes:
        operations: the number of non-empty committed transactions.
        is_read: whether each written key was read after its last acknowledged write.
        missing: the number of writes that a key's last read is missing, although they were
            acknowledged before it. A file does not record whether replicas had time to catch up, so
            this count does not change the verdict.
    """

    operations: int
    reads: int
    is_read: Mapping[Any, object]
    missing: int


class Appends(msgspec.Struct, kw_only=True):
    """A list-append history in columnar form.

    Attributes:
        transactions: the transactions that committed or may have committed. A transaction's number
            is its index in this list.
        failed: the invocations of failed transactions.
        writers: the number of the transaction that appended each element, by key and element. For a
            failed transaction, this is -2 minus its index in ``failed``.
        orders: the elements of each key in version order.
        conflicting: the elements of reads that contradict the version order, by key.
        read_by: the transaction of each committed read.
        read_key: the key of each read.
        read_to: how many elements of the version order each read saw, or -1 if it contradicts the
            order.
        last_elements: the last element of each read that contradicts the order, by read index.
        updates: the indexes of reads after which the same transaction appended to the key.
        findings: the anomalies found without a cycle search.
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
    operations: int = 0
    coverage: Coverage = Coverage(0, 0, {}, 0)


def gather_appends(history: History) -> Appends:
    """Parse a list-append history.

    Raises:
        NoTransactions: the history does not consist of list-append transactions, or an element was
            appended twice to one key.
    """
    return _Reader(history).read()


class _Reader:
    def __init__(self, history: History) -> None:
        self._history = history
        self._appends = Appends()
        self._reads: list[Sequence[Any]] = []
        self._after_own: set[int] = set()
        """The reads of a key to which the same transaction has already appended."""
        self._next_appended: dict[Any, dict[Any, Any]] = {}
        """The next element that the same transaction appended, by key and element."""

    def read(self) -> Appends:
        self._record_transactions()
        self._reject_booleans()
        try:
            self._order_versions()
            self._match_reads_to_versions()
        except TypeError:  # a list or an object as an element is unhashable
            self._reject_nested()
            raise
        self._find_reordered_appends()
        self._appends.findings += lost_updates(self._appends)
        self._appends.coverage = self._coverage()
        return self._appends

    def _coverage(self) -> Coverage:
        appends, is_read, missing = self._appends, {}, 0
        ends = [txn.end for txn in appends.transactions] + [-1] * (len(appends.failed) + 1)
        last_readers = dict(zip(appends.read_key, appends.read_by, strict=True))
        last_reads = {
            key: read
            for read, key in enumerate(appends.read_key)
            if read not in self._after_own
        }
        for key, writers in appends.writers.items():
            if (written := max(map(ends.__getitem__, writers.values()))) >= 0:
                is_read[key] = (
                    key in last_readers
                    and appends.transactions[last_readers[key]].invoke > written
                )
            if (read := last_reads.get(key)) is not None:
                began = appends.transactions[appends.read_by[read]].invoke
                missing += sum(
                    0 <= ends[writers[element]] < began
                    for element in writers.keys() - self._reads[read]
                )
        return Coverage(appends.operations, len(self._reads), is_read, missing)

    # --- transactions -------------------------------------------------------------------------

    def _record_transactions(self) -> None:
        appends, reads = self._appends, self._reads
        writers_of, read_by, read_key = appends.writers, appends.read_by, appends.read_key
        last_access: dict[Any, int] = {}
        key_type: type = object
        for event, txn, micros in read_transactions(self._history, appends, _EXAMPLE):
            committed, first_read, repeats_key = event.type == "ok", len(reads), False
            for micro in micros:
                if type(micro) is not list or len(micro) != 3:
                    reject_micro(event, micro, _PROBLEMS, "list-append")
                f, key, value = micro
                if type(key) is not key_type:
                    key_type = check_key_type(event, key, key_type)
                repeats_key = repeats_key or last_access.get(key) == txn
                last_access[key] = txn
                if f == "append" and type(value) in _ELEMENT_TYPES:
                    writers = writers_of.get(key) or writers_of.setdefault(key, {})
                    if value in writers:
                        raise NoTransactions(
                            f"{json_excerpt(value)} is appended to key {json_excerpt(key)} twice. "
                            "Append each element only once, so that the checker can determine "
                            "which transaction appended it",
                            event,
                        )
                    writers[value] = txn
                elif f != "r" or (value is not None and type(value) is not list):
                    reject_micro(event, micro, _PROBLEMS, "list-append")
                elif committed:
                    value = value or ()
                    read_by.append(txn)
                    read_key.append(key)
                    reads.append(
                        self._without_own_appends(txn, key, value) if repeats_key else value
                    )
            if repeats_key:
                self._check_repeated_accesses(txn, micros, first_read, committed=committed)

    def _without_own_appends(
        self, txn: int, key: Any, elements: Sequence[Any]
    ) -> Sequence[Any]:
        """Strip the reader's own appends from a read, as another transaction may commit first.

        No later step examines the stripped elements. The read therefore stays whole unless they
        are the reader's first appends to the key, in order, and occur nowhere else in the read.
        """
        writers, end = self._appends.writers.get(key, {}), len(elements)
        while (
            end
            and type(last := elements[end - 1]) in _ELEMENT_TYPES
            and writers.get(last) == txn
        ):
            end -= 1
        if end == len(elements):
            return elements
        others, tail = elements[:end], elements[end:]
        own = [*takewhile(lambda element: writers[element] == txn, reversed(writers))][::-1]
        is_intact = tail == own[: len(tail)] and not any(map(others.__contains__, tail))
        return others if is_intact else elements

    def _reject_booleans(self) -> None:
        """Reject true and false in the reads in which they would pass for 1 and 0."""
        appends = self._appends
        keys = {key for key, writers in appends.writers.items() if 0 in writers or 1 in writers}
        reads = compress(self._reads, map(keys.__contains__, appends.read_key))
        if bool in set(map(type, chain.from_iterable(reads))):
            self._reject_nested()

    def _reject_nested(self) -> None:
        appends = self._appends
        for txn, key, elements in zip(
            appends.read_by, appends.read_key, self._reads, strict=True
        ):
            if any(isinstance(element, list | dict | bool) for element in elements):
                raise NoTransactions(
                    f"a read of key {json_excerpt(key)} contains an element that is neither a "
                    "number nor a string",
                    self._history.at(appends.transactions[txn].end),
                ) from None

    def _check_repeated_accesses(
        self, txn: int, micros: Sequence[Micro], read: int, *, committed: bool
    ) -> None:
        """Check a transaction that accesses a key more than once.

        ``read`` is the index of its first read.
        """
        updates = len(self._appends.updates)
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
                elements = value or []
                if (is_complete or expected) and elements != expected:
                    expected_text = json_excerpt(expected)
                    if not is_complete:
                        expected_text = f"a list that ends with {expected_text}"
                    if is_complete or elements[-len(expected) :] != expected:
                        text = (
                            f"T1 read key {key} as {json_excerpt(elements)}, but its own earlier "
                            f"operations imply {expected_text}"
                        )
                        self._add_violation("internal", key, (txn,), text)
                if key in last_append:
                    self._after_own.add(read)
                state[key] = (True, elements)
                last_read[key] = read
                read += 1
        if len(self._appends.updates) > updates:
            self._find_future_reads(txn, micros)

    def _find_future_reads(self, txn: int, micros: Sequence[Micro]) -> None:
        later_appends: dict[Any, list[Any]] = {}
        for f, key, value in reversed(micros):
            if f == "append":
                later_appends.setdefault(key, []).append(value)
                continue
            future_elements = [
                element for element in later_appends.get(key, ()) if value and element in value
            ]
            if future_elements:
                text = (
                    f"T1 read {json_excerpt(future_elements[-1])} from key {key} before it "
                    "appended that element itself"
                )
                self._add_violation("future-read", key, (txn,), text)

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
        if keys_with_duplicates:  # another read may be longer once duplicates are removed
            for key, elements in zip(keys, self._reads, strict=True):
                if key in keys_with_duplicates and len(elements) > len(distinct_orders[key]):
                    distinct_orders[key] = max(
                        distinct_orders[key], _without_duplicates(elements), key=len
                    )
            orders.update({key: distinct_orders[key] for key in keys_with_duplicates})

    @cached_property
    def _longest_readers(self) -> dict[Any, int]:
        """For each key, a transaction that read the whole version order."""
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
        """Determine the version that each read observed, and report anomalous reads."""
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
                if writer >= 0 and writer != reader:  # a failed writer is reported as G1a
                    text = (
                        f"T1 saw an intermediate state of T2: it read key {key} up to "
                        f"{json_excerpt(elements[-1])}, but T2 went on to append "
                        f"{json_excerpt(self._next_appended[key][elements[-1]])}"
                    )
                    self._add_violation("G1b", key, (reader, writer), text)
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
            text = f"T1 read {json_excerpt(element)} from key {key}, but "
            if kind == "G1a":
                text += "that element was appended by T2, which failed"
                self._add_violation(kind, key, (reader, writers[element]), text)
            else:
                self._add_violation(
                    kind, key, (reader,), f"{text}no transaction appended that element"
                )

    def _find_incompatible_order(self, read: int, key: Any, elements: Sequence[Any]) -> None:
        reader, order = self._appends.read_by[read], self._appends.orders[key]
        distinct = _without_duplicates(elements)
        if len(distinct) < len(elements):
            self._add_duplicate(reader, key, elements)
        pairs = enumerate(zip(distinct, order, strict=False))
        position = next(
            (position for position, (element, expected) in pairs if element != expected), None
        )
        if position is not None:
            self._appends.conflicting.setdefault(key, set()).update(distinct)
            other = second_name(reader, self._longest_readers[key])
            text = (
                f"T1 read {json_excerpt(distinct[position])} at position {position + 1} of key "
                f"{key}, but {other} read {json_excerpt(order[position])} there, and no order of "
                "appends explains both"
            )
            self._add_violation(
                "incompatible-order", key, (reader, self._longest_readers[key]), text
            )

    def _add_duplicate(self, reader: int, key: Any, elements: Sequence[Any]) -> None:
        element = next(each for each, count in Counter(elements).items() if count > 1)
        writer = self._appends.writers.get(key, {}).get(element, _NOBODY)
        text = f"T1 read key {key} as {json_excerpt(elements)}, which has a duplicate"
        if writer == _NOBODY:
            self._add_violation("duplicate-elements", key, (reader,), text)
            return
        text += f", although {second_name(reader, writer)} appended {json_excerpt(element)} only once"
        self._add_violation("duplicate-elements", key, (reader, writer), text)

    def _find_dirty_updates(self, key: Any, start: int) -> None:
        """Find committed appends that follow failed ones.

        ``start`` is the position of the first element that no transaction committed.
        """
        appends, dirty_element, failed_writer = self._appends, None, _NOBODY
        writers = appends.writers.get(key, {})
        for element in appends.orders[key][start:]:
            writer = writers.get(element, _NOBODY)
            if writer < _NOBODY:
                dirty_element, failed_writer = element, writer
            elif writer >= 0 and appends.transactions[writer].end >= 0:
                if dirty_element is not None:
                    text = (
                        f"T1 appended {json_excerpt(element)} to key {key} on top of "
                        f"{json_excerpt(dirty_element)}, but that element was appended by T2, "
                        "which failed"
                    )
                    self._add_violation("dirty-update", key, (writer, failed_writer), text)
                dirty_element = None

    def _find_reordered_appends(self) -> None:
        """Find appends of one transaction that were read in a different order than they were made."""
        for key, next_appended in self._next_appended.items():
            order = self._appends.orders.get(key, ())
            positions = {element: position for position, element in enumerate(order)}
            for element, later in next_appended.items():
                writer, position = self._appends.writers[key][element], positions.get(later, -1)
                if writer >= 0 and positions.get(element, len(positions)) > position >= 0:
                    reader = second_name(writer, self._longest_readers[key])
                    text = (
                        f"T1 appended {json_excerpt(element)} and then {json_excerpt(later)} to key "
                        f"{key}, but {reader} read {json_excerpt(later)} without "
                        f"{json_excerpt(element)} before it"
                    )
                    txns = writer, self._longest_readers[key]
                    self._add_violation("incompatible-order", key, txns, text)

    def _add_violation(self, kind: str, key: Any, txns: tuple[int, ...], text: str) -> None:
        self._appends.findings.append(Violation(kind, key, txns, text))


def lost_updates(appends: Appends) -> Iterator[Violation]:
    """Find appends after a read of the key that missed an append of another transaction."""
    first_updaters: dict[tuple[Any, int], int] = {}
    for read in appends.updates:
        key, txn = appends.read_key[read], appends.read_by[read]
        length = appends.read_to[read]
        if length < 0:
            continue
        order, writers = appends.orders.get(key, ()), appends.writers[key]
        if length < len(order) and writers.get(order[length]) == txn:
            continue
        missed_writers = (
            writers.get(order[position], _NOBODY) for position in range(length, len(order))
        )
        other = next((writer for writer in missed_writers if writer >= 0), None)
        state = json_excerpt(list(order[:length]))
        text = (
            f"T1 read key {key} as {state} and then appended to it, but missed an "
            "append that T2 made in between"
        )
        # The later appends were never read, but of two updaters one must be second.
        if other is None:
            other = first_updaters.setdefault((key, length), txn)
            text = (
                f"T1 and T2 both read key {key} as {state} and then appended to "
                "it, so one of them missed the other's append"
            )
        if other != txn:
            yield Violation("lost-update", key, (txn, other), text)


def _without_duplicates(elements: Sequence[Any]) -> list[Any]:
    """Return the distinct elements of a read, in order."""
    return list(dict.fromkeys(elements))


# --- shared with register histories ---------------------------------------------------------------


def read_transactions(
    history: History, appends: Appends, example: str
) -> Iterator[tuple[Op, int, Sequence[Micro]]]:
    """Yield the event, number and micro-operations of each transaction.

    Transactions are numbered as in ``Appends.writers``. The event is the completion if the
    transaction succeeded. Otherwise it is the invocation, whose reads have no values.

    Raises:
        NoTransactions: the value of an event is not a list. The message includes ``example``.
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
            text = (
                f"invalid value {json_excerpt(micros)} for {event.f}: expected a list of "
                "micro-operations"
            )
            raise NoTransactions(f"{text}, such as {example}", event)
        if status == "fail":
            appends.failed.append(invoke)
            yield event, -1 - len(appends.failed), micros
        else:
            end_index = event.index if status == "ok" else -1
            if micros and status == "ok":
                appends.operations += 1
            appends.transactions.append(
                Transaction(invoke.index, end_index, invoke.process, micros)
            )
            yield event, len(appends.transactions) - 1, micros


def reject_micro(op: Op, micro: Any, problems: Mapping[str, str], model: str) -> NoReturn:
    """Raise the error for a malformed micro-operation, using its function's text in ``problems``."""
    if type(micro) is not list or len(micro) != 3:
        raise NoTransactions(
            f"invalid micro-operation {json_excerpt(micro)}: expected [function, key, value]",
            op,
        )
    for f, problem in problems.items():
        if f == micro[0]:
            raise NoTransactions(f"{json_excerpt(micro)}: {problem}", op)
    text = (
        f"unknown micro-operation {json_excerpt(micro[0])}: {model} supports only "
        f"{' and '.join(problems)}"
    )
    raise NoTransactions(text, op)


def check_key_type(op: Op, key: Any, earlier_type: type) -> type:
    """Return the type of a key, which must be int or str.

    Mixed types are rejected, because 3 and "3" are the same key in some databases but not in
    others.

    Args:
        earlier_type: the type of all earlier keys, or ``object`` if there were none.

    Raises:
        NoTransactions: the key has an unsupported type, or a different type than earlier keys.
    """
    if type(key) not in _KEY_TYPES:
        raise NoTransactions(
            f"invalid key {json_excerpt(key)}: expected an integer or a string", op
        )
    if earlier_type not in (object, type(key)):
        raise NoTransactions(
            f"key {json_excerpt(key)} is {_KEY_TYPES[type(key)]}, but an earlier key is "
            f"{_KEY_TYPES[earlier_type]}. Use the same type for all keys",
            op,
        )
    return type(key)


def value_excerpt(value: Any, most: int = 60) -> str:
    """Format a value for an explanation, in which an absent value is ``nil``."""
    return "nil" if value is None else json_excerpt(value, most)


def json_excerpt(value: Any, most: int = 60) -> str:
    """Format a value as JSON, eliding its middle if it is longer than ``most`` characters."""
    text = str(msgspec.json.encode(value), "utf-8", "replace") if value is not None else "null"
    if len(text) <= most:
        return text
    head, tail = text[: most // 2], text[-most // 2 :]
    if isinstance(value, list) and "," in head and "," in tail:  # keep elements whole
        head, tail = head[: head.rindex(",") + 1], tail[tail.index(",") :]
    return f"{head}...{tail}"


# --- lost appends -----------------------------------------------------------------------------


class _Read(NamedTuple):
    """A read of a key: the invocation and number of its transaction, and the length of the list."""

    begin: int
    reader: int
    length: int


def lost_appends(appends: Appends, history: History) -> Iterator[Violation]:
    """Yield each lost append once, together with a transaction that proves the loss.

    A read that misses an append may merely be stale. An append counts as lost only if no later read
    includes it, and one of these conditions holds:

    - There is only one node, so the read cannot have come from a lagging replica.
    - A later append to the same key is visible without the earlier one.

    Levels without real-time order allow even this, because they can order the append after all
    reads.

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
    T1's append of 1 to key x was acknowledged before T2 began, but reads show T2's 2 without it
    """
    losses = _Losses(appends, history)
    # Reads that contradict each other or themselves are reported as other anomalies.
    contradicted = {appends.read_key[read] for read in appends.last_elements}
    for key in appends.writers:
        if key not in contradicted:
            yield from losses.of_key(key)


class _Losses:
    """Finds the lost appends of each key. It decodes no events unless an append is missing."""

    def __init__(self, appends: Appends, history: History) -> None:
        # Imported here because it loads numpy.
        from splitbrain.history.tables import TableHistory

        self._appends, self._history = appends, history
        if isinstance(history, TableHistory):
            self._invokes, self._ends = history.invoke.tolist(), history.end.tolist()
        else:
            self._invokes = [txn.invoke for txn in appends.transactions]
            self._ends = [txn.end for txn in appends.transactions]
        self._reads: dict[Any, list[int]] = defaultdict(list)
        for read, key in enumerate(appends.read_key):
            self._reads[key].append(read)

    @cached_property
    def _only_node(self) -> str | None:
        nodes = (self._history.at(invoke).node for invoke in self._invokes)
        first = next(nodes)
        return first if first is not None and all(node == first for node in nodes) else None

    def _read(self, read: int) -> _Read:
        reader = self._appends.read_by[read]
        return _Read(self._invokes[reader], reader, self._appends.read_to[read])

    def of_key(self, key: Any) -> Iterator[Violation]:
        if not self._reads[key]:
            return
        writers, order = self._appends.writers[key], self._appends.orders.get(key, ())
        last_read = self._read(self._reads[key][-1])
        last_writer = max(map(writers.get, order, repeat(_NOBODY)), default=_NOBODY)
        last_begin = self._invokes[max(last_read.reader, last_writer)]
        missing = {
            element
            for element in writers.keys() - order[: last_read.length]
            if writers[element] >= 0 and 0 <= self._ends[writers[element]] < last_begin
        }
        if not missing:
            return
        reads = [self._read(read) for read in self._reads[key]]
        last_seen = dict(zip(order, _last_seen(len(order), reads), strict=True))
        for element in filter(missing.__contains__, writers):
            writer = writers[element]
            end = self._ends[writer]
            text_start = (
                f"T1's append of {element} to key {key} was acknowledged before T2 began"
            )
            if last_read.begin > max(end, last_seen.get(element, -1)) and self._only_node:
                text = (
                    f"{text_start}, but T2 did not see it, although both ran on "
                    f"{self._only_node}"
                )
                yield Violation("lost-write", key, (writer, last_read.reader), text)
            elif (
                element not in last_seen
                and last_writer >= 0
                and self._invokes[last_writer] > end
            ):
                later_element = next(
                    candidate
                    for candidate in reversed(order)
                    if writers.get(candidate) == last_writer
                )
                text = f"{text_start}, but reads show T2's {later_element} without it"
                yield Violation("lost-write", key, (writer, last_writer), text)


def _last_seen(length: int, reads: Sequence[_Read]) -> list[int]:
    """Return, for each element of a key, the invocation of the last transaction that read it."""
    last_begin = [-1] * (length + 1)
    for read in reads:
        last_begin[read.length] = max(last_begin[read.length], read.begin)
    for position in range(length - 1, 0, -1):
        last_begin[position] = max(last_begin[position], last_begin[position + 1])
    return last_begin[1:]
