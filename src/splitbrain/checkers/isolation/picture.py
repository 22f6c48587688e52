"""The data for a transaction diagram: boxes of micro-operations, their edges, and versions.

The data consists of short strings and numbers, however large the values in the history are:

    {"transactions": [{"process": 3, "op": 4, "begin_ns": 120, "end_ns": 160, "outcome": "ok",
                       "micros": [{"place": 0, "text": "read x \u2192 []"},
                                  {"place": 1, "text": "append y 7"}]}, ...],
     "steps": [{"kind": "rw", "source": 0, "target": 1, "from_micro": 0, "to_micro": 1,
                "note": "misses 5", "why": "T1 read key x as [], without T2's append of 5"}, ...],
     "versions": [{"key": "x", "line": [{"text": "", "read_by": [0]}, {"text": "5", "by": 1}]}]}

``source``, ``target``, ``by`` and ``read_by`` are indexes into ``transactions``. ``place``,
``from_micro`` and ``to_micro`` are indexes into the micro-operations of a transaction.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import Any, Final

import msgspec

from splitbrain.checkers.isolation.appends import Micro, value_excerpt

_VERSIONS_MAX: Final = 12
_WHOLE_ORDER_MAX: Final = 8
_WORD_MAX: Final = 14
_ELLIPSIS: Final = "\u2026"
_CONTEXT: Final = 2
"""How many elements of a long list are shown on either side of the relevant one."""


class Part(msgspec.Struct, frozen=True, omit_defaults=True):
    """A micro-operation. ``place`` is its index; ``aside`` marks it as irrelevant to the anomaly."""

    place: int
    text: str
    aside: bool = False


class Box(msgspec.Struct, frozen=True, omit_defaults=True, kw_only=True):
    """A transaction.

    Attributes:
        client: the name of its process in a history file, if that is not its number.
        op: the index of its invocation.
        begin_ns: the time of its invocation, or -1 if the history has no times.
        end_ns: the time of its completion, or None if it never completed.
        outcome: ok, fail or info.
        micros: the relevant micro-operations, and any others that fit.
        left_out: the number of micro-operations that did not fit.
    """

    process: int
    client: str = ""
    op: int
    begin_ns: int
    end_ns: int | None = None
    outcome: str
    micros: tuple[Part, ...]
    left_out: int = 0


class PictureEdge(msgspec.Struct, frozen=True, omit_defaults=True, kw_only=True):
    """A dependency between two transactions.

    Attributes:
        kind: ww, wr, rw, process or realtime.
        from_micro: the source's micro-operation that causes the dependency, or None for a time
            order.
        to_micro: the target's micro-operation that causes it, or None for a time order.
        note: the reason in two or three words.
        why: the reason as a sentence.
    """

    kind: str
    source: int
    target: int
    from_micro: int | None = None
    to_micro: int | None = None
    note: str
    why: str


class Version(msgspec.Struct, frozen=True, omit_defaults=True, kw_only=True):
    """A version of a key, labeled with its last write. The initial version has no text.

    Attributes:
        by: its writer, if that transaction is in the diagram.
        read_by: the transactions that read this version.
        unread: whether it was never read, and so follows the known versions in an unknown order.
        skipped: if nonzero, this entry is a placeholder for that many omitted versions.
    """

    text: str = ""
    by: int | None = None
    read_by: tuple[int, ...] = ()
    unread: bool = False
    skipped: int = 0


class Fork(msgspec.Struct, frozen=True):
    """A branch of versions that reads observed, which diverges after the version at ``after``."""

    after: int
    line: tuple[Version, ...]


class Lane(msgspec.Struct, frozen=True, omit_defaults=True):
    """The versions of one key in order."""

    key: str
    line: tuple[Version, ...]
    forks: tuple[Fork, ...] = ()


class Picture(msgspec.Struct, frozen=True, omit_defaults=True):
    """A complete diagram."""

    transactions: tuple[Box, ...]
    steps: tuple[PictureEdge, ...] = ()
    versions: tuple[Lane, ...] = ()


def word(value: Any) -> str:
    """Return a key or an element as a short string."""
    text = value if isinstance(value, str) else value_excerpt(value)
    return text if len(text) <= _WORD_MAX else f"{text[: _WORD_MAX - 1]}{_ELLIPSIS}"


# --- boxes ----------------------------------------------------------------------------------------


def micro_text(micro: Micro, focus: Collection[Any], *, known: bool) -> str:
    """Format a micro-operation.

    Long lists are shortened to the neighborhood of the elements in ``focus``. If ``known`` is
    false, the result of a read is shown as a question mark.
    """
    f, key, value = micro
    if f == "r":
        return f"read {word(key)} \u2192 {_value_text(value, focus) if known else '?'}"
    return f"{'append' if f == 'append' else 'write'} {word(key)} {word(value)}"


def _value_text(value: Any, focus: Collection[Any]) -> str:
    if not isinstance(value, list):
        return word(value)
    first, last = 0, len(value)
    if len(value) > 2 * _CONTEXT + 1:
        index = next(
            (index for index, element in enumerate(value) if element in focus), len(value) - 1
        )
        first, last = max(0, index - _CONTEXT), min(len(value), index + _CONTEXT + 1)
    texts = [word(element) for element in value[first:last]]
    if first > 0:
        texts.insert(0, _ELLIPSIS)
    if last < len(value):
        texts.append(_ELLIPSIS)
    return f"[{', '.join(texts)}]"


# --- versions -------------------------------------------------------------------------------------


def lane_of(
    key: Any,
    order: Sequence[Any],
    reads: Sequence[tuple[int, Sequence[Any]]],
    wrote: Mapping[Any, int],
) -> Lane:
    """Return the versions of a key near those that the given transactions read and wrote.

    Args:
        order: the elements of the key in version order, as far as it is known.
        reads: pairs of a reader and the elements that it saw.
        wrote: the transaction that wrote each element.
    """
    readers: dict[tuple[int, tuple[Any, ...]], dict[int, None]] = {}
    for reader, elements in reads:
        pairs = enumerate(zip(elements, order, strict=False))
        fork = next(
            (index for index, (element, expected) in pairs if element != expected), None
        )
        fork = min(len(elements), len(order)) if fork is None else fork
        readers.setdefault((fork, tuple(elements[fork:])), {})[reader] = None
    positions = {
        element: position for position, element in enumerate(order, start=1) if element in wrote
    }
    shown_positions = {0, *positions.values(), *(fork for fork, _ in readers)}
    shown_positions |= {min(fork + 1, len(order)) for fork, branch in readers if branch}
    if len(order) <= _WHOLE_ORDER_MAX:
        shown_positions = set(range(len(order) + 1))
    line: list[Version] = []
    line_index: dict[int, int] = {}
    previous = -1
    for position in sorted(shown_positions)[:_VERSIONS_MAX]:
        line += _skipped(position - previous - 1)
        previous = position
        line_index[position] = len(line)
        text, by = "", None
        if position:
            text, by = word(order[position - 1]), wrote.get(order[position - 1])
        line.append(Version(text=text, by=by, read_by=tuple(readers.get((position, ()), ()))))
    line += _skipped(len(order) - previous)
    conflicting = {element for _, branch in readers for element in branch}
    line += [
        Version(text=word(element), by=by, unread=True)
        for element, by in wrote.items()
        if element not in positions and element not in conflicting
    ]
    forks = [
        Fork(line_index[fork], _branch_versions(branch, wrote, tuple(branch_readers)))
        for (fork, branch), branch_readers in readers.items()
        if branch and fork in line_index
    ]
    return Lane(word(key), tuple(line), tuple(forks))


def _skipped(count: int) -> list[Version]:
    return [Version(skipped=count)] if count else []


def _branch_versions(
    elements: Sequence[Any], wrote: Mapping[Any, int], read_by: tuple[int, ...]
) -> tuple[Version, ...]:
    """Return the first few elements and the last element of a diverging read."""
    versions = [
        Version(text=word(element), by=wrote.get(element))
        for element in elements[:-1][:_CONTEXT]
    ]
    last = Version(text=word(elements[-1]), by=wrote.get(elements[-1]), read_by=read_by)
    return (*versions, *_skipped(len(elements) - 1 - len(versions)), last)
