"""The ``total-queue`` model for history files.

    {:type :invoke, :f :enqueue, :value 3}
    {:type :ok, :f :dequeue, :value 3}         {:type :fail, :f :dequeue, :error :empty}
    {:type :ok, :f :drain, :value [4 5]}

The queue checker requires distinct elements. Repeated enqueues of an element are therefore
numbered, and each dequeue is matched with one of the copies. An element counts as lost only if the
queue was emptied after it was enqueued, either by a drain or by a final dequeue that found nothing.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Sequence
from heapq import heappop, heappush
from typing import Any, Final

import msgspec

from splitbrain.checkers.file_models.base import (
    Context,
    FileModel,
    bad_value,
    is_integer,
    require_no_argument,
    require_no_result,
)
from splitbrain.checkers.observations import all_of, at_least_one, require_observed
from splitbrain.checkers.result_text import excerpt, show
from splitbrain.checkers.scope import declare_scope
from splitbrain.checkers.verdict import Result
from splitbrain.checkers.workloads.queue import NEVER, TAKEN, checker_of_promise
from splitbrain.errors import BadOperation, UnknownName
from splitbrain.history.contradictions import with_replaced
from splitbrain.history.history import History, freeze
from splitbrain.history.op import Op

_GUARANTEES: Final = ("at-least-once", "exactly-once", "fifo")
_EMPTY: Final = ("empty", "exhausted")
"""The errors or values that Jepsen's clients record when a queue is empty."""

_Operation = tuple[Op, Op | None]


class _Copy(msgspec.Struct, frozen=True):
    """A repeated enqueue of an element."""

    element: Any
    number: int

    def __str__(self) -> str:
        return f"{show(self.element)} (copy {self.number})"


@declare_scope("key")
class TotalQueue(FileModel):
    """No enqueued element is lost, and no dequeued element is fabricated (Jepsen's total-queue).

    Args:
        promise: the delivery guarantee, which is ``at-least-once`` (the default, as in Jepsen),
            ``exactly-once`` or ``fifo``.
    """

    noun = "a queue"
    functions = ("enqueue", "dequeue", "drain")
    extra_fields = ("commit_ts", TAKEN)
    handles_keys = True

    def __init__(self, promise: str | None = None) -> None:
        if promise is not None and promise not in _GUARANTEES:
            raise UnknownName("queue guarantee", promise, _GUARANTEES)
        self._promise = promise
        self._checker = checker_of_promise(promise or "at-least-once")

    def _validate(self, invoke: Op, ok: Op | None) -> None:
        if ok is not None and not is_integer((ok.ext or {}).get("commit_ts", 0)):
            raise bad_value(ok, "an integer", "commit_ts")
        if invoke.f == "enqueue":
            if invoke.value is None:
                raise bad_value(invoke, "an element")
            require_no_result(invoke, ok)
            return
        require_no_argument(invoke, ok)
        is_drain = ok is not None and ok.f == "drain" and not isinstance(ok.value, list)
        if ok is not None and is_drain and ok.value not in (None, *_EMPTY):
            raise bad_value(ok, "a list of elements")

    def _check(self, history: History, context: Context) -> Result:
        changed: dict[int, Op] = {}
        for part in history.by_key().values():
            operations = list(part.invocations())
            changed |= _with_distinct_elements(operations, in_order=self._promise == "fifo")
            changed |= _last_empty_dequeues(operations, context)
        history = with_replaced(history, changed)
        result = self._checker.check(history, {}, context.budget)
        stats = result.stats
        if self._promise is None:
            context.notes.append(
                "elements are allowed to be dequeued more than once and in any order; use "
                "--guarantee to check a stronger guarantee"
            )
        undrained = (
            sum(map(_count_undrained, history.by_key().values())) if stats["missing"] else 0
        )
        problem = (
            "were never dequeued, but they may still be in the queue, or a drain with an unknown "
            "outcome may have removed them. End the test with a successful drain"
        )
        taken = stats["dequeued"] + stats["drained"]
        return require_observed(
            result,
            all_of(
                "acknowledged elements", stats["enqueued"], undrained, problem, "unobserved"
            ),
            at_least_one("dequeued elements", taken, "no element was dequeued"),
        )


def _received(end: Op | None) -> list[Any]:
    """Return the elements that a dequeue or drain received, even if the drain was interrupted."""
    if end is None or end.f == "enqueue":
        return []
    if end.f == "drain":
        return end.value if isinstance(end.value, list) else []
    return [end.value] if end.type == "ok" and end.value is not None else []


