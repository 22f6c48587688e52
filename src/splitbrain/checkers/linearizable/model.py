"""Sequential models: functions from a state and an action to the next state.

A history is linearizable if each call has a linearization point between its invocation and its
completion, such that a *model* accepts the calls in the order of these points.  A model turns a
pair of events into an **action**, which is a hashable tuple that includes the result, and applies
actions to states:

    >>> model = make_model("cas-register")
    >>> state = model.step(model.init(), ("write", 3))
    >>> state, model.step(state, ("cas", 3, 4)), model.step(state, ("read", 9))
    (3, 4, None)

Because ``step`` returns ``None`` for an impossible action, the state of an empty register is NIL.

The engines have special support for the actions of the register family (register, cas-register,
kv):

========================  ==============================================================
``("read", v)``           possible if the state is v
``("not", v)``            possible if the state is not v: a failed cas that saw a mismatch
``("write", v)``          always possible; the state becomes v (a delete writes NIL)
``("cas", old, new)``     possible if the state is old; the state becomes new
``("append", s)``         always possible; the state becomes state + s (NIL counts as "")
========================  ==============================================================

A failed operation had no effect and is dropped, except in two cases where it is an observation.  A
completion with ``observed`` in its ``ext`` read that value, and a cas with ``mismatch`` set in its
``ext`` saw a value other than the expected one.

The response to an update may be nil, true, ``"ok"`` or a copy of the request.  A response of false
means that the update was rejected: a cas then counts as having seen another value, and other
updates are dropped.  The request of a read may be empty, or may hold the result as in Knossos's
histories.  Any other value would be ignored, so a history file that contains one is rejected.
"""

from __future__ import annotations

from collections.abc import Collection, Hashable, Iterator, Mapping
from typing import Any, Final, Literal, Protocol

from splitbrain.checkers.result_text import excerpt, show, unknown_function
from splitbrain.checkers.scope import splits_by_key
from splitbrain.errors import BadOperation, RequestError, UnknownName
from splitbrain.history.history import History, freeze
from splitbrain.history.op import Op

Action = tuple[Any, ...]
State = Hashable
NilReads = Literal["value", "wildcard"]


OBSERVING: Final = ("read", "not")
"""The actions of the register family that do not change the state."""


def observing_kinds(model: Model) -> Collection[str]:
    """Return the kinds of actions that do not change the state."""
    if model.family == "register":
        return OBSERVING
    kinds: Collection[str] = getattr(model, "observing", ())
    return kinds


class _Nil:
    """The state of an empty register."""

    __slots__ = ()

    def __repr__(self) -> str:
        return "nil"

    def __reduce__(self) -> str:
        return "NIL"


NIL: Final = _Nil()


def as_state(value: Any) -> Any:
    """Convert a value to a hashable state, with NIL for None."""
    if type(value) is int or type(value) is str:
        return value
    return NIL if value is None else freeze(value)


class Model(Protocol):
    """A sequential object.  It is immutable, and all of its methods are pure functions."""

    name: str
    family: str | None
    """``register`` if the model's actions are those of the register family, otherwise None."""

    def init(self) -> State:
        """Return the initial state, which must be hashable and not None."""

    def step(self, state: State, action: Action) -> State | None:
        """Return the state after ``action``, or None if the action is impossible."""

    def action(self, invoke: Op, completion: Op | None) -> Action | None:
        """Return what this call does, or None if the call is irrelevant.

        If the completion is None or has type info, the call may take effect at any later time, or
        never.  Its action must then have its full effect, or no effect if it is impossible.
        """

    def split(self, history: History) -> Mapping[Any, History]:
        """Return the independent parts of a history by key, or a single part if there are none."""

    def describe(self, action: Action) -> str:
        """Describe the action in a few words, such as ``read 3``."""


