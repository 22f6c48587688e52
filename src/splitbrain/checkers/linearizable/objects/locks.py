"""Models of locks and of a semaphore.

An ``acquire`` or ``release`` that returned false had no effect.  The owner of a lock is the
process, unless the values of its operations name an owner.  Any process may release a mutex or a
semaphore.

A value is a single name or number, or a map with the entries in FIELDS.  Jepsen's Hazelcast test
gives each request an ID, and names the owner only in the response:

    {:type :invoke, :f :acquire, :value "r1"}
    {:type :ok,     :f :acquire, :value {:client "c0", :fence 1, :uid "r1"}}
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any, Final

from msgspec.structs import replace

from splitbrain.checkers.linearizable.model import (
    Action,
    State,
    is_acknowledgement,
    is_echo,
    is_rejection,
    succeeded,
    unusable,
)
from splitbrain.checkers.linearizable.sequential_object import (
    ANY,
    BundledObject,
    SequentialObject,
)
from splitbrain.checkers.result_text import excerpt
from splitbrain.checkers.scope import splits_by_key
from splitbrain.errors import BadOperation, RequestError
from splitbrain.history.contradictions import with_replaced
from splitbrain.history.history import History, freeze
from splitbrain.history.named_process import client_of
from splitbrain.history.op import Op

_AT_LEAST: Final = "at least"
"""Marks a state of a fenced lock in which only a lower bound of the holder's fence is known."""


class Mutex(BundledObject):
    """A lock without owners.  Acquires and releases must alternate, whichever process calls them."""

    name = "mutex"
    family: str | None = "lock"
    functions: Collection[str] = ("acquire", "release")
    initial: Any = ()

    def __init__(self) -> None:
        """Create a mutex that is initially free."""

    def apply(self, state: Any, f: str, value: Any) -> tuple[Any, Any] | None:
        """Apply an operation.  The state is ``()`` or ``(owner,)``."""
        if f == "acquire":
            return None if state else ((value,), ANY)
        return ((), ANY) if state and _may_be_same(state[0], value) else None

    def action(self, invoke: Op, completion: Op | None) -> Action | None:
        """Return the action of a call, as described in :mod:`.objects`."""
        action = super().action(invoke, completion)
        if action is None or is_rejection(invoke, completion):
            return None
        return invoke.f, self.owner(invoke), ANY

    def owner(self, invoke: Op) -> Any:
        """Return the owner on whose behalf the call is made, or None if owners are irrelevant."""
        return None

    def observes(self, action: Action) -> bool:
        """Return True, because every successful acquire or release depends on the lock's state."""
        return True

    def for_file(self, history: History) -> Mutex:
        for invoke, end in self._operations(history):
            require_known_entries(invoke, end, self.name)
            if not isinstance(end.value, dict) and not is_acknowledgement(invoke, end):
                self._check_bare_response(end)
            for op in (invoke, end):
                self._check_entries(op)
        return self

    def _operations(self, history: History) -> list[tuple[Op, Op]]:
        """Return the successful operations, except those whose response only repeats a name."""
        return [
            (invoke, end)
            for invoke, end in succeeded(history)
            if invoke.f in self.functions
            and (
                invoke.ext
                or end.ext
                or isinstance(end.value, dict)
                or invoke.value != end.value
            )
        ]

    def _check_bare_response(self, end: Op) -> None:
        raise unusable(
            end,
            self.name,
            "expected nil, true, false (if the operation was rejected), a copy of the request's "
            'value, or a map such as {"client": "c1"}. If the lock returns fencing tokens, use '
            "--model fenced-lock",
        )

    def _check_entries(self, op: Op) -> None:
        if entry(op, "permits") not in (None, 1):
            raise unusable(op, self.name, "use --model semaphore", "permits")
        self._check_fence(op)

    def _check_fence(self, op: Op) -> None:
        if fence_of(op):
            raise unusable(op, self.name, "use --model fenced-lock", "fence")


