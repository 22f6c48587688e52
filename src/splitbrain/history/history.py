"""A history, which holds all events of a test in the order in which they were recorded.

**Index and position.** An *index* (``op.index``) is the event's number in the whole history, and
never changes. A *position* is an offset into one particular ``History``, as in ``history[3]``. The
two are equal in a whole history. A *view* (a slice, ``filter``, ``by_key`` or ``client_ops``)
contains a subset of the ops. Its positions start at 0, but its ops keep their indexes, so anomalies
found in a view refer to events that can be looked up in the file. All methods that take or return
an ``int`` use indexes, and on a view they operate on the whole underlying history:

    >>> h = History([Op(process=0, type="invoke", f="read", key="x"),
    ...              Op(process=1, type="invoke", f="read", key="y"),
    ...              Op(process=0, type="ok", f="read", key="x", value=5)])
    >>> h.completion(0), h.completion(1), h.invocation(2)
    (2, None, 0)
    >>> view = h.filter(lambda op: op.type == "ok")
    >>> len(view), view[0].index, view.at(view.invocation(2)).type
    (1, 2, 'invoke')

**Pairing.** A completion belongs to the open invocation of its process. All nemesis events have
type ``info``. They are paired by ``f`` and by the ``id`` in their value, with invocations and
completions alternating. The events ``node-crash``, ``node-panic``, ``invariant-broken``, ``phase``
and ``probes`` are not paired.
"""

from __future__ import annotations

import enum
from array import array
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any, overload

import msgspec

from splitbrain.history.op import NEMESIS, Op

if TYPE_CHECKING:  # numpy is slow to import, and only columns need it
    import numpy as np
    import numpy.typing as npt

    Ints = npt.NDArray[np.int64]


TYPE_CODES: Mapping[str, int] = {"invoke": 0, "ok": 1, "fail": 2, "info": 3}
"""The values of ``Columns.type``."""

UNPAIRED_EVENTS = frozenset(
    {
        "invariant-broken",
        "node-crash",
        "node-panic",
        "phase",
        "pod-event",
        "probes",
        "sequence-step",
    }
)
"""Nemesis events that have no completion."""


class Mispaired(ValueError):
    """The events do not form a valid history. ``position`` is the first offending event."""

    def __init__(self, position: int, problem: str) -> None:
        super().__init__(f"event {position}: {problem}")
        self.position = position
        self.problem = problem


class Columns(msgspec.Struct, frozen=True, kw_only=True, eq=False):
    """A history as int64 columns with one row per op, for fast checkers.

    Attributes:
        process: the op's process, or -1 for the nemesis.
        type: the op's type, encoded by TYPE_CODES.
        f: a position in ``functions``.
        key: a position in ``keys``.
        value: a position in ``values``.
        time: the time in nanoseconds.
        completion: for an invocation, the row of its completion, or -1 if there is no such row.
        functions: the interned function names. Position 0 is None in all three tables.
        keys: the interned keys.
        values: the interned values, in the form that they have in the ops.
    """

    index: Ints
    process: Ints
    type: Ints
    f: Ints
    key: Ints
    value: Ints
    time: Ints
    completion: Ints
    functions: tuple[Any, ...]
    keys: tuple[Any, ...]
    values: tuple[Any, ...]


