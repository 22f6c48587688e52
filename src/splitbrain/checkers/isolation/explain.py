"""Explains anomalies as text, as lines of evidence for the verdict, and as data for a diagram.

    write skew: T1 must precede T2, because T1 read key x as [], without T2's append of 5;
    but T2 must precede T1, because T2 read key y as [], without T1's append of 7.
    T1 (process 3, 0.120 s to 0.153 s): read x [], append y 7.
    T2 (process 4, 0.124 s to 0.160 s): read y [], append x 5.

The version order of a register may be unknown. In that case, the explanation states the order that
the cycle depends on, and a second cycle shows why the opposite order is impossible.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from heapq import nsmallest
from typing import Any, Final, NamedTuple, cast

import msgspec

from splitbrain.checkers.isolation.appends import Appends, Micro, Violation, value_excerpt
from splitbrain.checkers.isolation.components import tuples
from splitbrain.checkers.isolation.cycles import SNAPSHOT, Cycle, CycleEdge
from splitbrain.checkers.isolation.graph import PROCESS, REALTIME, RW, WR, WW
from splitbrain.checkers.isolation.levels import CYCLE_KINDS
from splitbrain.checkers.isolation.picture import (
    Box,
    Lane,
    Part,
    Picture,
    PictureEdge,
    lane_of,
    micro_text,
    word,
)
from splitbrain.checkers.isolation.registers import Registers, written
from splitbrain.checkers.isolation.registers_solve import Reason
from splitbrain.checkers.isolation.registers_weak import Orders
from splitbrain.checkers.result_text import because, process_step
from splitbrain.checkers.time_text import TimeFormat
from splitbrain.checkers.verdict import ACKNOWLEDGED, Anomaly, Step
from splitbrain.history.history import History
from splitbrain.history.named_process import name_of
from splitbrain.history.op import Op

_TIME_SUFFIXES: Final = {PROCESS: "-process", REALTIME: "-realtime"}
EDGE_NAMES: Final = {WW: "ww", WR: "wr", RW: "rw", PROCESS: "process", REALTIME: "realtime"}
_MICROS_MAX: Final = 8
_BOX_MICROS_MAX: Final = 6
_LANES_MAX: Final = 8
_LINE_MICROS_MAX: Final = 4
"""The maximum number of micro-operations in a line of evidence."""
_LINE_VALUE_MAX: Final = 40
_TIMED_HISTORY_NS_MIN: Final = 1_000_000
"""In a shorter history all times look alike, so event numbers are shown instead."""
_BOX_CHARACTERS_MAX: Final = 90
"""The character limit for the micro-operations in a box. Relevant ones are always shown."""
_SHOWN_MAX: Final = 5
"""The maximum number of anomalies shown for each kind."""

_VIOLATION_EDGES: Final[Mapping[str, tuple[tuple[int, int, int], ...]]] = {
    "G1a": ((1, 0, WR),),
    "G1b": ((1, 0, WR), (0, 1, RW)),
    "dirty-update": ((1, 0, WW),),
    "lost-update": ((0, 1, RW), (1, 0, WW), (1, 0, RW)),
    "lost-write": ((0, 1, REALTIME), (1, 0, RW), (1, 0, WW)),
}
"""The possible edges between the transactions of each kind of anomaly: (source, target, kind)."""


def kind_of(reason: Reason, dependencies: int = SNAPSHOT) -> str:
    """Return the mildest kind among several cycles, when it is unknown which of them exists.

    Args:
        dependencies: the simplest kind that the cycles can have, as defined in ``cycles``.
    """
    mildest, time = CYCLE_KINDS[dependencies], 0
    for cycle in reason:
        are_rw = [step.kind == RW for step in cycle]
        if len(are_rw) > 1 and any(map(min, are_rw, are_rw[1:] + are_rw[:1])):
            mildest = "G2-item"
        elif sum(are_rw) > 1 and mildest == "G-single":
            mildest = "G-nonadjacent"
        kinds = (REALTIME if step.timed else step.kind for step in cycle)
        time = max([time, *(kind for kind in kinds if kind in _TIME_SUFFIXES)])
    return mildest + _TIME_SUFFIXES.get(time, "")


class Participant(NamedTuple):
    """A transaction involved in an anomaly, numbered as in ``Appends.writers``."""

    number: int
    begin: Op
    end: Op | None
    micros: Sequence[Micro]

    @property
    def outcome(self) -> str:
        return "info" if self.end is None else self.end.type

    def writes(self, key: Any) -> list[tuple[int, Any]]:
        """Return (micro-operation index, value) for each of its writes to a key."""
        micros = enumerate(self.micros)
        return [(index, value) for index, (f, k, value) in micros if f != "r" and k == key]

    def reads(self, key: Any) -> list[tuple[int, Any]]:
        micros = enumerate(self.micros)
        return [(index, value) for index, (f, k, value) in micros if f == "r" and k == key]


class Explainer:
    """Explains the anomalies of one history.

    Args:
        keys: the key names, indexed by the key numbers used in cycle steps.
        registers: whether the keys are registers rather than lists.
    """

    def __init__(
        self, data: Appends, keys: Sequence[Any], history: History, *, registers: bool = False
    ) -> None:
        self._appends = data
        self._keys = keys
        self._history = history
        self._has_registers = registers
        self._timeless = not history or history[-1].time_ns < _TIMED_HISTORY_NS_MIN

    def cycle(self, kind: str, cycle: Cycle) -> Anomaly:
        txns: list[Participant] = []
        edges = rotate(cycle.steps)
        steps = self._steps(edges, txns)
        name = self._name(edges)
        text = cycle_sentence(steps, ";\n")
        keys = self._key_names(edges)
        evidence = self._evidence(txns, keys, cycle_conclusions(steps, name), steps)
        return self._anomaly(kind, text, txns, evidence, keys, steps, cycle_name=name)

    def _name(self, edges: Sequence[CycleEdge]) -> str:
        return _common_name(edges)

    def overlap(self, kind: str, pair: tuple[int, int]) -> Anomaly:
        """Explain two concurrent transactions that both appended to the same key."""
        first, second = txns = [self._txn(number) for number in pair]
        key = next(key for f, key, _ in first.micros if f != "r" and second.writes(key))
        text = (
            f"T1 and T2 both appended to key {key}, so one must have committed before the "
            "other began, but the reads show that they were concurrent"
        )
        evidence = self._evidence(txns, [key], [text])
        return self._anomaly(kind, text, txns, evidence, [key], key=key)

    def shortest(self, findings: Iterable[Violation]) -> list[Violation]:
        """Select a few violations of each kind, preferring those that are quickest to read."""
        kinds: dict[str, list[Violation]] = {}
        for finding in findings:
            kinds.setdefault(finding.kind, []).append(finding)
        return [
            finding
            for kind in kinds.values()
            for finding in nsmallest(_SHOWN_MAX, kind, self._size)
        ]

    def finding(self, finding: Violation) -> Anomaly:
        text, key = finding.words, finding.key
        txns = [self._txn(number) for number in dict.fromkeys(finding.transactions)]
        steps: dict[tuple[int, int], PictureEdge] = {}
        for source, target, kind in _VIOLATION_EDGES.get(finding.kind, ()):
            if kind == WW and self._has_registers:
                continue  # the version order is unknown
            with suppress(LookupError):
                if (source, target) not in steps:
                    steps[source, target] = self._step(kind, key, txns, source, target)
        drawn = [*steps.values()]
        evidence = self._evidence(txns, [key], [text], drawn)
        # The write of a duplicate may still be pending when it is read.
        blamed = txns[0].end if finding.kind == "duplicate-elements" else None
        return self._anomaly(
            finding.kind, text, txns, evidence, [key], drawn, key=key, blamed=blamed
        )

    def _size(self, finding: Violation) -> int:
        """Return the number of micro-operations and elements in the explanation of a violation."""
        txns = self._appends.transactions
        micros = (
            micro
            for number in finding.transactions
            if number >= 0
            for micro in txns[number].micros
        )
        values = [value for _, _, value in micros]
        return sum(1 + (len(value) if isinstance(value, list) else 0) for value in values)

    def _txn(self, number: int) -> Participant:
        if number >= 0:
            txn = self._appends.transactions[number]
            index, micros = txn.invoke, txn.micros
        else:
            failed = self._appends.failed[-2 - number]
            index, micros = failed.index, failed.value
        completion = self._history.completion(index)
        end = None if completion is None else self._event(completion)
        micros = micros or (end.value if end else None) or ()
        if not self._has_registers:  # null is an empty list
            micros = [(f, key, value or [] if f == "r" else value) for f, key, value in micros]
        return Participant(number, self._event(index), end, micros)

    def _event(self, index: int) -> Op:
        op = self._history.at(index)
        return msgspec.structs.replace(op, time_ns=-1) if self._timeless else op

    def _txn_index(self, number: int, txns: list[Participant]) -> int:
        """Return the index of a transaction in ``txns``, appending it if necessary."""
        index = next((i for i, txn in enumerate(txns) if txn.number == number), len(txns))
        if index == len(txns):
            txns.append(self._txn(number))
        return index

    def _key_names(self, edges: Iterable[CycleEdge]) -> list[Any]:
        return [self._keys[edge.key] for edge in edges if edge.key >= 0]

    def _anomaly(
        self,
        kind: str,
        text: str,
        txns: Sequence[Participant],
        evidence: tuple[Step, ...],
        keys: Iterable[Any] = (),
        steps: Sequence[PictureEdge] = (),
        *,
        key: Any = None,
        cycle_name: str = "",
        drawn_count: int | None = None,
        orders: Mapping[Any, Sequence[Any]] | None = None,
        blamed: Op | None = None,
    ) -> Anomaly:
        """Build an anomaly whose diagram has the first ``drawn_count`` transactions (None: all).

        By default, the last event is blamed.
        """
        times = TimeFormat.of(*(op for txn in txns for op in (txn.begin, txn.end)))
        lines = [
            f"T{number} {self._summary(txn, times)}."
            for number, txn in enumerate(txns, start=1)
        ]
        explanation = "\n".join(
            [f"{cycle_name}: {text}." if cycle_name else f"{text}.", *lines]
        )
        ops = {op.index for txn in txns for op in (txn.begin, txn.end) if op is not None}
        picture: dict[str, Any] = {"op": blamed.index if blamed else max(ops)}
        if drawn_count != 0:
            txns, key_names = txns[:drawn_count], list(dict.fromkeys(keys))
            reads = [self._elements(value) for txn in txns for _, value in txn.reads(key)]
            orders = self._appends.orders if orders is None else orders
            lanes = (self._lane(key_name, orders, txns) for key_name in key_names[:_LANES_MAX])
            graph = Picture(
                transactions=self._boxes(
                    txns, steps, key_names, () if steps else _first_difference(reads)
                ),
                steps=tuple(steps),
                versions=tuple(lane for lane in lanes if lane is not None),
            )
            picture["graph"] = msgspec.to_builtins(graph)
        return Anomaly(
            kind=kind,
            explanation=explanation,
            ops=tuple(sorted(ops)),
            key=key,
            picture=picture,
            steps=evidence,
            cycle_name=cycle_name,
        )

    def _boxes(
        self,
        txns: Sequence[Participant],
        steps: Sequence[PictureEdge],
        keys: Sequence[Any],
        focus: Collection[Any],
    ) -> tuple[Box, ...]:
        """Build a box per transaction, with its relevant micro-operations and any others that fit."""
        ends = {(step.source, step.from_micro) for step in steps}
        ends |= {(step.target, step.to_micro) for step in steps}
        micros = [
            txns[txn_index].micros[micro_index]
            for txn_index, micro_index in ends
            if micro_index is not None
        ]
        focus = {*focus, *self._focus(micros, keys)}
        boxes = []
        for txn_index, txn in enumerate(txns):
            characters_left, shown_micros = _BOX_CHARACTERS_MAX, []
            ranking = [
                (
                    (txn_index, micro_index) not in ends
                    if steps
                    else not self._concerns(micro, keys),
                    micro_index,
                )
                for micro_index, micro in enumerate(txn.micros)
            ]
            for aside, micro_index in sorted(ranking)[:_BOX_MICROS_MAX]:
                text = self._micro_text(
                    txn.micros[micro_index], focus, known=txn.outcome == "ok"
                )
                characters_left -= len(text)
                if characters_left >= 0 or not aside:
                    shown_micros.append(Part(micro_index, text, aside))
            boxes.append(
                Box(
                    process=txn.begin.process,
                    client=name_of(txn.begin.process),
                    op=txn.begin.index,
                    begin_ns=txn.begin.time_ns,
                    end_ns=None if txn.end is None else txn.end.time_ns,
                    outcome=txn.outcome,
                    micros=tuple(sorted(shown_micros, key=lambda part: part.place)),
                    left_out=len(txn.micros) - len(shown_micros),
                )
            )
        return tuple(boxes)

    def _concerns(self, micro: Micro, keys: Collection[Any]) -> bool:
        return micro[1] in keys

    def _focus(self, micros: Iterable[Micro], keys: Collection[Any]) -> set[Any]:
        """Return the values that a shortened read must still show."""
        return {value for f, _, value in micros if f != "r"}

    def _micro_text(self, micro: Micro, focus: Collection[Any], *, known: bool) -> str:
        return micro_text(micro, focus, known=known)

    def _lane(
        self, key: Any, orders: Mapping[Any, Sequence[Any]], txns: Sequence[Participant]
    ) -> Lane | None:
        """Return the versions of a key, or None for a register whose version order is unknown."""
        order = orders.get(key, ())
        if self._has_registers:
            values = (value for txn in txns for _, k, value in txn.micros if k == key)
            if not {None, *order}.issuperset(values):
                return None
        writers = {
            value: index for index, txn in enumerate(txns) for _, value in txn.writes(key)
        }
        reads = [
            (index, self._versions_until(value, order, txn.number, key))
            for index, txn in enumerate(txns)
            if txn.outcome == "ok"
            for _, value in txn.reads(key)
        ]
        return lane_of(key, order, reads, writers)

    def _versions_until(
        self, value: Any, order: Sequence[Any], reader: int, key: Any
    ) -> Sequence[Any]:
        """Return the versions up to the one that was read, without the reader's trailing writes."""
        if self._has_registers:
            return () if value is None else order[: order.index(value) + 1]
        writers, end = self._appends.writers.get(key, {}), len(value)
        while end and writers.get(value[end - 1]) == reader:
            end -= 1
        elements: Sequence[Any] = value[:end]
        return elements

    # --- evidence -----------------------------------------------------------------------------

    def _evidence(
        self,
        txns: Sequence[Participant],
        keys: Collection[Any],
        conclusions: Iterable[str],
        steps: Sequence[PictureEdge] = (),
    ) -> tuple[Step, ...]:
        """Return the lines for the verdict: what each transaction did, then the conclusions.

        The start of a transaction gets a separate line only if a real-time dependency relies on it.
        """
        starts = {step.target for step in steps if step.kind == EDGE_NAMES[REALTIME]}
        cited: dict[int, set[int | None]] = {}
        for step in steps:
            cited.setdefault(step.source, set()).add(step.from_micro)
            cited.setdefault(step.target, set()).add(step.to_micro)
        lines = []
        for index, txn in enumerate(txns):
            name = f"T{index + 1}"
            if index in starts and txn.end is not None:
                lines.append(process_step(txn.begin, f"began {name}"))
            actions = self._actions(txn, keys, cited.get(index, ()))
            if txn.outcome == "ok":
                text = f"committed {name}"
            elif txn.outcome == "fail":
                text = f"aborted {name}"
            else:
                text = f"ran {name} (outcome unknown)"
            text += f", which {actions}" if actions else ""
            lines.append(process_step(txn.end or txn.begin, text))
        lines.sort(key=lambda line: line.op)
        # The conclusions justify a real-time dependency with an acknowledgment.
        outcome = ACKNOWLEDGED if starts else None
        return (*lines, *(because(text, stated_outcome=outcome) for text in conclusions))

    def _actions(
        self, txn: Participant, keys: Collection[Any], cited: Collection[int | None]
    ) -> str:
        """Describe the ``cited`` micro-operations, or else those on the given keys."""
        known = [
            (index, micro)
            for index, micro in enumerate(txn.micros)
            if micro[0] != "r" or txn.outcome == "ok"
        ]
        # A register's read before a write shows which version the write replaced.
        written_keys = [key for index, (f, key, _) in known if f == "w" and index in cited]
        micros = (
            [micro for index, micro in known if index in cited or micro[1] in written_keys]
            or [micro for _, micro in known if micro[1] in keys]
            or [micro for _, micro in known]
        )
        verb = "wrote" if self._has_registers else "appended"
        texts = [
            f"read key {key} as {value_excerpt(value, _LINE_VALUE_MAX)}"
            if f == "r"
            else f"{verb} {value_excerpt(value, _LINE_VALUE_MAX)} to key {key}"
            for f, key, value in micros[: _LINE_MICROS_MAX + 1]
        ]
        return self._listed(texts)

    @staticmethod
    def _listed(texts: Sequence[str]) -> str:
        if len(texts) > _LINE_MICROS_MAX:
            return ", ".join([*texts[:_LINE_MICROS_MAX], "..."])
        return " and ".join(filter(None, [", ".join(texts[:-1]), *texts[-1:]]))

    # --- reasons ------------------------------------------------------------------------------

    def _steps(self, edges: Iterable[CycleEdge], txns: list[Participant]) -> list[PictureEdge]:
        """Explain each edge, and add its transactions to ``txns``."""
        indexes: dict[int, int] = {}  # a cycle can have thousands of transactions

        def index_of(number: int) -> int:
            for index in range(len(indexes), len(txns)):
                indexes[txns[index].number] = index
            if number not in indexes:
                indexes[number] = len(txns)
                txns.append(self._txn(number))
            return indexes[number]

        steps = []
        for edge in edges:
            key = self._keys[edge.key] if edge.key >= 0 else None
            source, target = index_of(edge.source), index_of(edge.target)
            steps.append(self._step(edge.kind, key, txns, source, target))
        return steps

    def _step(
        self, kind: int, key: Any, txns: list[Participant], source: int, target: int
    ) -> PictureEdge:
        """Explain one dependency, and identify the micro-operations that cause it."""
        before, after = txns[source], txns[target]
        first, second = f"T{source + 1}", f"T{target + 1}"
        noun, verb = ("write", "wrote") if self._has_registers else ("append", "appended")
        micros: tuple[int | None, int | None] = None, None
        if kind == PROCESS:
            why = f"process {before.begin.process} ran {second} after {first}"
            note = "same client"
        elif kind == REALTIME:
            why = f"{first} was acknowledged before {second} began"
            note = "finished first"
        elif kind == RW:
            read, value, write, element = self._missed_write(before, after, key)
            micros = read, write
            missed_text = f"without {second}'s {noun} of {value_excerpt(element)}"
            if self._has_registers:
                missed_text = f"before {second} overwrote it with {value_excerpt(element)}"
            why = f"{first} read key {key} as {value_excerpt(value)}, {missed_text}"
            note = f"misses {word(element)}"
        elif kind == WR:
            write, read, element = self._observed_write(after, before, key)
            micros = write, read
            why = f"{second} read {first}'s {noun} of {value_excerpt(element)} to key {key}"
            note = f"sees {word(element)}"
        else:
            (old_write, old), (new_write, new) = self._consecutive_writes(before, after, key)
            micros = old_write, new_write
            why = (
                f"{second} {verb} {value_excerpt(new)} to key {key} "
                f"after {first}'s {value_excerpt(old)}"
            )
            note = f"{word(new)} after {word(old)}"
        return PictureEdge(
            kind=EDGE_NAMES[kind],
            source=source,
            target=target,
            from_micro=micros[0],
            to_micro=micros[1],
            note=note,
            why=why,
        )

    def _missed_write(
        self, reader: Participant, writer: Participant, key: Any
    ) -> tuple[int, Any, int, Any]:
        """Return a read, its value, and the first write of ``writer`` that it missed."""
        for read, value in reader.reads(key):
            for write, element in writer.writes(key):
                if element not in self._elements(value):
                    return read, value, write, element
        raise LookupError(
            f"internal error: a dependency on key {key} implies that a read missed a write, "
            "but no such read was found"
        )

    def _observed_write(
        self, reader: Participant, writer: Participant, key: Any
    ) -> tuple[int, int, Any]:
        """Return the last write of ``writer`` that a read saw, the read, and the element."""
        writes = {value: index for index, value in writer.writes(key)}
        for read, value in reader.reads(key):
            for element in reversed(self._elements(value)):
                if element in writes:
                    return writes[element], read, element
        raise LookupError(
            f"internal error: a dependency on key {key} implies that a read observed a write, "
            "but no such read was found"
        )

    def _consecutive_writes(
        self, before: Participant, after: Participant, key: Any
    ) -> tuple[tuple[int, Any], tuple[int, Any]]:
        """Return one write of each transaction, in version order. Unread writes sort last."""
        if self._has_registers:
            return before.writes(key)[-1], after.writes(key)[-1]
        order = self._appends.orders.get(key, ())
        positions = {element: position for position, element in enumerate(order)}
        last = len(positions)
        for new_write, new in after.writes(key):
            candidates = [
                (positions[old], old_write, old)
                for old_write, old in before.writes(key)
                if positions.get(old, last) < positions.get(new, last)
            ]
            if candidates:
                return max(candidates)[1:], (new_write, new)
        raise LookupError(
            f"internal error: a dependency on key {key} implies that one write followed "
            "another, but no such writes were found"
        )

    def _elements(self, value: Any) -> Sequence[Any]:
        return (value,) if self._has_registers else value

    def _micro_summary(self, micro: Micro, *, known: bool) -> str:
        f, key, value = micro
        if f == "r":
            return f"read {key} {value_excerpt(value, 30) if known else '?'}"
        return f"{'write' if self._has_registers else 'append'} {key} {value_excerpt(value)}"

    def _summary(self, txn: Participant, times: TimeFormat) -> str:
        known = txn.outcome == "ok"
        micros = [self._micro_summary(micro, known=known) for micro in txn.micros[:_MICROS_MAX]]
        more = ", ..." if len(txn.micros) > _MICROS_MAX else ""
        outcome = {"ok": "", "fail": ", failed"}.get(txn.outcome, ", outcome unknown")
        until = "" if txn.end is None else f" to {times.when(txn.end)}"
        client = f"process {txn.begin.process}, {times.when(txn.begin)}{until}{outcome}"
        return f"({client}): {', '.join(micros)}{more}"