class Lock(Mutex):
    """A lock with acquire and release that has one owner at a time.  Only the owner can release it."""

    name = "lock"

    def owner(self, invoke: Op) -> Any:
        name = requested_owner(invoke)
        return client_of(invoke.process) if name is None else name

    @splits_by_key
    def split(self, history: History) -> Mapping[Any, History]:
        """Split by key, because each key is a separate lock.

        Raises:
            BadOperation: only some operations name an owner, so it is unclear which belong
                together.
        """
        parts = super().split(with_owners_of_responses(history))
        for part in parts.values():
            invocations: dict[bool, Op] = {}
            for invoke, _ in part.invocations():
                invocations.setdefault(requested_owner(invoke) is None, invoke)
                if len(invocations) == 2:
                    with_owner, without_owner = invocations[False], invocations[True]
                    raise BadOperation(
                        invoke,
                        f"the {with_owner.f} at event {with_owner.index} names the owner "
                        f"{with_owner.value!r}, but the {without_owner.f} at event "
                        f"{without_owner.index} names no owner. Either name the owner in every "
                        "invocation, or omit it everywhere, so that each process counts as an "
                        "owner",
                    )
        return parts

    def for_file(self, history: History) -> Mutex:
        """Return the model for a file, which also checks fences if the responses have them."""
        has_fences = any(fence_of(end) for _, end in self._operations(history))
        if has_fences and not isinstance(self, FencedLock):
            fenced = _ReentrantFencedLock if isinstance(self, ReentrantLock) else FencedLock
            return fenced().for_file(history)
        return super().for_file(history)


class ReentrantLock(Lock):
    """A lock that its owner can acquire again, and must then release the same number of times."""

    name, family = "reentrant-lock", None

    def apply(self, state: Any, f: str, value: Any) -> tuple[Any, Any] | None:
        """Apply an operation.  The state is ``()`` or ``(owner, hold count)``."""
        owner, times = state or (value, 0)
        if not _may_be_same(owner, value) or (f == "release" and not times):
            return None
        times += 1 if f == "acquire" else -1
        return (value if owner is ANY else owner, times) if times else (), ANY


class FencedLock(Lock):
    """A lock for which each acquire returns a fencing token larger than all earlier ones.

    The fence is the value of the response, or its entry ``fence``.  A release may repeat it.
    """

    name, family = "fenced-lock", None
    initial: Any = (-1,)
    versions_all_calls = True

    def step(self, state: Any, action: Action) -> State | None:
        """Apply an action.  The state is ``(fence,)`` or ``(fence, owner)``.

        An unknown fence is at least one greater than the previous fence.
        """
        f, owner, fence = action
        last_fence, *holder = state
        if f == "release":
            if not holder or not _may_be_same(holder[0], owner):
                return None
            return (last_fence,) if fence is ANY else (fence,) if _fits(state, fence) else None
        if holder:
            return None
        if fence is ANY:
            return max(last_fence + 1, 1), owner, _AT_LEAST
        return (fence, owner) if fence > last_fence else None

    def action(self, invoke: Op, completion: Op | None) -> Action | None:
        """Return the action of a call.  Its result is the fence, or ANY if that is unknown."""
        action = super().action(invoke, completion)
        if action is None or completion is None or completion.type != "ok":
            return action
        fence = fence_of(completion)
        if fence is None and invoke.f == "release":
            fence = fence_of(invoke)
        elif fence is None and not isinstance(completion.value, dict):
            if not is_acknowledgement(invoke, completion):
                fence = completion.value
            if fence is not None and type(fence) is not int:
                raise unusable(
                    completion, self.name, "an acquire must return an integer fencing token"
                )
        return action if fence is None else (*action[:2], fence)

    @splits_by_key
    def split(self, history: History) -> Mapping[Any, History]:
        return super().split(with_fences_as_entries(history))

    def observes(self, action: Action) -> bool:
        """Return whether the call has a fence.  Without fences, only ``lock`` can be checked."""
        return action[2] is not ANY

    def _check_bare_response(self, end: Op) -> None:
        if end.f == "release":
            raise unusable(
                end,
                self.name,
                "a release does not return a result. To record its fencing token, use a map "
                'such as {"fence": 1}',
            )

    def _check_fence(self, op: Op) -> None:
        if fence_of(op) and (op.type, op.f) == ("invoke", "acquire"):
            raise unusable(
                op,
                self.name,
                "the fencing token of an acquire must be recorded in the response, not in the "
                "request",
                "fence",
            )


