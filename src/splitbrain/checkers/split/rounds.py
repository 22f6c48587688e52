"""Checks transactions round by round.

A *round* ends where no transaction is open, and no later one uses its keys. The exception is a
read-only transaction on the keys of a single earlier round, such as a final read, which joins that
round. Rounds are inferred from the history, and every later transaction is tested against them.

A dependency through data needs a common key, so it stays within a round. A cycle can span rounds only
through the order of real time or of a client:

- Real time is an interval order, so a cycle with two of its edges has a shortcut with one, and that
  lies within a round. A level in real time therefore holds if it holds in each round.
- A client's order has no such shortcut. But a cycle must return to an earlier round, and it can do so
  only through a late read that some write of that round follows. If there is no such *stale* read, or
  if every round is *current* (valid in real time), a ``strong-session-`` level also holds.

Otherwise the rounds are *linked*. A cycle among some of them is an anomaly of the history. Without
one, the cycle may pass through any other round, so only the whole history can be found valid.
"""

from __future__ import annotations

import hashlib
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import accumulate, chain, zip_longest
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from splitbrain.checkers.isolation.checker import ListAppendChecker, PredicateChecker
from splitbrain.checkers.isolation.decision import Evidence, result_of
from splitbrain.checkers.isolation.levels import LEVELS, stronger, weaker
from splitbrain.checkers.observations import successful_reads
from splitbrain.checkers.restating import with_detail
from splitbrain.checkers.result_text import counted
from splitbrain.checkers.split.archive import PartState
from splitbrain.checkers.split.parts import STATES, SplitCheck
from splitbrain.checkers.transactions.transactions import OTHER
from splitbrain.checkers.verdict import INVALID, UNKNOWN, VALID, Checker, Result
from splitbrain.checkers.workloads.durability import (
    DURABILITY,
    DurabilityChecker,
    OtherParts,
    Write,
    node_observations,
)
from splitbrain.checkers.workloads.final_reads import OTHER_PARTS
from splitbrain.history.excerpt import Operation, Unsplittable
from splitbrain.history.op import Op

ROUND_MIN = 5_000
"""The fewest transactions in a round, except the last one."""
LOOKAHEAD = 1_000
"""The number of transactions that must follow a round on other keys before it is cut off."""
SEARCH_FROM = 15_000
"""The number of transactions that are collected before the end of a round is sought."""
ROUND_MAX = 120_000
"""If no round ends within this many transactions, the history is unsplittable."""
_LINKED_MAX: Final = 50_000
"""The most transactions of linked rounds that are checked together."""

_NEVER: Final = 1 << 62
_CURRENT_LEVELS: Final = ("strong-serializable", "strong-snapshot-isolation")
_SESSION_LEVELS: Final = frozenset(
    level for level in LEVELS if level.startswith("strong-session-")
)