class RegisterExplainer(Explainer):
    """Explains register anomalies, including those that depend on an unknown version order."""

    def __init__(self, registers: Registers, history: History) -> None:
        data = Appends(
            transactions=cast(Any, registers.transactions), failed=cast(Any, registers.failed)
        )
        super().__init__(data, registers.keys, history, registers=True)
        self._registers = registers

    def reason(self, kind: str, reason: Reason) -> Anomaly:
        """Explain a cycle, and why the version orders that it depends on are the only possible ones."""
        txns: list[Participant] = []
        refutations, remaining_cycle = _refutations(reason)
        if not remaining_cycle:
            cases, conclusions = [], []
            for cycle in reason:
                orders = dict.fromkeys((step.key, *step.order) for step in cycle if step.choice)
                steps = self._steps(cycle, txns)
                condition = f"if {' and '.join(map(self._key_order, orders))}"
                cases.append(f"{condition}: {cycle_sentence(steps)}")
                conclusions.append(
                    f"{condition}, the dependencies form the cycle {cycle_path(steps)}"
                )
            text = "no version order explains the reads: " + ";\n".join(cases)
            conclusions.append(
                "every possible order of the writes leads to one of these cycles"
            )
            keys = self._key_names(edge for cycle in reason for edge in cycle)
            evidence = self._evidence(txns, keys, conclusions)
            return self._anomaly(kind, text, txns, evidence, drawn_count=0)
        edges = rotate(remaining_cycle)
        steps = self._steps(edges, txns)
        drawn_count = len(txns)
        premises = []
        for edge, step in zip(edges, steps, strict=True):
            if edge.timed:
                key = self._keys[edge.key]
                ends = txns[step.source], txns[step.target]
                _, older, _, newer = self._missed_write(*ends, key)
                order_text = (
                    f"key {key} held {value_excerpt(older)} before {value_excerpt(newer)}"
                )
                premises.append(f"{order_text}, as the two writes did not overlap in time")
        name = self._name(edges)
        sentences = [cycle_sentence(steps, ";\n"), *premises]
        for order, cycle in refutations:
            refuting_steps, order_text = self._steps(cycle, txns), self._key_order(order)
            sentences.append(
                f"{order_text}, because otherwise {cycle_sentence(refuting_steps)}"
            )
            premises.append(
                f"{order_text}, as the opposite order would form the cycle {cycle_path(refuting_steps)}"
            )
        known_orders = {}
        for edge in edges:
            if edge.kind == WW:
                values = [self._value(edge.key, end) for end in (edge.source, edge.target)]
                known_orders[self._keys[edge.key]] = values
        text, key_names = ".\n".join(sentences), self._key_names(edges)
        all_keys = self._key_names(edge for cycle in reason for edge in cycle)
        conclusions = [*premises, *cycle_conclusions(steps, name)]
        evidence = self._evidence(txns, all_keys, conclusions, steps)
        return self._anomaly(
            kind,
            text,
            txns,
            evidence,
            key_names,
            steps,
            cycle_name=name,
            drawn_count=drawn_count,
            orders=known_orders,
        )

    def unseen(self, kind: str, orders: Orders, place: int) -> Anomaly:
        """Explain a read that returned the initial state although a write was visible to it."""
        columns = (orders.reader, orders.before, orders.key)
        reader, writer, number = (int(column[place]) for column in columns)
        key, value = self._keys[number], value_excerpt(self._value(number, writer))
        text = (
            f"T1 read key {key} as nil, although it depends on T2, which wrote {value} to "
            "that key"
        )
        txns = [self._txn(reader), self._txn(writer)]
        evidence = self._evidence(txns, _shared_keys(txns), [text])
        return self._anomaly(kind, text, txns, evidence, key=key, drawn_count=0)

    def order(self, kind: str, orders: Orders, cycle: Sequence[CycleEdge]) -> Anomaly:
        """Explain a cycle of version orders that are implied by reads."""
        rows = tuples(orders.before, orders.after, orders.key, orders.reader)
        readers = {(before, after, key): reader for before, after, key, reader in rows}
        txns: list[Participant] = []
        steps = []
        for edge in cycle:
            order = edge.source, edge.target, edge.key
            reader = readers.get(order) if edge.kind == WW else None
            (step,) = self._steps([edge], txns)
            if reader is not None:
                value = value_excerpt(self._value(edge.key, edge.target))
                why = (
                    f"T{self._txn_index(reader, txns) + 1} saw T{step.source + 1}, which "
                    f"wrote key {self._keys[edge.key]}, and still read T{step.target + 1}'s "
                    f"{value} from that key"
                )
                step = msgspec.structs.replace(step, why=why)
            steps.append(step)
        evidence = self._evidence(txns, _shared_keys(txns), cycle_conclusions(steps))
        return self._anomaly(kind, cycle_sentence(steps, "; "), txns, evidence, drawn_count=0)

    def _value(self, key: int, writer: int) -> Any:
        return written(self._registers, writer, key)

    def _key_order(self, order: tuple[int, int, int]) -> str:
        key, older, newer = order
        first, second = (value_excerpt(self._value(key, writer)) for writer in (older, newer))
        return f"key {self._keys[key]} held {first} before {second}"


