"""Validates the values that plugins return, and reports all problems with their origin.

A client that completes another process's operation, or a generator that uses a busy process, would
produce a history that no checker can trust. A passing check costs only a few comparisons, because
messages are built only on failure.
"""

from __future__ import annotations

import re
import traceback
from collections.abc import Collection, Iterator, Mapping
from typing import Any

import msgspec

from splitbrain.checkers.runs.unhandled import MISTAKE
from splitbrain.contracts.fault import Proof
from splitbrain.contracts.generator import PENDING, Context, Emit, Generator
from splitbrain.contracts.workload import Client
from splitbrain.errors import HarnessError, describe_origin, mistake_in
from splitbrain.harness.heal import HEAL_ALL
from splitbrain.history.op import NEMESIS, Op, unwritable

_CLIENT_TYPES = ("ok", "fail", "info")
_CLIENT_METHODS = ("open", "setup", "invoke", "teardown", "close")
_DEPTH_MAX = 12
_OUTER_LENGTH_MAX = 100


# --- generators -----------------------------------------------------------------------------------


def check_offer(offer: Any, generator: Any, ctx: Context) -> None:
    """Check that ``Generator.op`` returned an ``Emit`` of a valid operation, PENDING or None.

    A valid operation has a free process of this test, the type ``invoke``, a function name, a time,
    and a JSON-serializable key and value. A time in the past means "immediately". The successor in
    the ``Emit`` must be a generator.

    >>> from splitbrain.harness.generator import invocations, map
    >>> from msgspec.structs import replace
    >>> gen = map(lambda op: replace(op, process=7, type="ok"), {"f": "read"})
    >>> try:
    ...     invocations(gen, concurrency=2)
    ... except HarnessError as error:
    ...     print(str(error).split(": ", 1)[1])
    process must be 1, not 7; type must be invoke, not 'ok'
    """
    if offer is None or offer is PENDING:
        return
    if not isinstance(offer, Emit) or not isinstance(offer.op, Op):
        text = (
            f"an Emit of {short_repr(offer.op)}"
            if isinstance(offer, Emit)
            else short_repr(offer)
        )
        raise HarnessError(
            f"{_generator_text(generator)} returned {text}, which is not a valid result. A "
            "generator's op() method must return PENDING, None, or Emit(op, next), where op "
            "is an Op"
        )
    if hasattr(offer.next, "op") and hasattr(offer.next, "update"):
        check_emitted(offer.op, generator, ctx)
        return
    problems = [
        *_emit_problems(offer.op, ctx),
        f"the second argument of Emit must be a generator, not {short_repr(offer.next)}",
    ]
    raise _offer_error(offer.op, generator, problems)


def check_update(next_generator: Any, generator: Any, event: Op) -> Generator:
    if hasattr(next_generator, "op") and hasattr(next_generator, "update"):
        checked_generator: Generator = next_generator
        return checked_generator
    raise HarnessError(
        f"{_generator_text(generator)} returned {short_repr(next_generator)} from its "
        f"update() method for the event {short_repr(event)}. That method must return a "
        "generator, such as self"
    )


def check_emitted(op: Op, generator: Any, ctx: Context) -> None:
    """Check the process, time, type, function name and value of a generated operation."""
    process = op.process
    if (
        type(process) is int
        and process >= -1
        and (ctx.free_mask >> (ctx.thread(process) + 1)) & 1
        and ctx.process(ctx.thread(process)) == process
        and (op.type == "invoke" or (op.type == "info" and process == NEMESIS))
        and type(op.f) is str
        and type(op.time_ns) is int
        and op.time_ns >= 0
        and unwritable("", (op.key, op.value, op.ext)) is None
    ):
        return
    raise _offer_error(op, generator, _emit_problems(op, ctx))


def _offer_error(op: Op, generator: Any, problems: list[str]) -> HarnessError:
    return HarnessError(
        f"{_generator_text(generator)} produced the invalid operation {short_repr(op)}: "
        f"{'; '.join(problems)}"
    )


def _emit_problems(op: Op, ctx: Context) -> list[str]:
    problems = []
    process = op.process
    if type(process) is not int or process < NEMESIS:
        problems.append(f"process must be an integer >= -1, not {process!r}")
    else:
        thread = ctx.thread(process)
        if not (ctx.mask >> (thread + 1)) & 1:
            problems.append(f"process {process} does not belong to any thread of this test")
        elif ctx.process(thread) != process:
            problems.append(f"process must be {ctx.process(thread)}, not {process}")
        elif not (ctx.free_mask >> (thread + 1)) & 1:
            problems.append(
                f"process {process} is busy (free threads: {list(ctx.free_threads)})"
            )
    if op.type != "invoke" and not (op.type == "info" and process == NEMESIS):
        problems.append(f"type must be invoke, not {op.type!r}")
    if type(op.f) is not str:
        problems.append(f"f must be a string, not {op.f!r}")
    if type(op.time_ns) is not int:
        problems.append(f"time_ns must be an integer, not {op.time_ns!r}")
    elif op.time_ns < 0:
        problems.append(
            f"time_ns must be at least 0, not {op.time_ns} (the current time is {ctx.time_ns})"
        )
    return [*problems, *_unwritable_parts(op, ("key", "value", "ext"))]