class Register:
    """One value per key.  The name selects which of the family's operations are allowed.

    Args:
        name: ``register`` (read, write), ``cas-register`` (also cas and delete) or ``kv`` (also
            append, and the aliases get and put).
        initial: the value before the first write, or None for an empty register.
        nil_reads: what a successful read of None means.  With ``value``, the register was empty.
            With ``wildcard``, it may have had any value, as in Knossos's histories.

    Raises:
        UnknownName: there is no model with that name.
    """

    family: str | None = "register"
    __slots__ = ("_functions", "_initial", "_wildcard", "name")

    def __init__(
        self, name: str, *, initial: Any = None, nil_reads: NilReads = "value"
    ) -> None:
        if name not in MODELS:
            raise UnknownName("model", name, MODELS)
        self.name = name
        self._functions = MODELS[name]
        self._initial: State = as_state(initial)
        self._wildcard = nil_reads == "wildcard"

    def init(self) -> State:
        return self._initial

    def step(self, state: State, action: Action) -> State | None:
        """Apply an action as described in the module's docstring."""
        kind = action[0]
        if kind == "append":
            return action[1] if state is NIL else f"{state}{action[1]}"
        if kind != "write" and (state == action[1]) == (kind == "not"):
            return None
        return state if kind in OBSERVING else action[-1]

    def action(self, invoke: Op, completion: Op | None) -> Action | None:
        """Convert a call to an action as described in the module's docstring."""
        function = self._functions.get(invoke.f)
        if function is None:
            raise unknown_function(invoke, f"model {self.name}", self._functions)
        if completion is not None and completion.type == "fail":
            return self._observation(function, invoke, completion)
        if function == "read":
            if completion is None or completion.type != "ok":
                return None
            if completion.value is None and self._wildcard:
                return None
            return ("read", as_state(completion.value))
        if is_rejection(invoke, completion):
            return ("not", as_state(_pair(invoke)[0])) if function == "cas" else None
        if function == "delete":
            return ("write", NIL)
        if function == "cas":
            old, new = _pair(invoke)
            return ("cas", as_state(old), as_state(new))
        if function == "append" and not isinstance(invoke.value, str):
            raise BadOperation(
                invoke, f"the value of an append must be a string, not {invoke.value!r}"
            )
        return (function, as_state(invoke.value))

    def _observation(self, function: str, invoke: Op, completion: Op) -> Action | None:
        ext = completion.ext or {}
        observed = as_state(ext["observed"]) if "observed" in ext else None
        if function == "cas" and ext.get("mismatch") is True:
            expected = as_state(_pair(invoke)[0])
            if observed is None or observed == expected:
                return ("not", expected)
        return None if observed is None else ("read", observed)

    @splits_by_key
    def split(self, history: History) -> Mapping[Any, History]:
        """Split by key, because registers are independent (locality, Herlihy & Wing 1990)."""
        return history.by_key()

    def for_file(self, history: History) -> Register:
        """Return this model after checking that it uses every value in a history file.

        Raises:
            BadOperation: a value would be ignored.
            RequestError: the history appends to an initial value that is not a string.
        """
        is_text = self._initial is NIL or type(self._initial) in (str, int)
        if (
            not is_text
            and "append" in self._functions
            and any(op.f == "append" for op in history)
        ):
            raise RequestError(
                "--initial must be a string because the history contains appends, but it is "
                f"{show(self._initial)}"
            )
        for invoke, end in succeeded(history):
            function, request, response = self._functions.get(invoke.f), invoke.value, end.value
            if function in ("read", "delete") and request is not None:
                if function == "delete":
                    raise unusable(invoke, self.name, "a delete takes no argument")
                require_no_argument(invoke, end, self.name)
            if function is None or function == "read" or is_echo(invoke, end):
                continue
            # A cas may also return the value that it replaced, or the new one.
            if function != "cas" or freeze(response) not in freeze(_pair(invoke)):
                require_acknowledgement(invoke, end, self.name)
        return self

    def observes(self, action: Action) -> bool:
        """Return whether a completed call with this action depends on the state."""
        return action[0] not in ("write", "append")

    def describe(self, action: Action) -> str:
        """Describe an action, such as ``read 3``, ``cas 3 to 4`` or ``failed cas from 3``."""
        if action[0] == "cas":
            return f"cas {show(action[1])} to {show(action[2])}"
        if action[0] == "not":
            return f"failed cas from {show(action[1])}"
        if action == ("write", NIL):
            return "delete"
        return f"{action[0]} {show(action[1])}"