def _refutations(
    reason: Reason,
) -> tuple[list[tuple[tuple[int, int, int], tuple[CycleEdge, ...]]], tuple[CycleEdge, ...]]:
    """Return the forced version orders and the cycle that remains once they are known.

    Each order comes with the cycle that refutes the opposite order. The remaining cycle is empty if
    the cycles depend on several orders at the same time.
    """
    orders = {step.choice: (step.key, *step.order) for cycle in reason for step in cycle}
    refutations: list[tuple[tuple[int, int, int], tuple[CycleEdge, ...]]] = []
    derived_choices, remaining = {0}, list(reason)
    while remaining:
        open_choices = [
            {step.choice for step in cycle} - derived_choices for cycle in remaining
        ]
        # The shortest cycle comes last, because it is explained first.
        index = min(
            range(len(remaining)), key=lambda i: (len(open_choices[i]), -len(remaining[i]))
        )
        if len(open_choices[index]) > 1:
            break
        cycle = remaining.pop(index)
        if not open_choices[index]:
            return refutations, cycle
        choice = -open_choices[index].pop()
        derived_choices.add(choice)
        refutations.append((orders[choice], cycle))
    return [], ()


def cycle_sentence(steps: Sequence[PictureEdge], separator: str = ", ") -> str:
    clauses = [
        f"T{step.source + 1} must precede T{step.target + 1}, because {step.why}"
        for step in steps
    ]
    return separator.join([*clauses[:-1], f"but {clauses[-1]}" if clauses[1:] else clauses[0]])


