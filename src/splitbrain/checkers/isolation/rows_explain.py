"""Explains the anomalies of row transactions in terms of conditions and rows.

predicate write skew: T1 must precede T2, because T1 selected WHERE g = 0 AND v = 5 and did not
get row 8, which T2 inserted with v = 5;
but T2 must precede T1, because T2 selected WHERE g = 0 AND v = 5 and did not get row 7, which
T1 inserted with v = 5.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Any, Final

import msgspec

from splitbrain.checkers.isolation.appends import Micro, Violation
from splitbrain.checkers.isolation.conditions import Condition
from splitbrain.checkers.isolation.cycles import CycleEdge
from splitbrain.checkers.isolation.explain import (
    EDGE_NAMES,
    Explainer,
    Participant,
    cycle_conclusions,
    cycle_path,
    cycle_sentence,
    rotate,
)
from splitbrain.checkers.isolation.graph import RW, WR, WW
from splitbrain.checkers.isolation.picture import Lane, PictureEdge, lane_of
from splitbrain.checkers.isolation.rows import Chains, Rows, Write, write_of
from splitbrain.checkers.isolation.rows_graph import Absence, RowGraph
from splitbrain.checkers.isolation.rows_search import Proof
from splitbrain.checkers.verdict import Anomaly
from splitbrain.history.history import History

_RESULT_ROWS_MAX: Final = 3
_ALTERNATIVES_MAX: Final = 4
"""The maximum number of alternative cycles that are spelled out."""


class RowExplainer(Explainer):
    """Explains the anomalies of one history of row transactions. Its keys are row numbers."""

    def __init__(self, data: Rows, chains: Chains, graph: RowGraph, history: History) -> None:
        super().__init__(data, graph.items.keys, history)
        self._data = data
        self._chains = chains
        self._graph = graph

    def finding(self, finding: Violation) -> Anomaly:
        anomaly = self._phantom(finding) if finding.kind == "PMP" else super().finding(finding)
        explanation = f"row {finding.key}: {anomaly.explanation}"
        return msgspec.structs.replace(anomaly, explanation=explanation, key_noun="row")

    def _phantom(self, finding: Violation) -> Anomaly:
        """Explain a PMP together with the write that made the row appear or disappear."""
        row, txns = finding.key, [self._txn(finding.transactions[0])]
        reader = txns[0]
        read, seen = next(iter(self._versions_read(reader, row)), (0, None))
        versions = self._chains.versions.get(row, [])
        if seen not in versions:
            return super().finding(finding)
        own_write = next(
            (w.micro for w in self._data.rows[row].writes if w.txn == reader.number), None
        )
        missed, condition = next(
            (index, condition)
            for index, (f, form, result) in reversed(list(enumerate(reader.micros[:own_write])))
            if f == "select" and row not in dict(result)
            for condition in [Condition.parse(form)]
            if condition.group == self._data.rows[row].group and condition.matches(seen.new)
        )
        position = versions.index(seen)
        if missed < read:
            while position and condition.matches(versions[position - 1].new):
                position -= 1
            cause: Write | None = versions[position]
        else:
            cause = next((w for w in versions[position:] if not condition.matches(w.new)), None)
        if cause is None or cause.txn == reader.number:
            return super().finding(finding)
        txns.append(self._txn(cause.txn))
        change = _change(cause, "T2")
        first, second = sorted((read, missed))
        misses = PictureEdge(
            kind="rw",
            source=0,
            target=1,
            from_micro=first,
            to_micro=cause.micro,
            note=f"misses {_state(cause)}",
            why=f"the first select of T1 does not show that {change}",
        )
        sees = PictureEdge(
            kind="wr",
            source=1,
            target=0,
            from_micro=cause.micro,
            to_micro=second,
            note=f"sees {_state(cause)}",
            why=f"the second select of T1 shows that {change}",
        )
        lines = [
            finding.words,
            f"only the later select shows that {change}",
        ]
        steps = [misses, sees]
        evidence = self._evidence(txns, [row], lines, steps)
        return self._anomaly("PMP", "; ".join(lines), txns, evidence, [row], steps, key=row)

    def proof(self, kind: str, proof: Proof, main: Sequence[CycleEdge] = ()) -> Anomaly:
        """Explain the ``main`` cycle of a proof, and why the other orders are no better."""
        main = main or next(cycle for cycle in proof if any(map(self.is_predicate_rw, cycle)))
        txns: list[Participant] = []
        edges = rotate(main)
        steps = self._steps(edges, txns)
        drawn_count = len(txns)
        name = self._name(edges)
        sentences = [cycle_sentence(steps, ";\n")]
        conclusions = cycle_conclusions(steps, name)
        others = [cycle for cycle in proof if cycle is not main]
        for cycle in others[:_ALTERNATIVES_MAX]:
            other_steps, absence = self._steps(cycle, txns), self._graph.absence(cycle[0].key)
            assert absence is not None
            assert absence.leave is not None
            write = absence.enter if cycle[0].kind == RW else absence.leave
            reader, writer = (
                f"T{self._txn_index(txn, txns) + 1}" for txn in (absence.select.txn, write.txn)
            )
            alternative = (
                f"{reader} could also have missed row {write.row} by reading "
                f"{'before' if cycle[0].kind == RW else 'after'} {_change(write, writer)}"
            )
            sentences.append(f"{alternative}. In that case, {cycle_sentence(other_steps)}")
            conclusions.append(
                f"{alternative}, but that forms the cycle {cycle_path(other_steps)}"
            )
        if len(others) > _ALTERNATIVES_MAX:
            more = f"{len(others) - _ALTERNATIVES_MAX:,} more cycles rule out all other orders"
            sentences.append(more)
            conclusions.append(more)
        rows = self._key_names(
            edge for cycle in proof[: _ALTERNATIVES_MAX + 1] for edge in cycle
        )
        evidence = self._evidence(txns, rows, conclusions, steps)
        text, drawn_rows = ".\n".join(sentences), self._key_names(edges)
        return self._anomaly(
            kind,
            text,
            txns,
            evidence,
            drawn_rows,
            steps,
            cycle_name=name,
            drawn_count=drawn_count,
        )

    def is_predicate_rw(self, edge: CycleEdge) -> bool:
        return edge.kind == RW and self._graph.absence(edge.key) is not None

    def _name(self, edges: Sequence[CycleEdge]) -> str:
        if not any(map(self.is_predicate_rw, edges)):
            return super()._name(edges)
        rw_count = sum(edge.kind == RW for edge in edges)
        if rw_count == len(edges) == 2:
            return "predicate write skew"
        is_timeless = all(edge.key >= 0 for edge in edges)
        return "phantom" if rw_count == 1 and is_timeless else ""

    # --- dependencies -----------------------------------------------------------------------------

    def _key_names(self, edges: Iterable[CycleEdge]) -> list[Any]:
        return [
            absence.enter.row
            if (absence := self._graph.absence(edge.key))
            else self._keys[edge.key]
            for edge in edges
            if edge.key >= 0
        ]

    def _steps(self, edges: Iterable[CycleEdge], txns: list[Participant]) -> list[PictureEdge]:
        steps = []
        for edge in edges:
            absence = self._graph.absence(edge.key)
            if absence is None:
                steps += super()._steps([edge], txns)
            else:
                ends = self._txn_index(edge.source, txns), self._txn_index(edge.target, txns)
                steps.append(_absence_step(absence, edge.kind, *ends))
        return steps

    def _step(
        self, kind: int, key: Any, txns: list[Participant], source: int, target: int
    ) -> PictureEdge:
        if kind not in (WW, WR, RW):
            return super()._step(kind, key, txns, source, target)
        before, after = txns[source], txns[target]
        first, second = f"T{source + 1}", f"T{target + 1}"
        writes, versions = self._data.rows[key].writes, self._chains.versions.get(key, [])
        earlier = [write for write in writes if write.txn == before.number]
        later = [write for write in writes if write.txn == after.number]
        if kind == WW:
            reasons = [
                (old.micro, new.micro, f"replaces {_state(old)}",
                 f"{_change(new, second)} after {first} had set v = {old.new}")
                for old in earlier for new in later if _follows(versions, old, new)
            ]  # fmt: skip
        elif kind == WR:
            reasons = [
                (write.micro, read, f"sees row {key}",
                 (f"{_selected(after, read, second)} and got row {key} with v = {write.new}, "
                  f"which {first} wrote"))
                for read, write in self._versions_read(after, key) if write in earlier
            ]  # fmt: skip
        else:
            reasons = [
                (read, new.micro, f"misses {_state(new)}",
                 (f"{_selected(before, read, first)} and got row {key} with v = {old.new}, "
                  f"before {_change(new, second, 'it')}"))
                for read, old in self._versions_read(before, key) for new in later
                if _follows(versions, old, new)
            ]  # fmt: skip
        from_micro, to_micro, note, why = reasons[0]  # ``finding`` expects a LookupError
        return PictureEdge(
            kind=EDGE_NAMES[kind],
            source=source,
            target=target,
            from_micro=from_micro,
            to_micro=to_micro,
            note=note,
            why=why,
        )

    def _versions_read(self, txn: Participant, row: int) -> list[tuple[int, Write]]:
        """Return the selects that returned another transaction's version of a row, with it."""
        by_value = self._data.rows[row].by_value if row in self._data.rows else {}
        return [
            (index, by_value[value])
            for index, (f, _, result) in enumerate(txn.micros)
            if f == "select" and txn.outcome == "ok"
            for number, value in result
            if number == row and value in by_value and by_value[value].txn != txn.number
        ]

    # --- micro-operations -------------------------------------------------------------------------

    def _actions(
        self, txn: Participant, keys: Collection[Any], cited: Collection[int | None]
    ) -> str:
        known = txn.outcome == "ok"
        micros = [micro for index, micro in enumerate(txn.micros) if index in cited] or [
            micro for micro in txn.micros if self._concerns(micro, keys)
        ]
        return self._listed(
            [
                _action(micro, keys, known=known)
                for micro in micros
                if known or micro[0] != "select"
            ]
        )

    def _concerns(self, micro: Micro, keys: Collection[Any]) -> bool:
        if micro[0] != "select":
            return micro[1][1] in keys
        rows = self._data.rows
        return any(key not in rows or rows[key].group == micro[1][0] for key in keys)

    def _focus(self, micros: Iterable[Micro], keys: Collection[Any]) -> set[Any]:
        return set(keys)

    def _micro_text(self, micro: Micro, focus: Collection[Any], *, known: bool) -> str:
        if micro[0] == "select":
            result = _result(micro[2], focus, short=True) if known else "?"
            return (
                f"select {str(Condition.parse(micro[1])).replace(' = ', '=')} \u2192 {result}"
            )
        _, row, old, new = write_of(micro)
        values = " \u2192 ".join(str(value) for value in (old, new) if value is not None)
        return f"{micro[0]} row {row} v={values}"

    def _micro_summary(self, micro: Micro, *, known: bool) -> str:
        return _action(micro, (), known=known)

    def _lane(
        self, key: Any, orders: Mapping[Any, Sequence[Any]], txns: Sequence[Participant]
    ) -> Lane | None:
        versions = self._chains.versions.get(key)
        if versions is None:
            return None
        order, numbers = list(map(_state, versions)), [txn.number for txn in txns]
        wrote = {
            _state(write): numbers.index(write.txn)
            for write in versions
            if write.txn in numbers
        }
        reads = [
            (index, order[: versions.index(write) + 1])
            for index, txn in enumerate(txns)
            for _, write in self._versions_read(txn, key)
            if write in versions
        ]
        return lane_of(key, order, reads, wrote)