_REGISTER: Final = {"read": "read", "write": "write"}
_CAS: Final = _REGISTER | {"cas": "cas", "delete": "delete"}
MODELS: Final[Mapping[str, Mapping[str, str]]] = {
    "register": _REGISTER,
    "cas-register": _CAS,
    "kv": _CAS | {"append": "append", "get": "read", "put": "write"},
}
"""The built-in models, with the functions of each."""


make_model = Register


def _pair(invoke: Op) -> tuple[Any, Any]:
    value = invoke.value
    if not isinstance(value, list | tuple) or len(value) != 2:
        raise BadOperation(invoke, f"the value of a cas must be [old, new], not {value!r}")
    return value[0], value[1]


# --- values that a model does not use ---------------------------------------------------------


def is_echo(invoke: Op, completion: Op) -> bool:
    """Return whether the response repeats the request.  True is not equal to 1."""
    request, response = invoke.value, completion.value
    if type(request) in (int, str):
        return type(response) is not bool and bool(request == response)
    return bool(request == response and freeze(request) == freeze(response))


def is_rejection(invoke: Op, completion: Op | None) -> bool:
    """Return whether an update returned false, and therefore had no effect."""
    return (
        completion is not None
        and completion.value is False
        and completion.type == "ok"
        and invoke.value is not False
    )


def is_acknowledgement(invoke: Op, completion: Op) -> bool:
    """Return whether the response only indicates whether the update took effect."""
    response = completion.value
    return (
        response is None
        or type(response) is bool
        or is_echo(invoke, completion)
        or (isinstance(response, str) and response.lower() in ("ok", f"{invoke.f}_ok"))
    )


def succeeded(history: History) -> Iterator[tuple[Op, Op]]:
    """Yield the invocation and completion of each successful operation."""
    for invoke, completion in history.invocations():
        if completion is not None and completion.type == "ok":
            yield invoke, completion


def require_acknowledgement(invoke: Op, completion: Op, model: str) -> None:
    """Raise BadOperation if the response to an update has an unexpected value."""
    if not is_acknowledgement(invoke, completion):
        advice = (
            "To record a revision, put it in a separate field and name that field with --order"
        )
        if isinstance(completion.value, Mapping):
            advice = f"If one member is the result, add --field output=FIELD.MEMBER. {advice}"
        elif invoke.f == "delete":
            advice = f"Record a delete that returns the old value as a cas to null. {advice}"
        raise unusable(
            completion,
            model,
            "expected nil, true, false (if the operation was rejected) or a copy of the "
            "request's value, "
            f"{excerpt(invoke.value)}. {advice}",
        )


def require_no_argument(invoke: Op, completion: Op, model: str) -> None:
    """Raise BadOperation if an operation that takes no argument was given one."""
    if invoke.value and not is_echo(invoke, completion):
        raise unusable(
            invoke,
            model,
            f"{invoke.f} takes no argument. If the value identifies the object to operate on, "
            'move it to the field "key"',
        )


def require_same_keys(history: History) -> None:
    """Raise BadOperation if a response has a different key than its request."""
    for invoke, completion in succeeded(history):
        if completion.key is not None and completion.key != invoke.key:
            raise BadOperation(
                completion,
                f"this {invoke.f} response has the key {excerpt(completion.key)}, but its "
                f"request has the key {excerpt(invoke.key)}. Both must have the same key",
            )


def unusable(op: Op, model: str, remedy: str, entry: str | None = None) -> BadOperation:
    """Return the error for an event's value, or for one entry of a map, that a model cannot use."""
    side = "request" if op.type == "invoke" else "response"
    field, value = "value", op.value
    if entry is not None:
        is_inside = isinstance(value, Mapping) and entry in value
        field, value = entry, (value if is_inside else op.ext or {})[entry]
    return BadOperation(
        op,
        f'field "{field}" of this {op.f} {side} is {excerpt(value)}, which model {model} cannot '
        f"use: {remedy}",
    )