def cycle_path(steps: Sequence[PictureEdge]) -> str:
    """Format a cycle as ``T1 -> T2 -> T1``."""
    return " -> ".join(f"T{step.source + 1}" for step in (*steps, steps[0]))


def cycle_conclusions(steps: Sequence[PictureEdge], name: str = "") -> list[str]:
    """Return one line for each dependency of a cycle, and one that states the contradiction."""
    lines = [
        f"T{step.source + 1} must precede T{step.target + 1}: {step.why}" for step in steps
    ]
    requirements = "both" if len(steps) == 2 else f"all {len(steps)}"
    contradiction = f"no order of the transactions satisfies {requirements} requirements"
    return [*lines, f"{contradiction} ({name})" if name else contradiction]


def _shared_keys(txns: Sequence[Participant]) -> list[Any]:
    """Return the keys that more than one of the transactions accessed."""
    counts = Counter(key for txn in txns for key in {key for _, key, _ in txn.micros})
    return [key for key, count in counts.items() if count > 1]


def _first_difference(reads: Sequence[Sequence[Any]]) -> set[Any]:
    """Return the first pair of elements at which the first two reads differ."""
    pairs = zip(*reads[:2], strict=False) if len(reads) > 1 else ()
    return next(({first, second} for first, second in pairs if first != second), set())


def rotate(edges: Sequence[CycleEdge]) -> Sequence[CycleEdge]:
    """Rotate a cycle so that it ends with the step that points farthest back in time."""
    last = max(range(len(edges)), key=lambda index: edges[index].source - edges[index].target)
    return (*edges[last + 1 :], *edges[: last + 1])


def _common_name(edges: Sequence[CycleEdge]) -> str:
    """Return the common name for a cycle with these edges, or "" if it has none."""
    kinds = [edge.kind for edge in edges]
    same_key = len({edge.key for edge in edges}) == 1
    if kinds == [RW, RW]:
        return "lost update" if same_key else "write skew"
    if set(kinds) == {WR, RW} and kinds == kinds[:2] * (len(kinds) // 2):
        return {2: "" if same_key else "read skew", 4: "long fork"}.get(len(kinds), "")
    return "stale read" if sorted(kinds) in ([RW, PROCESS], [RW, REALTIME]) else ""