def _unwritable_parts(op: Op, names: tuple[str, ...]) -> list[str]:
    problems = (unwritable(name, getattr(op, name)) for name in names)
    return [problem for problem in problems if problem is not None]


def _generator_text(generator: Any) -> str:
    """Describe the plugin generators nested in this one, and the combinator around them."""
    plugin_names = dict.fromkeys(
        text for text in _nested_names(generator, _DEPTH_MAX) if "(" in text
    )
    if not plugin_names:
        return f"generator {short_repr(generator)}"
    text = f"generator {', '.join(plugin_names)}"
    if describe_origin(generator) in plugin_names:
        return text
    return f"{text} inside {short_repr(generator, _OUTER_LENGTH_MAX)}"


def _nested_names(value: Any, depth: int) -> Iterator[str]:
    """Yield the names of an object and of all objects nested in it, outermost first."""
    if depth == 0 or value is None or isinstance(value, str | bytes | int | float | Op):
        return
    if isinstance(value, tuple | list):
        for item in value:
            yield from _nested_names(item, depth - 1)
        return
    yield describe_origin(value)
    for name in getattr(type(value), "__struct_fields__", ()):
        yield from _nested_names(getattr(value, name), depth - 1)


def generator_error(
    generator: Generator, ctx: Context, method: str, event: Op | None, exc: Exception
) -> HarnessError:
    r"""Report an exception in a generator, along with the generator, its context and the event.

    >>> from splitbrain.harness.generator import invocations, map
    >>> try:
    ...     invocations(map(lambda op: op.valeu, {"f": "read"}))
    ... except HarnessError as error:
    ...     print(str(error).split("; ")[0].replace(": ", ":\n", 1))
    generator failed in op() at 0 ns with free threads [-1, 0, 1]:
    AttributeError: 'Op' object has no attribute 'valeu'
    """
    event_text = "" if event is None else f" for the event {short_repr(event)}"
    frame = traceback.extract_tb(exc.__traceback__)[-1]
    return HarnessError(
        f"generator failed in {method}(){event_text} at {ctx.time_ns} ns with free threads "
        f"{list(ctx.free_threads)}: {type(exc).__name__}: {exc}; raised at "
        f"{frame.filename}:{frame.lineno} in {_generator_text(generator)}"
    )


# --- clients --------------------------------------------------------------------------------------


def check_client(opened: Any, client: Any, node: str) -> Client:
    missing = [name for name in _CLIENT_METHODS if not hasattr(opened, name)]
    if missing:
        raise HarnessError(
            f"{describe_origin(client)}.open({node!r}) must return a client, but returned "
            f"{short_repr(opened)}, which is missing {', '.join(missing)}"
        )
    checked_client: Client = opened
    return checked_client


def check_awaitable(answer: Any, plugin: Any, method: str) -> Any:
    """Check that a method returned an awaitable. A plain ``def`` would seem to fail every call."""
    if hasattr(answer, "__await__"):
        return answer
    raise HarnessError(
        f"{describe_origin(plugin)}.{method} returned {short_repr(answer)} instead of a "
        f"coroutine. Define it with async def {method}"
    )


def check_client_answer(invocation: Op, answer: Any, client: Any = None) -> Op:
    """Check a client's completion for the same process, f and key, and a valid type and value."""
    if (
        type(answer) is Op
        and answer.process == invocation.process
        and answer.f == invocation.f
        and answer.key == invocation.key
        and answer.type in _CLIENT_TYPES
        and answer.index in (-1, invocation.index)
        and answer.time_ns in (-1, invocation.time_ns)
        and (answer.error is None or type(answer.error) is str)
        and unwritable("", (answer.value, answer.ext)) is None
    ):
        return answer
    raise _contract_error(
        "client", client, invocation, _completion_problems(invocation, answer), answer
    )