def _possibly_received(end: Op) -> list[Any]:
    elements = (end.ext or {}).get(TAKEN, [])
    if not isinstance(elements, list):
        raise bad_value(end, "a list of elements", TAKEN)
    return elements


def _with_distinct_elements(
    operations: Sequence[_Operation], *, in_order: bool
) -> dict[int, Op]:
    """Rewrite the events of one queue so that its elements are hashable and distinct.

    Dequeues that returned nothing become failures, and drains that found the queue empty succeed.
    """
    changed: dict[int, Op] = {}
    copies = Counter[Any]()
    waiting: dict[Any, list[tuple[int, int, Any]]] = defaultdict(list)
    latest: dict[Any, Any] = {}

    def take(value: Any) -> Any:
        """Return the waiting copy that was acknowledged first, or else the last copy taken."""
        element = freeze(value)
        if waiting[element]:
            latest[element] = heappop(waiting[element])[-1]
        return latest.get(element, element)

    events = [
        (invoke if invoke.f == "enqueue" else end, end) for invoke, end in operations if end
    ] + [(invoke, end) for invoke, end in operations if end is None and invoke.f == "enqueue"]
    for op, end in sorted(events, key=lambda event: event[0].index):
        if op.f == "enqueue":
            name = element = freeze(op.value)
            if end is None or end.type != "fail":
                copies[element] += 1
                if copies[element] > 1:
                    name = _repeated(op, element, copies[element], in_order=in_order)
                acknowledged_at = end.index if end is not None and end.type == "ok" else NEVER
                heappush(waiting[element], (acknowledged_at, op.index, name))
            changed[op.index] = msgspec.structs.replace(op, value=name)
            continue
        elements = [take(value) for value in _received(op)]
        if op.type == "info" and TAKEN in (op.ext or {}):
            taken = [take(value) for value in _possibly_received(op)]
            changed[op.index] = msgspec.structs.replace(op, value=elements, ext={TAKEN: taken})
        elif op.f == "drain":
            outcome = "ok" if _found_nothing(op) else op.type
            changed[op.index] = msgspec.structs.replace(op, type=outcome, value=elements)
        elif elements:
            changed[op.index] = msgspec.structs.replace(op, value=elements[0])
        elif op.type == "ok":
            changed[op.index] = msgspec.structs.replace(op, type="fail")
    return changed


def _repeated(invoke: Op, element: Any, number: int, *, in_order: bool) -> _Copy:
    if in_order:
        raise BadOperation(
            invoke,
            f"{excerpt(invoke.value)} is enqueued twice, but --guarantee fifo requires "
            "distinct elements. Use --model fifo-queue instead",
        )
    return _Copy(element, number)


def _last_empty_dequeues(operations: Sequence[_Operation], context: Context) -> dict[int, Op]:
    """If a queue has no drains, convert the final dequeues that found it empty into drains."""
    if any(invoke.f == "drain" for invoke, _ in operations):
        return {}
    last_take = max((end.index for _, end in operations if end and _received(end)), default=-1)
    changed = {}
    for invoke, end in operations:
        if invoke.f == "dequeue" and end and invoke.index > last_take and _found_nothing(end):
            changed[invoke.index] = msgspec.structs.replace(invoke, f="drain")
            changed[end.index] = msgspec.structs.replace(end, f="drain", type="ok", value=[])
    if changed:
        context.notes.append(
            "a queue has no drain, so a final dequeue that found it empty is treated as one"
        )
    return changed


def _found_nothing(end: Op) -> bool:
    if end.type == "ok":
        return end.value is None
    code = (end.error or "").partition(":")[0]
    return end.type == "fail" and (code in _EMPTY or end.value in _EMPTY)


def _count_undrained(queue: History) -> int:
    """Count the missing acknowledged elements that no drain proves to be lost."""
    acknowledgements: dict[Any, int] = {}
    received: set[Any] = set()
    last_drain, has_unknown_drain = -1, False
    for invoke, end in queue.invocations():
        outcome = "info" if end is None else end.type
        if invoke.f == "enqueue":
            if end is not None and outcome == "ok":
                acknowledgements[invoke.value] = end.index
            continue
        received.update(_received(end))
        if end is not None and outcome == "info" and TAKEN in (end.ext or {}):
            received.update(_possibly_received(end))
        elif invoke.f == "drain":
            has_unknown_drain |= outcome == "info"
            last_drain = invoke.index if outcome == "ok" else last_drain
    return sum(
        element not in received and (has_unknown_drain or index > last_drain)
        for element, index in acknowledgements.items()
    )


FILE_MODELS = {"total-queue": TotalQueue}