class RoundCheck(SplitCheck):
    noun = "round"
    transactions = True

    @staticmethod
    def supports(checkers: Mapping[str, Checker], options: Mapping[str, Any]) -> bool:
        """Return whether an isolation checker, and those after it, can be checked in rounds."""
        first_name, *other_names = checkers
        # Only a run is known to use each row number in one group.
        if options.get("file") and isinstance(checkers[first_name], PredicateChecker):
            return False
        return all(
            name == DURABILITY and type(checkers[name]) is DurabilityChecker
            for name in other_names
        )

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._level = self._checkers[self._name].level
        self._waiting: list[Operation] = []
        self._last_uses: dict[Any, int] = {}
        """For each key in use, the last position in ``_waiting`` that has it."""
        self._search_at = SEARCH_FROM
        self._bounds: dict[int, tuple[Op, int]] = {}
        """The first invocation and the last event of each round, without the reads that joined it."""
        self._stats: dict[int, Mapping[str, Any]] = {}
        self._linked_stats: Mapping[str, Any] = {}
        self._last_write = -1
        """The last event of the transactions that may have written."""
        self._committed = self._acknowledged = 0
        self._others = OtherParts()
        self._lagging: Counter[str] = Counter()

    @property
    def oldest_waiting(self) -> Op | None:
        return self._waiting[0][0] if self._waiting else None

    def _advance(self, operations: list[Operation], *, is_last: bool) -> None:
        late_reads = []
        for operation in operations:
            invoke, _ = operation
            if invoke.f in OTHER:
                continue
            earlier_round = self._place(operation)
            if earlier_round is not None:
                late_reads.append((earlier_round, operation))
        self._join(late_reads)
        # Once the final phase has begun, all waiting transactions belong to the last round.
        while len(self._waiting) >= self._search_at and self._final_index is None:
            if length := self._round_length():
                self._retire(length, is_checked=not self._has_enough)
                self._search_at = SEARCH_FROM
            elif len(self._waiting) > ROUND_MAX:
                raise Unsplittable("its transactions do not proceed in rounds on separate keys")
            else:
                # Each search visits all waiting transactions, so wait for a quarter more.
                self._search_at = len(self._waiting) * 5 // 4 + 1
        if is_last and self._waiting:
            self._retire(len(self._waiting), is_checked=False)

    def _place(self, operation: Operation) -> int | None:
        """Add a transaction to the current round, or return the earlier round that it reads.

        This verifies the assumption under which the earlier rounds were cut off.

        Raises:
            Unsplittable: the transaction uses a retired key, and also writes or uses a key of
                another round. Its dependencies could then connect rounds that were checked
                separately. Malformed transactions and unsupported keys also raise this.
        """
        invoke, end = operation
        micros = _micros(operation)
        last_uses = self._last_uses
        try:
            keys = {key for _, key, _ in micros}
        except (TypeError, ValueError):
            raise Unsplittable(f"event {invoke.index} is not a transaction") from None
        if invoke.key is not None:
            raise Unsplittable("its transactions belong to several databases")
        if keys and end is not None and end.type == "ok":
            self._committed += 1
        if not _only_reads(micros) and end is not None and end.type != "fail":
            self._last_write = end.index
        if not last_uses.keys() >= keys:
            for key in keys:
                self._archive.require_plain(key)
            # None stands for the current round.
            parts = {
                retired.part if retired else None
                for retired in map(self._archive.retired, keys)
            }
            if parts != {None}:
                if len(parts) > 1 or not _only_reads(micros):
                    raise Unsplittable(f"event {invoke.index} uses a key of an earlier round")
                return parts.pop()
        for key in keys:
            last_uses[key] = len(self._waiting)
        self._waiting.append(operation)
        return None

    def _round_length(self) -> int:
        """Return the number of waiting transactions in the first round, or 0 if it has not ended.

        The history is cut at the first position that meets four conditions. The verdict depends on
        the first two:

        1. No waiting transaction after the cut uses a key from before it. Otherwise a dependency
           could cross the cut. Each side would then miss the cycles through it, and a read could
           seem to return a value that was never written.
        2. Every transaction before the cut ended before any other began, including those that are
           still open. The order of real time and of each client then crosses the cut only forward,
           so a cycle cannot return across it, except through a late read.
        3. At least ``LOOKAHEAD`` transactions follow the cut. Near the end of the list, the first
           condition would hold merely because the next use of a key has not arrived yet. This is
           a heuristic. If a key is used again after all, ``_place`` detects that.
        4. The round has at least ``ROUND_MIN`` transactions. Each round costs a separate check and
           some memory, and each cut is another chance for a later transaction to span two rounds.
        """
        waiting = self._waiting
        first_open = min((op.index for op in self.sampler.open.values()), default=_NEVER)
        begins = (invoke.index for invoke, _ in reversed(waiting))
        # For each position, the first invocation among the transactions from there on.
        next_begins = list(accumulate(begins, min, initial=first_open))[::-1]
        # The last position that shares a key with the first ``length`` transactions.
        last_use = 0
        for length, operation in enumerate(waiting[:-LOOKAHEAD], start=1):
            for _, key, _ in _micros(operation):
                last_use = max(last_use, self._last_uses[key])
            shares_no_key = last_use < length
            # The transactions are in the order of their completions, so this one ended last.
            precedes_the_rest = _last_index(operation) < next_begins[length]
            if length >= ROUND_MIN and shares_no_key and precedes_the_rest:
                return length
        return 0

    def _retire(self, length: int, *, is_checked: bool) -> None:
        """Move the first ``length`` waiting transactions to the archive, as one round."""
        archive = self._archive
        operations = self._waiting[:length]
        self._waiting = self._waiting[length:]
        uses = self._last_uses.items()
        retired_keys = [key for key, last in uses if last < length]
        self._last_uses = {key: last - length for key, last in uses if last >= length}
        result = self._check(operations) if is_checked else Result(verdict=UNKNOWN, summary="")
        values = self._final_values(operations, result)
        part = archive.add_part(STATES[result.verdict])
        archive.add_operations(part, operations)
        for key in retired_keys:
            archive.retire(key, part, [_digest(values[key])] if key in values else [])
        self._note_accesses(operations)
        self._stats[part] = result.stats
        first_invoke, _ = operations[0]
        self._bounds[part] = first_invoke, max(map(_last_index, operations))
        self._acknowledged += sum(
            micro[0] != "r" for _, end in _succeeded(operations) for micro in _steps(end.value)
        )

    def _join(self, late: list[tuple[int, Operation]]) -> None:
        """Add reads to earlier rounds. A round stays valid if they return its recorded values."""
        by_part = defaultdict(list)
        for part, operation in late:
            by_part[part].append(operation)
        for part, operations in by_part.items():
            self._history(operations)  # validates the events of a file
            self._archive.add_operations(part, operations)
            self._note_accesses(operations)
            for invoke, end in _succeeded(operations):
                for _, key, value in _steps(end.value):
                    retired = self._archive.retired(key)
                    if retired is None or _digest(value) not in retired.may_hold:
                        self._archive.reopen(part)
                    elif value and invoke.index > (self._final_index or 0):
                        # This final read shows that its node has data as recent as this round.
                        first_invoke, _ = self._bounds[part]
                        self._others.note_present(invoke.node, Write(None, first_invoke, None))

    def _final_values(self, operations: list[Operation], result: Result) -> Mapping[Any, Any]:
        """Return values that no write of a valid round follows, so that reading them adds no cycle.

        A list shows by its elements that it is the last version. A register or a row does not, so
        its last version is inferred from real time, and only if the round is current. Omitting a
        key is safe, because a late read of it then reopens the round.
        """
        if result.verdict != VALID:
            return {}
        if isinstance(self._checkers[self._name], ListAppendChecker):
            return _complete_lists(operations)
        if not self._is_current(result.stats):
            return {}
        if isinstance(self._checkers[self._name], PredicateChecker):
            # A write can remove a row from a result, although its value is never read.
            return _current_values(operations, _indeterminate(operations))
        return _current_values(operations, _observed_indeterminate(operations))

    def _is_current(self, stats: Mapping[str, Any]) -> bool:
        """Whether the statistics of a round show that it also satisfies the level in real time."""
        holding = stats.get("holds", ())
        return any(
            self._level in weaker(level) for level in _CURRENT_LEVELS if level in holding
        )

    def _check_again(self) -> None:
        # Later rounds come first, because their data shows that a node is not merely lagging.
        unchecked = sorted(self._archive.parts_in(PartState.UNCHECKED), reverse=True)
        stale_rounds = []
        for part, operations in self._unsettled(
            chain(self._archive.parts_in(PartState.INVALID), unchecked)
        ):
            result = self._check(operations)
            self._stats[part] = result.stats
            self._report(self._name, result, operations)
            if DURABILITY in self._checkers:
                self._check_durability(operations)
            if self._level in _SESSION_LEVELS and self._may_be_stale(part, operations, result):
                stale_rounds.append(part)
        if stale_rounds and not self._failed_checks:
            self._check_linked(stale_rounds)

    def _may_be_stale(self, part: int, operations: list[Operation], result: Result) -> bool:
        """Whether a write of a round may follow one of the reads that joined it."""
        values = self._final_values(operations, result)
        _, round_end = self._bounds[part]
        for invoke, end in _succeeded(operations):
            if invoke.index > round_end:
                for _, key, value in _steps(end.value):
                    if key not in values or values[key] != value:
                        return True
        return False

    def _check_linked(self, stale_rounds: list[int]) -> None:
        """Look for a cycle that spans rounds, first in those that are most likely to have one."""
        latest_first = sorted(self._stats, reverse=True)
        not_current = [part for part in latest_first if not self._is_current(self._stats[part])]
        if not not_current:
            return
        alternating = chain.from_iterable(zip_longest(stale_rounds, not_current))
        candidates = dict.fromkeys([*filter(None, alternating), *latest_first])
        operations: list[Operation] = []
        is_complete = True
        for part in candidates:
            more = self._archive.operations(part)
            if len(operations) + len(more) > _LINKED_MAX:
                is_complete = False
                break
            operations += more
        result = self._check(operations)
        if result.verdict != INVALID and not is_complete:
            raise Unsplittable(f"a late read may be stale, which links rounds at {self._level}")
        self._linked_stats = result.stats
        self._report(self._name, result, operations)

    def _check_durability(self, operations: list[Operation]) -> None:
        self._others.nodes = self.sampler.nodes
        markers = dict(self.sampler.phases)
        has_last_write = self._last_write in map(_last_index, operations)
        if "final" in markers and not has_last_write:
            # The checker cannot see that write, so the marker shows when the final reads began.
            markers["final"] = replace(markers["final"], index=self._final_reads_index)
        result = self._checkers[DURABILITY].check(
            self._history(operations, list(markers.values())),
            {OTHER_PARTS: self._others},
            self._budget,
        )
        if result.verdict == INVALID:
            self._failed_checks += 1
        self._lagging.update(result.stats.get("lagging", {}))
        self._report(DURABILITY, result, operations)

    @property
    def _final_reads_index(self) -> int:
        """The event after which reads are final. As in ``Ledger``, a write to any key delays it."""
        return _NEVER if self._final_index is None else max(self._final_index, self._last_write)

    def _valid(self) -> Mapping[str, Result]:
        evidence = Evidence(
            operations=self._committed, proven=set() if self._skipped else set(LEVELS)
        )
        for stats in self._stats.values():
            evidence.proven &= set().union(*map(weaker, stats.get("holds", ())))
            evidence.ruled_out |= stronger(stats.get("ruled_out", ()))
            evidence.counts.update(stats.get("kinds", {}))
            if "missing_writes" in stats:
                evidence.missing_count = (evidence.missing_count or 0) + stats["missing_writes"]
        evidence.ruled_out |= stronger(self._linked_stats.get("ruled_out", ()))
        if self.has_anomaly:
            evidence.counts.update(self._linked_stats.get("kinds", {}))
        evidence.proven -= evidence.ruled_out
        evidence.proven -= _SESSION_LEVELS - {self._level}  # they may fail across rounds
        result = result_of(evidence, self._level, self._assumed)
        rounds = f"{counted(self._archive.parts, 'round')}, each checked separately"
        results = {
            self._name: replace(
                with_detail(result, rounds),
                observations=(successful_reads(self._reads), self._archive.keys_read()),
            )
        }
        if DURABILITY in self._checkers:
            results[DURABILITY] = self._durable()
        return results

    def _durable(self) -> Result:
        read = self._archive.keys_read(self._final_reads_index, "unread")
        nodes = len(self.sampler.nodes)
        unread = None
        if self._checkers[DURABILITY].durability.every_node:
            unread = nodes - self._archive.complete_readers(self._final_reads_index)
        stats: dict[str, Any] = {"acknowledged": self._acknowledged}
        if read.observed == read.expected:
            stats["lost_count"] = 0
        if self._lagging:
            stats["lagging"] = dict(sorted(self._lagging.items()))
        return Result(
            verdict=VALID,
            summary=f"none of the {self._acknowledged:,} acknowledged writes was lost",
            stats=stats,
            kernel=DURABILITY,
            observations=(read, *node_observations(nodes, self._lagging, unread)),
        )