def _completion_problems(
    invocation: Op, completion: Any, types: tuple[str, ...] = _CLIENT_TYPES
) -> list[str]:
    if not isinstance(completion, Op):
        return [f"it must return an Op, not {type(completion).__name__}"]
    problems = [
        f"{name} must remain {getattr(invocation, name)!r}, but is {getattr(completion, name)!r}"
        for name in ("process", "f", "key")
        if getattr(completion, name) != getattr(invocation, name)
    ]
    if completion.type not in types:
        problems.append(f"type must be {' or '.join(types)}, not {completion.type!r}")
    for name in ("index", "time_ns"):
        completion_value, invocation_value = (
            getattr(completion, name),
            getattr(invocation, name),
        )
        if completion_value not in (-1, invocation_value):
            problems.append(
                f"{name} is set by the harness and must remain {invocation_value}, but is "
                f"{completion_value!r}"
            )
    if completion.error is not None and not isinstance(completion.error, str):
        problems.append(f"error must be a string or None, not {completion.error!r}")
    if completion.ext is not None and not isinstance(completion.ext, Mapping):
        problems.append(f"ext must be a mapping or None, not {completion.ext!r}")
    return [*problems, *_unwritable_parts(completion, ("value", "ext"))]


# --- the nemesis ----------------------------------------------------------------------------------


def check_nemesis_answer(invocation: Op, answer: Any, nemesis: Any = None) -> Op:
    """Check a nemesis completion for the same process, f and id, type info, and valid proofs."""
    problems = _completion_problems(invocation, answer, ("info",))
    if isinstance(answer, Op) and not problems:
        problems = _value_problems(invocation.value, answer.value)
    if problems:
        raise _contract_error("nemesis", nemesis, invocation, problems, answer)
    checked_completion: Op = answer
    return checked_completion


def _value_problems(invocation_value: Any, value: Any) -> list[str]:
    """List the problems with a completion's id, fault, targets, parameters and proof."""
    if not isinstance(invocation_value, Mapping) or "id" not in invocation_value:
        return []
    if not isinstance(value, Mapping):
        return [
            (
                f"value must be a mapping with the id {invocation_value['id']!r}, not "
                f"{short_repr(value)}"
            )
        ]
    problems = [
        f"value[{name!r}] must remain {invocation_value[name]!r}, but is {value.get(name)!r}"
        for name in ("id", "fault")
        if name in invocation_value and value.get(name) != invocation_value[name]
    ]
    targets = value.get("targets", [])
    if not isinstance(targets, list | tuple) or not all(isinstance(t, str) for t in targets):
        problems.append(f"value['targets'] must be a list of names, not {short_repr(targets)}")
    parameters = value.get("parameters", {})
    if not isinstance(parameters, Mapping):
        problems.append(f"value['parameters'] must be a mapping, not {short_repr(parameters)}")
    proofs = value.get("proof", [])
    if not isinstance(proofs, list | tuple):
        return [*problems, f"value['proof'] must be a list, not {short_repr(proofs)}"]
    return [*problems, *(p for proof in proofs for p in proof_problems(proof))]


def proof_problems(proof: Any) -> list[str]:
    """List the problems with a proof, given as a ``Proof`` or as a JSON object.

    >>> proof_problems({"target": "n1", "effective": "yes"})
    ["proof {'target': 'n1', 'effective': 'yes'}: Expected `bool | null`, got `str` - at `$.effective`"]
    """
    try:
        builtins = msgspec.to_builtins(proof)
        msgspec.convert(builtins, Proof)
    except (msgspec.ValidationError, TypeError, ValueError) as exc:
        return [f"proof {short_repr(proof)}: {exc}"]
    if unknown_fields := set(builtins) - set(Proof.__struct_fields__):
        return [f"proof {short_repr(proof)}: unknown field {min(unknown_fields)!r}"]
    return []


# --- messages -------------------------------------------------------------------------------------


def _contract_error(
    role: str, plugin: Any, invocation: Op, problems: list[str], completion: Any
) -> HarnessError:
    name = role if plugin is None else f"{role} {describe_origin(plugin)}"
    return HarnessError(
        f"{name} violated its contract: {'; '.join(problems)}. The invocation was "
        f"{short_repr(invocation)}, and the completion was {short_repr(completion)}"
    )


def short_repr(value: Any, limit: int = 300) -> str:
    """Return the repr on one line, truncated to ``limit`` characters."""
    if isinstance(value, Op):
        fields = {
            name: getattr(value, name)
            for name in ("time_ns", "process", "type", "f", "key", "value", "error")
            if getattr(value, name) is not None
        }
        text = f"Op({', '.join(f'{name}={field!r}' for name, field in fields.items())})"
    else:
        text = " ".join(repr(value).split())
    return text if len(text) <= limit else text[: limit - 1] + "…"


# --- plugins that always fail -----------------------------------------------------------------