class _ReentrantFencedLock(FencedLock):
    """A fenced lock that its owner can acquire again, receiving the same fence or a larger one."""

    name = "reentrant-lock"
    initial: Any = ((-1,), 0)

    def step(self, state: Any, action: Action) -> State | None:
        """Apply an action.  The state is that of a fenced lock, paired with the hold count."""
        lock, times = state
        f, owner, fence = action
        times_after = times + (1 if f == "acquire" else -1)
        if not times or not times_after:
            after = super().step(lock, action)
            return None if after is None else (after, times_after)
        if not _may_be_same(lock[1], owner):
            return None
        holder = owner if lock[1] is ANY else lock[1]
        if fence is ANY:
            exactness = lock[2:] if f == "release" else (_AT_LEAST,)
            return (lock[0], holder, *exactness), times_after
        return ((fence, holder), times_after) if fence >= lock[0] else None


class Semaphore(Mutex):
    """A semaphore whose initial state is its number of permits.

    An acquire or release takes or returns one permit, or the number given as its value.
    """

    name, family = "semaphore", None
    initial: Any = None

    def __init__(self, *, initial: Any = None) -> None:
        SequentialObject.__init__(self, initial=initial)

    def init(self) -> State:
        if type(self.initial) is not int or self.initial < 1:
            given = "" if self.initial is None else f", not {excerpt(self.initial)}"
            raise RequestError(
                f"the initial state of a semaphore must be its number of permits{given}. Use "
                "--initial 2, or Semaphore(initial=2)"
            )
        return self.initial

    def apply(self, state: Any, f: str, value: Any) -> tuple[Any, Any] | None:
        """Apply an operation.  The state is the number of free permits, and None means one permit."""
        free_permits = state + (value or 1) * (-1 if f == "acquire" else 1)
        return (free_permits, ANY) if 0 <= free_permits <= self.initial else None

    def action(self, invoke: Op, completion: Op | None) -> Action | None:
        """Return the action of a call.  A string in the request names the client and is ignored."""
        action = super().action(invoke, completion)
        permits = entry(invoke, "permits")
        if permits is None and not isinstance(invoke.value, str | dict):
            permits = invoke.value
        if permits is not None and (type(permits) is not int or permits < 1):
            raise unusable(
                invoke,
                self.name,
                'expected a positive number of permits, or a client name such as "c1"',
            )
        if action is None:
            return None
        granted = entry(completion, "permits")
        if completion is not None and granted not in (None, permits or 1):
            raise unusable(
                completion,
                self.name,
                "the number of permits in the response differs from the number requested, "
                f"which is {permits or 1}",
                "permits",
            )
        return invoke.f, None if permits == 1 else permits, ANY

    def split(self, history: History) -> Mapping[Any, History]:
        """Each key is a separate semaphore.  A request ID is not a permit count."""
        return super().split(
            without_request_ids(history) if has_request_ids(history) else history
        )

    def _check_entries(self, op: Op) -> None:
        self._check_fence(op)


def _may_be_same(owner: Any, other: Any) -> bool:
    return owner is ANY or other is ANY or bool(owner == other)


def _fits(state: tuple[Any, ...], fence: int) -> bool:
    """Return whether the holder of a fenced lock can have this fence."""
    return bool(fence >= state[0] if state[2:] else fence == state[0])


# --- owners, fences and permits in operations -------------------------------------------------