def _micros(operation: Operation) -> Any:
    """Return the steps of a transaction, with their results if it succeeded."""
    invoke, end = operation
    if end is not None and end.type == "ok":
        return _steps(end.value)
    micros = invoke.value
    if not micros and end is not None:
        micros = end.value
    return _steps(micros or ())


def _steps(micros: Any) -> Any:
    """Return the steps of a row transaction as reads and writes of groups, and others unchanged.

    A row transaction is recognized by its first key, which is a list that starts with the group.
    """
    try:
        if not micros or type(micros[0][1]) is not list:
            return micros
        steps = []
        for f, key, value in micros:
            group = key[0]
            if f == "select":
                rows = sorted(value or ())
                condition = key[1]
                if condition != "all":  # results are comparable only under the same condition
                    rows.append(key)
                steps.append(("r", group, rows))
            else:
                steps.append(("w", group, value))
    except (TypeError, ValueError, LookupError):
        raise Unsplittable("it has a malformed transaction") from None
    return steps


def _only_reads(micros: Iterable[Sequence[Any]]) -> bool:
    return all(micro[0] == "r" for micro in micros)


def _last_index(operation: Operation) -> int:
    invoke, end = operation
    return (end or invoke).index


def _succeeded(operations: Iterable[Operation]) -> Iterator[tuple[Op, Op]]:
    return ((invoke, end) for invoke, end in operations if end is not None and end.type == "ok")