class History(Sequence[Op]):
    """An immutable sequence of events (``Op``), in which invocations are paired with completions.

    Args:
        ops: the events in order. Each index must be the op's position, or -1 to have it assigned.

    Raises:
        Mispaired: a completion has no invocation, a process invokes an operation while another is
            still open, or an index differs from its position. This is a ValueError.
    """

    __slots__ = ("_by_index", "_ops", "_partner", "_whole")

    def __init__(self, ops: Iterable[Op] = ()) -> None:
        self._ops: Sequence[Op] = _numbered(tuple(ops))
        self._by_index: Sequence[Op] | Mapping[int, Op] = self._ops
        self._partner: Sequence[int] | Mapping[int, int] = pair_events(self._ops)
        self._whole: History | None = None  # not a cycle, so that memory is freed at once

    # --- the Sequence protocol --------------------------------------------------------------

    def __len__(self) -> int:
        return len(self._ops)

    @overload
    def __getitem__(self, position: int) -> Op: ...
    @overload
    def __getitem__(self, position: slice) -> History: ...
    def __getitem__(self, position: int | slice) -> Op | History:
        if isinstance(position, slice):
            return self._view(self._ops[position])
        return self._ops[position]

    def __iter__(self) -> Iterator[Op]:
        return iter(self._ops)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, History) and tuple(self._ops) == tuple(other._ops)

    def __hash__(self) -> int:
        ends = [(op.index, op.time_ns, op.process) for op in (*self._ops[:1], *self._ops[-1:])]
        return hash((len(self._ops), *ends))

    def __repr__(self) -> str:
        kind = "History" if self._whole is None else "view of a History"
        return f"<{kind}: {len(self._ops)} events>"

    # --- lookups by index, in the whole history ---------------------------------------------

    @property
    def whole(self) -> History:
        """The whole history underlying this view, or the history itself if it is not a view."""
        return self if self._whole is None else self._whole

    def at(self, index: int) -> Op:
        if index < 0:
            raise IndexError(f"the history has no event with index {index}")
        return self._by_index[index]

    def completion(self, index: int) -> int | None:
        """Return the index of the completion for the invocation at ``index``, or None if it is open."""
        partner = self._partner[index]
        return partner if partner > index else None

    def invocation(self, index: int) -> int | None:
        partner = self._partner[index]
        return partner if 0 <= partner < index else None

    def invocations(self) -> Iterator[tuple[Op, Op | None]]:
        """Yield each client invocation with its completion (None if it is open), in order."""
        all_ops, partner = self._by_index, self._partner
        for op in self._ops:
            if op.type == "invoke":
                completion = partner[op.index]
                yield op, all_ops[completion] if completion >= 0 else None

    # --- views ------------------------------------------------------------------------------

    def with_ops(self, changed: Mapping[int, Op]) -> History:
        """Return a copy of this whole history with ops replaced by index, keeping the pairing."""
        history = self._view(tuple([changed.get(op.index, op) for op in self._ops]))
        history._whole, history._by_index = None, history._ops
        return history

    def reordered(self, places: Ints) -> History:
        """Return this whole history in a different order, keeping the pairing.

        Operations of the same client may overlap in the result.
        """
        import numpy as np

        ops = [
            msgspec.structs.replace(self._ops[place], index=index)
            for index, place in enumerate(places.tolist())
        ]
        new_position = np.empty(len(places), np.int64)
        new_position[places] = np.arange(len(places))
        partner = np.asarray(self._partner, np.int64)[places]
        history = self._view(tuple(ops))
        history._partner = array(
            "q", np.where(partner < 0, -1, new_position[partner]).tobytes()
        )
        history._whole, history._by_index = None, history._ops
        return history

    def filter(self, keep: Callable[[Op], bool]) -> History:
        return self._view(tuple(op for op in self._ops if keep(op)))

    def operation_count(self) -> int:
        return [op.type for op in self._ops].count("invoke")

    def with_extra_fields(self) -> History:
        """Return the view of the events that have an ``ext``."""
        return self._view(tuple([op for op in self._ops if op.ext is not None]))

    def client_ops(self) -> History:
        return self._view(tuple(op for op in self._ops if op.process != NEMESIS))

    def nemesis_ops(self) -> History:
        return self._view(tuple([op for op in self._ops if op.process == NEMESIS]))

    def by_key(self) -> dict[Any, History]:
        """Group the client ops by key, in order of first use. Keys are made hashable by ``freeze``.

        A completion belongs to the key of its invocation, whether or not it repeats the key.
        """
        groups: dict[Any, list[Op]] = defaultdict(list)
        views: dict[Any, History] = {}
        all_ops, partner = self._by_index, self._partner
        for op in self._ops:
            if op.process == NEMESIS:
                continue
            key = op.key
            if op.type != "invoke":
                key = all_ops[partner[op.index]].key
            if type(key) is not str and isinstance(key, bool | list | dict):
                key = freeze(key)
            groups[key].append(op)
        for key in list(groups):  # free each list as soon as it has been converted
            views[key] = self._view(tuple(groups.pop(key)))
        return views

    def columns(self) -> Columns:
        """Convert this history or view to integer columns with interned tables."""
        import numpy as np

        functions, keys, values = _Interner(), _Interner(), _Interner()
        rows = len(self)

        def column(numbers: Iterable[int]) -> Ints:
            return np.fromiter(numbers, dtype=np.int64, count=rows)

        index = column(op.index for op in self)
        partner = np.asarray(self._partner, np.int64)
        row_of = np.full(len(partner), -1)
        row_of[index] = np.arange(rows)
        return Columns(
            index=index,
            process=column(op.process for op in self),
            type=column(TYPE_CODES[op.type] for op in self),
            f=column(functions.code(op.f) for op in self),
            key=column(keys.code(op.key) for op in self),
            value=column(values.code(op.value) for op in self),
            time=column(op.time_ns for op in self),
            completion=np.where(partner[index] > index, row_of[partner[index]], -1),
            functions=tuple(functions.table),
            keys=tuple(keys.table),
            values=tuple(values.table),
        )

    def _view(self, ops: Sequence[Op]) -> History:
        view = object.__new__(History)
        view._ops, view._by_index = ops, self._by_index
        view._partner = self._partner
        view._whole = self.whole
        return view


def paired(ops: Sequence[Op], partners: Sequence[int]) -> History:
    """Build a whole history from ops whose indexes are their positions, without validating them."""
    history = object.__new__(History)
    history._ops = history._by_index = ops
    history._partner, history._whole = partners, None
    return history