_PERMANENT_MISTAKE = re.compile(
    r".*?:\d+: (?:(?:NameError|ImportError|ModuleNotFoundError|NotImplementedError)\b"
    r"|AttributeError: (?!'NoneType')|TypeError: .*(?:positional|keyword) argument)"
)
"""Matches programming errors that do not depend on data."""
_PERMANENT_CALLS = 10
_PERMANENT_FAULTS = 2
_USED_KEY_CALLS = 20
_CALLS_WITHOUT_SUCCESS = 100
"""The number of consecutive failures that aborts the run if no function has ever succeeded."""
_STARTUP_GRACE_NS = 5_000_000_000
"""How long failures must persist, to rule out "no leader yet". Driver errors are exempt."""


def mistake_ext(exc: BaseException) -> dict[str, str]:
    """Return the ``ext`` entry for a programming error, or {} for any other exception."""
    mistake = mistake_in(exc)
    return {} if mistake is None else {MISTAKE: mistake}


def is_permanent(exc: BaseException) -> bool:
    """Whether the exception is a programming error that does not depend on data."""
    return _PERMANENT_MISTAKE.match(mistake_in(exc) or "") is not None


class _FailureStreak(msgspec.Struct):
    """Consecutive calls of one function that all failed with the same programming error."""

    location: str = ""
    since_ns: int = 0
    calls: int = 0
    used_key_calls: int = 0


class MistakeDetector:
    """Detects functions that always fail because of a programming error.

    A misspelled method or an invalid SQL statement fails on every call, which to the checkers looks
    like a system that never responds. Exceptions that indicate a programming error are therefore
    recorded with the plugin line that raised them. Once it is certain that a function always fails
    on that line, the run is aborted with a message like this:

        client.py:18: AttributeError: 'Redis' object has no attribute 'gett'; all 10 calls ...

    A client that fails only sometimes is accepted. One success, one result that the workload
    expects, or a different error is enough. Some errors depend on the data, such as ``int(None)``
    for a key that has not been written yet. They count only if another function has succeeded on
    the same key.

    Args:
        functions: the functions that must succeed at least once.
        answers: the ``fail`` codes that the workload expects.
    """

    def __init__(self, functions: Collection[str], answers: Collection[str]) -> None:
        self._unserved_functions = set(functions)
        """Functions that have neither succeeded nor returned an expected result."""
        self._answers = answers
        self._streaks: dict[str, _FailureStreak] = {}
        self._used_keys: set[str] = set()
        """Keys on which a function has succeeded."""
        self._working_faults: set[str] = set()
        """The functions of faults that have succeeded at least once."""

    def observe(self, completion: Op) -> str | None:
        """Return the reason to abort the run after this completion, or None to continue."""
        op = completion
        is_expected = (op.error or "").partition(":")[0] in self._answers
        mistake = None if is_expected or not op.error else (op.ext or {}).get(MISTAKE)
        if op.process == NEMESIS:
            if mistake and op.f == HEAL_ALL:
                # The checkers would blame the system for the fault.
                return f"{mistake}; healing the faults failed with this error"
            if not mistake:
                self._working_faults.add(op.f)
            is_start_or_stop = op.f.startswith(("start-", "stop-"))
            if not mistake or op.f in self._working_faults or not is_start_or_stop:
                return None
        elif not self._unserved_functions:
            return None
        elif not mistake:
            self._end_streak(op, is_expected=is_expected or op.type == "ok")
            return None
        elif op.f not in self._unserved_functions:
            return None
        streak = self._streaks.setdefault(op.f, _FailureStreak())
        location = ":".join(str(mistake).split(":")[:3])
        if location != streak.location:
            streak = self._streaks[op.f] = _FailureStreak(
                location=location, since_ns=op.time_ns
            )
        streak.calls += 1
        streak.used_key_calls += str(op.key) in self._used_keys
        return self._reason_to_end(op, streak, str(mistake))

    def _end_streak(self, op: Op, *, is_expected: bool) -> None:
        """Record a client operation that completed without a programming error."""
        self._streaks.pop(op.f, None)
        if op.type == "ok":
            self._used_keys.add(str(op.key))
        if is_expected:
            self._unserved_functions.discard(op.f)

    def _reason_to_end(self, op: Op, streak: _FailureStreak, mistake: str) -> str | None:
        calls_needed = _PERMANENT_FAULTS if op.process == NEMESIS else _PERMANENT_CALLS
        always_fails = streak.calls >= calls_needed and bool(_PERMANENT_MISTAKE.match(mistake))
        if not always_fails and op.process != NEMESIS:
            is_driver_error = "." in streak.location.rpartition(":")[2]
            is_lasting = is_driver_error or op.time_ns - streak.since_ns >= _STARTUP_GRACE_NS
            is_frequent = streak.used_key_calls >= _USED_KEY_CALLS or (
                not self._used_keys and streak.calls >= _CALLS_WITHOUT_SUCCESS
            )
            always_fails = is_frequent and is_lasting
        if not always_fails:
            return None
        return f"{mistake}; all {streak.calls} calls of {op.f} failed with this error"