def _digest(value: Any) -> str:
    return hashlib.blake2b(msgspec.json.encode(value), digest_size=12).hexdigest()


def _indeterminate(operations: list[Operation]) -> list[Any]:
    return [
        _micros((invoke, end))
        for invoke, end in operations
        if end is None or end.type == "info"
    ]


def _observed_indeterminate(operations: list[Operation]) -> list[Any]:
    """Return the micro-operations of the indeterminate transactions whose writes were read."""
    unknown = _indeterminate(operations)
    if not unknown:
        return []
    read: dict[Any, set[Any]] = {key: set() for micros in unknown for _, key, _ in micros}
    for _, end in _succeeded(operations):
        for f, key, value in _steps(end.value):
            if f == "r" and key in read:
                read[key].update(value if isinstance(value, list) else (value,))
    return [
        micros
        for micros in unknown
        if any(f != "r" and value in read[key] for f, key, value in micros)
    ]


def _complete_lists(operations: list[Operation]) -> dict[Any, Any]:
    """Return the lists that a read-only transaction saw with exactly the committed elements."""
    committed = [end.value for _, end in _succeeded(operations)]
    last_reads = {
        key: value for micros in filter(_only_reads, committed) for _, key, value in micros
    }
    elements = defaultdict(set)
    for f, key, value in chain(*committed, *_observed_indeterminate(operations)):
        if f != "r":
            elements[key].add(value)
    return {
        key: value for key, value in last_reads.items() if set(value or ()) == elements[key]
    }


def _current_values(operations: list[Operation], indeterminate: list[Any]) -> dict[Any, Any]:
    """Return the values that were read after all writes to their keys, in real time."""
    written: dict[Any, int] = {}
    reads: dict[Any, tuple[int, Any]] = {}
    for invoke, end in _succeeded(operations):
        for f, key, value in _steps(end.value):
            if f == "r":
                reads[key] = invoke.index, value
            else:
                written[key] = max(end.index, written.get(key, -1))
    for f, key, _ in chain(*indeterminate):
        if f != "r":  # it may have taken effect after any read of this key
            reads.pop(key, None)
    return {key: value for key, (begin, value) in reads.items() if begin > written.get(key, -1)}