def renumbered(ops: Iterable[Op]) -> History:
    """Build a whole history from ops that still have the indexes of another history."""
    return History(
        msgspec.structs.replace(op, index=position) for position, op in enumerate(ops)
    )


class Frozen(enum.Enum):
    """Markers that keep true distinct from 1, and maps distinct from lists of pairs, as in JSON."""

    TRUE = "true"
    FALSE = "false"
    MAP = "map"

    def __repr__(self) -> str:
        return self.value

    __str__ = __repr__


_SCALARS = frozenset({int, str, float, type(None)})


def freeze(value: Any) -> Any:
    """Return a hashable form of a JSON-compatible value, which preserves equality exactly.

    Lists become tuples, mappings become a marker followed by sorted pairs, and booleans become
    markers.

    >>> freeze([1, [2, None], {"b": [3], "a": True}])
    (1, (2, None), (map, ('a', true), ('b', (3,))))
    """
    if type(value) in _SCALARS:  # fast path, because the Mapping test below is slow
        return value
    if value is True or value is False:
        return Frozen.TRUE if value else Frozen.FALSE
    if isinstance(value, list | tuple):
        return tuple([freeze(item) for item in value])
    if isinstance(value, Mapping):
        pairs = [(freeze(name), freeze(item)) for name, item in value.items()]
        return (Frozen.MAP, *sorted(pairs, key=repr))
    if isinstance(value, set | frozenset):
        return frozenset(freeze(item) for item in value)
    return value


def _numbered(ops: tuple[Op, ...]) -> tuple[Op, ...]:
    mismatches = [position for position, op in enumerate(ops) if op.index != position]
    numbered = list(ops) if mismatches else []
    for position in mismatches:
        if ops[position].index != -1:
            problem = (
                f"the event has index {ops[position].index}, but is at position {position} in "
                "the history. To use part of a history, filter or slice the History object, "
                "or call renumbered()"
            )
            raise Mispaired(position, problem)
        numbered[position] = msgspec.structs.replace(ops[position], index=position)
    return tuple(numbered) if mismatches else ops


def pair_events(ops: Sequence[Op]) -> array[int]:
    """Return the position of each event's invocation or completion, or -1 if it has none."""
    partner = array("q", [-1]) * len(ops)
    open_by_process: dict[int, int] = {}
    open_by_fault: dict[tuple[str, Any], int] = {}
    for position, op in enumerate(ops):
        process = op.process
        if process == NEMESIS:
            _pair_fault(op, position, open_by_fault, partner)
            continue
        invocation = open_by_process.pop(process, -1)
        if op.type == "invoke" and invocation < 0:
            open_by_process[process] = position
        elif op.type != "invoke" and invocation >= 0 and ops[invocation].f == op.f:
            partner[invocation], partner[position] = position, invocation
        else:
            raise Mispaired(position, _mismatch(op, invocation, ops))
    return partner


def _mismatch(op: Op, invocation: int, ops: Sequence[Op]) -> str:
    """Explain why a client event does not match its process's open invocation (-1 if none)."""
    if op.type == "invoke":
        return (
            f"process {op.process} invokes {op.f} while its invocation at event {invocation} "
            "is still open. Give concurrent clients different process numbers, and complete "
            "an operation whose outcome is unknown with an info event"
        )
    text = f"process {op.process} completes {op.f}"
    if invocation < 0:
        return (
            f"{text} ({op.type}) without an open invocation. Add the invoke event, or remove "
            "the completion"
        )
    return (
        f"{text}, but it invoked {ops[invocation].f} at event {invocation}. Use the same f "
        "in both events"
    )


def _pair_fault(
    op: Op, position: int, open_by_fault: dict[tuple[str, Any], int], partner: array[int]
) -> None:
    if op.type != "info":
        problem = (
            f"process {NEMESIS} is reserved for the nemesis, whose events must have type "
            f"info, not {op.type}"
        )
        raise Mispaired(position, f"{problem}. A client's process number must be 0 or higher")
    if op.f in UNPAIRED_EVENTS:
        return
    fault_id = op.value.get("id") if isinstance(op.value, Mapping) else None
    fault = (op.f, freeze(fault_id))
    invocation = open_by_fault.pop(fault, -1)
    if invocation < 0:
        open_by_fault[fault] = position
    else:
        partner[invocation], partner[position] = position, invocation


class _Interner:
    """Maps each distinct value to a small integer. None is 0, and True differs from 1."""

    def __init__(self) -> None:
        self.table: list[Any] = [None]
        self._codes: dict[Any, int] = {}

    def code(self, value: Any) -> int:
        if value is None:
            return 0
        name = freeze(value) if isinstance(value, bool | list | tuple | dict | set) else value
        code = self._codes.get(name)
        if code is None:
            code = len(self.table)
            self._codes[name] = code
            self.table.append(value)
        return code