FIELDS: Final = ("client", "owner", "fence", "permits", "uid")


def entry(op: Op | None, name: str) -> Any:
    """Return an entry of the event's value, or else the ``ext`` field of that name, or None."""
    if op is None:
        return None
    if isinstance(op.value, dict) and name in op.value:
        return op.value[name]
    return op.ext.get(name) if op.ext else None


def requested_owner(invoke: Op) -> Any:
    """Return the owner that a request names, or None."""
    if invoke.ext is None and not isinstance(invoke.value, dict):
        return freeze(invoke.value)
    owner = _stated_owner(invoke)
    return (
        freeze(invoke.value) if owner is None and not isinstance(invoke.value, dict) else owner
    )


def _stated_owner(op: Op | None) -> Any:
    """Return the owner that an event names in a ``client`` or ``owner`` entry."""
    if op is None or (op.ext is None and not isinstance(op.value, dict)):
        return None
    for fields in (op.value, (op.ext or {}).get("debug")):
        if isinstance(fields, dict) and fields.get("client") is not None:
            return freeze(fields["client"])
    return freeze(entry(op, "owner"))


def has_request_ids(history: History) -> bool:
    """Return whether the responses show that the values of requests are only IDs."""
    return any(
        invoke.value is not None and entry(end, "uid") == invoke.value
        for invoke, end in succeeded(history)
    )


def without_request_ids(history: History) -> History:
    """Return the history with the values of requests removed, unless they are maps."""
    requests = (op for op, _ in history.invocations() if not isinstance(op.value, dict))
    return with_replaced(history, {op.index: replace(op, value=None) for op in requests})


def with_owners_of_responses(history: History) -> History:
    """Copy owners from responses to requests, if responses name owners that requests do not.

    An operation without such a response belongs to the only client of its process.  If there is no
    such client and the outcome is unknown, its owner is ANY.

    Raises:
        BadOperation: a successful operation has no owner, or two different owners.
    """
    stated = [(invoke, _stated_owner(end)) for invoke, end in succeeded(history)]
    stated = [(invoke, owner) for invoke, owner in stated if owner is not None]
    if not stated and has_request_ids(history):
        ids = [requested_owner(invoke) for invoke, _ in history.invocations()]
        if len(set(ids)) == len(ids):  # no value is used twice, so the values are not owners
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
    """Return the ``fence`` entry of an event.  In a map, Hazelcast writes 0 for no fence."""
    fence = entry(op, "fence")
    if fence is not None and (type(fence) is not int or fence < 0):
        field = None if type(op.value) is int else "fence"
        raise unusable(
            op, "fenced-lock", "a fencing token must be a non-negative integer", field
        )
    return None if fence == 0 and isinstance(op.value, dict) else fence


def require_known_entries(invoke: Op, end: Op, model: str) -> None:
    """Raise BadOperation for an entry that locks do not have, or that contradicts the request.

    Other entries of a request are left to ``runner.checking.field_audit``, which names them and
    rejects one that may be the key.
    """
    requested = invoke.value if isinstance(invoke.value, dict) else ()
    for op in (invoke, end):
        if isinstance(op.value, dict):
            for name in op.value:
                if name not in FIELDS and name not in requested:
                    raise unusable(
                        op,
                        model,
                        f"this field is not supported. The supported fields are {', '.join(FIELDS)}",
                        name,
                    )
        if freeze(entry(op, "owner")) not in (None, _stated_owner(op)):
            raise unusable(
                op,
                model,
                'the fields "owner" and "client" must name the same client, but they differ',
                "owner",
            )
    request_id = entry(invoke, "uid") if isinstance(invoke.value, dict) else invoke.value
    uid = entry(end, "uid")
    if (
        None not in (uid, request_id)
        and uid != request_id
        and freeze(request_id) != _stated_owner(end)
    ):
        raise unusable(
            end,
            model,
            "the ID in the response differs from the ID in the request, which is "
            f"{excerpt(request_id)}",
            "uid",
        )
