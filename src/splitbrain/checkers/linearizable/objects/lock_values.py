"""Reads the owner, the fence and the number of permits from the operations of a lock.

A value is a single name or number, or a map with the entries of FIELDS.  Jepsen's Hazelcast test gives
each request an id, and names the owner only in the response:

    {:type :invoke, :f :acquire, :value "r1"}
    {:type :ok,     :f :acquire, :value {:client "c0", :fence 1, :uid "r1"}}
"""

from __future__ import annotations

from typing import Any, Final

from msgspec.structs import replace

from splitbrain.checkers.linearizable.responses import excerpt, is_echo, succeeded, unusable
from splitbrain.checkers.linearizable.sequential_object import ANY
from splitbrain.errors import BadOperation
from splitbrain.history.contradictions import with_replaced
from splitbrain.history.history import History, freeze
from splitbrain.history.op import Op

FIELDS: Final = ("client", "owner", "fence", "permits", "uid")


def entry(op: Op | None, name: str) -> Any:
    """An entry of the event's value, or else the extra field of that name; None if it has neither."""
    if op is None:
        return None
    if isinstance(op.value, dict) and name in op.value:
        return op.value[name]
    return op.ext.get(name) if op.ext else None


def requested_owner(invoke: Op) -> Any:
    """The owner that a request names; None if it names none."""
    if invoke.ext is None and not isinstance(invoke.value, dict):
        return freeze(invoke.value)
    owner = _stated_owner(invoke)
    return (
        freeze(invoke.value) if owner is None and not isinstance(invoke.value, dict) else owner
    )


def _stated_owner(op: Op | None) -> Any:
    """The owner that an event names by an entry."""
    if op is None or (op.ext is None and not isinstance(op.value, dict)):
        return None
    for fields in (op.value, (op.ext or {}).get("debug")):
        if isinstance(fields, dict) and fields.get("client") is not None:
            return freeze(fields["client"])
    return freeze(entry(op, "owner"))


def has_request_ids(history: History) -> bool:
    """Whether responses show that the values of requests are only ids."""
    return any(
        invoke.value is not None and entry(end, "uid") == invoke.value
        for invoke, end in succeeded(history)
    )


def without_request_ids(history: History) -> History:
    """The history without the values of requests, unless they are maps."""
    requests = (op for op, _ in history.invocations() if not isinstance(op.value, dict))
    return with_replaced(history, {op.index: replace(op, value=None) for op in requests})


def with_owners_of_responses(history: History) -> History:
    """The history with the owner in each request, if responses name owners that requests do not.

    An operation without such a response belongs to the one client of its process.  If there is none and
    its outcome is unknown, its owner is ANY.

    Raises:
        BadOperation: an operation that succeeded has no owner, or two.
    """
    stated = [(invoke, _stated_owner(end)) for invoke, end in succeeded(history)]
    stated = [(invoke, owner) for invoke, owner in stated if owner is not None]
    if not stated and has_request_ids(history):
        ids = [requested_owner(invoke) for invoke, _ in history.invocations()]
        if len(set(ids)) == len(ids):  # no value is used twice, so none is an owner
            return without_request_ids(history)
    if all(owner == requested_owner(invoke) for invoke, owner in stated):
        return history
    names = set() if has_request_ids(history) else {owner for _, owner in stated}
    clients: dict[int, set[Any]] = {}
    for invoke, owner in stated:
        clients.setdefault(invoke.process, set()).add(owner)
    changed = {}
    for invoke, end in history.invocations():
        request = requested_owner(invoke)
        if _stated_owner(invoke) is None and request not in names:
            request = None
        owners = {request, _stated_owner(end)} - {None}
        if end is not None and len(owners) > 1:
            raise BadOperation(
                end,
                f'field "value" of this {end.f} response names the owner '
                f"{excerpt(_stated_owner(end))}, but its request names {excerpt(request)}",
            )
        owners = owners or clients.get(invoke.process, set())
        if len(owners) != 1 and end is not None and end.type == "ok":
            raise BadOperation(
                end,
                f'field "value" of this {end.f} response names no client, although other responses do',
            )
        owner = next(iter(owners)) if len(owners) == 1 else ANY
        fields = invoke.value if isinstance(invoke.value, dict) else {}
        changed[invoke.index] = replace(invoke, value={**fields, "client": owner})
    return with_replaced(history, changed)


def with_fences_as_entries(history: History) -> History:
    """Treat the numbers that acquires return as fences, unless they all just echo their requests."""
    numeric = [
        (invoke, end)
        for invoke, end in succeeded(history)
        if invoke.f == "acquire" and type(end.value) is int
    ]
    if all(is_echo(invoke, end) for invoke, end in numeric):
        return history
    fenced = {
        end.index: replace(end, ext={**(end.ext or {}), "fence": end.value})
        for _, end in numeric
    }
    return with_replaced(history, fenced)


def fence_of(op: Op) -> int | None:
    """The entry ``fence`` of an event.  In a map, 0 is Hazelcast's way to write none."""
    fence = entry(op, "fence")
    if fence is not None and (type(fence) is not int or fence < 0):
        field = None if type(op.value) is int else "fence"
        raise unusable(
            op, "fenced-lock", "a fence is a whole number that is not negative", field
        )
    return None if fence == 0 and isinstance(op.value, dict) else fence


def require_known_entries(invoke: Op, end: Op, model: str) -> None:
    """Raise BadOperation for an entry that no lock has, or one that contradicts the request."""
    for op in (invoke, end):
        for name in op.value if isinstance(op.value, dict) else ():
            if name not in FIELDS:
                raise unusable(op, model, f"a map may have {', '.join(FIELDS)}", name)
        if freeze(entry(op, "owner")) not in (None, _stated_owner(op)):
            raise unusable(op, model, "it differs from the client", "owner")
    request_id = entry(invoke, "uid") if isinstance(invoke.value, dict) else invoke.value
    uid = entry(end, "uid")
    if (
        None not in (uid, request_id)
        and uid != request_id
        and freeze(request_id) != _stated_owner(end)
    ):
        raise unusable(end, model, f"its request has the id {excerpt(request_id)}", "uid")