def _follows(versions: Sequence[Write], old: Write, new: Write) -> bool:
    """Return whether ``new`` replaced ``old``, directly or after other versions."""
    if new.old is not None and new.old == old.new:
        return True
    return old in versions and new in versions[versions.index(old) + 1 :]


def _absence_step(absence: Absence, kind: int, source: int, target: int) -> PictureEdge:
    select, write = absence.select, absence.enter if kind == RW else absence.leave
    assert write is not None
    reader, writer = (source, target) if kind == RW else (target, source)
    micros = (select.micro, write.micro) if kind == RW else (write.micro, select.micro)
    change = _change(write, f"T{writer + 1}", "")
    return PictureEdge(
        kind=EDGE_NAMES[kind],
        source=source,
        target=target,
        from_micro=micros[0],
        to_micro=micros[1],
        note=f"misses row {write.row}" if kind == RW else f"row {write.row} is gone",
        why=f"T{reader + 1} selected WHERE {select.condition} and did not get row {write.row}, "
        f"which {change}",
    )


def _selected(txn: Participant, micro: int, name: str) -> str:
    return f"{name} selected WHERE {Condition.parse(txn.micros[micro][1])}"


def _state(write: Write) -> str:
    return "deleted" if write.new is None else f"v={write.new}"


def _change(write: Write, name: str, row: str | None = None) -> str:
    """Describe a write of the transaction ``name``. ``row`` replaces the name of the row."""
    row = f"row {write.row}" if row is None else row
    return " ".join(f"{name} {_write_text(row, write.old, write.new)}".split())


def _write_text(row: str, old: int | None, new: int | None) -> str:
    if old is None:
        return f"inserted {row} with v = {new}"
    return f"deleted {row}" if new is None else f"updated {row} from v = {old} to {new}"


def _action(micro: Micro, focus: Collection[Any], *, known: bool) -> str:
    if micro[0] == "select":
        result = f"got {_result(micro[2], focus)}" if known else "result unknown"
        return f"selected WHERE {Condition.parse(micro[1])} ({result})"
    _, row, old, new = write_of(micro)
    return _write_text(f"row {row}", old, new)


def _result(
    result: Sequence[Sequence[int]], focus: Collection[Any], *, short: bool = False
) -> str:
    """List the rows of a result. If it is long, the rows in ``focus`` take precedence."""
    numbers = sorted((row for row, _ in result), key=lambda row: (row not in focus, row))
    if not numbers:
        return "no rows"
    text = ", ".join(map(str, sorted(numbers[:_RESULT_ROWS_MAX])))
    if len(numbers) > _RESULT_ROWS_MAX:
        text += ", \u2026" if short else f" and {len(numbers) - _RESULT_ROWS_MAX} more"
    noun = "rows" if len(numbers) > 1 else "row"
    return f"{noun} {text}"
