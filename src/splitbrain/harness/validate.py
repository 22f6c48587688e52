"""Checks what plug-ins return, and reports all problems at once, with the plug-in that caused them.

A client that answers for another process, or a generator that uses a busy one, would produce a history
that no checker can trust.  A successful check is only a few comparisons; messages are made on failure.
"""

from __future__ import annotations

import re
import traceback
from collections.abc import Collection, Iterator, Mapping
from typing import Any

import msgspec

from splitbrain.checkers.unhandled import MISTAKE
from splitbrain.contracts.fault import Proof
from splitbrain.contracts.generator import PENDING, Context, Emit, Generator
from splitbrain.contracts.workload import Client
from splitbrain.errors import HarnessError, describe_origin, mistake_in
from splitbrain.history.op import NEMESIS, Op, unwritable

_CLIENT_TYPES = ("ok", "fail", "info")
_CLIENT_METHODS = ("open", "setup", "invoke", "teardown", "close")
_DEPTH_MAX = 12
_OUTER_LENGTH_MAX = 100


# --- generators -----------------------------------------------------------------------------------


def check_offer(offer: Any, generator: Any, ctx: Context) -> None:
    """What ``Generator.op`` gave must be an Emit of a sound operation, PENDING or None.

    Sound: a free process of this test, type invoke, a name, a time (one that has passed means at
    once), a key and value that can be written as JSON; and what follows must be a generator.

    >>> from splitbrain.harness.generator import invocations, map
    >>> from msgspec.structs import replace
    >>> gen = map(lambda op: replace(op, process=7, type="ok"), {"f": "read"})
    >>> try:
    ...     invocations(gen, concurrency=2)
    ... except HarnessError as error:
    ...     print(str(error).split(": ", 1)[1])
    process should be 1, was 7; type should be invoke, was 'ok'
    """
    if offer is None or offer is PENDING:
        return
    if not isinstance(offer, Emit) or not isinstance(offer.op, Op):
        text = (
            f"Emit of {short_repr(offer.op)}" if isinstance(offer, Emit) else short_repr(offer)
        )
        raise HarnessError(
            f"{_generator_text(generator)} gave {text}; it must give Emit(op, next), "
            "PENDING or None, and op must be an Op"
        )
    if hasattr(offer.next, "op") and hasattr(offer.next, "update"):
        check_emitted(offer.op, generator, ctx)
        return
    problems = [
        *_emit_problems(offer.op, ctx),
        f"what follows is {short_repr(offer.next)}, no generator",
    ]
    raise _offer_error(offer.op, generator, problems)


def check_update(next_generator: Any, generator: Any, event: Op) -> Generator:
    if hasattr(next_generator, "op") and hasattr(next_generator, "update"):
        checked_generator: Generator = next_generator
        return checked_generator
    raise HarnessError(
        f"{_generator_text(generator)} gave {short_repr(next_generator)} for what follows event "
        f"{short_repr(event)}; update must return a generator, such as self"
    )


def check_emitted(op: Op, generator: Any, ctx: Context) -> None:
    """An operation from a generator: a free process, a time, a type, a name, a value."""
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
        f"{_generator_text(generator)} gave {short_repr(op)}: {'; '.join(problems)}"
    )


def _emit_problems(op: Op, ctx: Context) -> list[str]:
    problems = []
    process = op.process
    if type(process) is not int or process < NEMESIS:
        problems.append(f"process should be an integer >= -1, was {process!r}")
    else:
        thread = ctx.thread(process)
        if not (ctx.mask >> (thread + 1)) & 1:
            problems.append(f"process {process} belongs to no thread of this test")
        elif ctx.process(thread) != process:
            problems.append(f"process should be {ctx.process(thread)}, was {process}")
        elif not (ctx.free_mask >> (thread + 1)) & 1:
            problems.append(f"process {process} is busy, free are {list(ctx.free_threads)}")
    if op.type != "invoke" and not (op.type == "info" and process == NEMESIS):
        problems.append(f"type should be invoke, was {op.type!r}")
    if type(op.f) is not str:
        problems.append(f"f should be a string, was {op.f!r}")
    if type(op.time_ns) is not int:
        problems.append(f"time_ns should be an integer, was {op.time_ns!r}")
    elif op.time_ns < 0:
        problems.append(f"time_ns should be 0 or more (now is {ctx.time_ns}), was {op.time_ns}")
    return [*problems, *_unwritable_parts(op, ("key", "value", "ext"))]


def _unwritable_parts(op: Op, names: tuple[str, ...]) -> list[str]:
    problems = (unwritable(name, getattr(op, name)) for name in names)
    return [problem for problem in problems if problem is not None]


def _generator_text(generator: Any) -> str:
    """The generators of plug-ins within this generator, and the combinator that contains them."""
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
    """Names of an object and of all objects nested in it, from the outside inwards."""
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
    r"""The error for an exception in a generator, with the generator, its context and the event.

    >>> from splitbrain.harness.generator import invocations, map
    >>> try:
    ...     invocations(map(lambda op: op.valeu, {"f": "read"}))
    ... except HarnessError as error:
    ...     print(str(error).split("; ")[0].replace(": ", ":\n", 1))
    generator failed in op, time 0 ns, free threads [-1, 0, 1]:
    AttributeError: 'Op' object has no attribute 'valeu'
    """
    event_text = "" if event is None else f" at event {short_repr(event)}"
    frame = traceback.extract_tb(exc.__traceback__)[-1]
    return HarnessError(
        f"generator failed in {method}{event_text}, time {ctx.time_ns} ns, free threads "
        f"{list(ctx.free_threads)}: {type(exc).__name__}: {exc}; at {frame.filename}:{frame.lineno}; "
        f"{_generator_text(generator)}"
    )


# --- clients --------------------------------------------------------------------------------------


def check_client(opened: Any, client: Any, node: str) -> Client:
    missing = [name for name in _CLIENT_METHODS if not hasattr(opened, name)]
    if missing:
        raise HarnessError(
            f"{describe_origin(client)}.open({node!r}) gave {short_repr(opened)}, which lacks "
            f"{', '.join(missing)}; it must return a client"
        )
    checked_client: Client = opened
    return checked_client


def check_awaitable(answer: Any, plugin: Any, method: str) -> Any:
    """Check that a method is a coroutine; a plain ``def`` would otherwise appear to fail each time."""
    if hasattr(answer, "__await__"):
        return answer
    raise HarnessError(
        f"{describe_origin(plugin)}.{method} gave {short_repr(answer)} where a coroutine is needed; "
        f"write it as async def {method}"
    )


def check_client_answer(invocation: Op, answer: Any, client: Any = None) -> Op:
    """Check a client's completion: same process, f and key; ok, fail or info; a writable value."""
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
        "client", client, invocation, _answer_problems(invocation, answer), answer
    )


def _answer_problems(
    invocation: Op, answer: Any, types: tuple[str, ...] = _CLIENT_TYPES
) -> list[str]:
    if not isinstance(answer, Op):
        return [f"an Op should be returned, was {type(answer).__name__}"]
    problems = [
        f"{name} should stay {getattr(invocation, name)!r}, was {getattr(answer, name)!r}"
        for name in ("process", "f", "key")
        if getattr(answer, name) != getattr(invocation, name)
    ]
    if answer.type not in types:
        problems.append(f"type should be {' or '.join(types)}, was {answer.type!r}")
    for name in ("index", "time_ns"):
        answer_value, invocation_value = getattr(answer, name), getattr(invocation, name)
        if answer_value not in (-1, invocation_value):
            problems.append(
                f"{name} is the harness's to set (leave it {invocation_value}), was {answer_value!r}"
            )
    if answer.error is not None and not isinstance(answer.error, str):
        problems.append(f"error should be a string or None, was {answer.error!r}")
    if answer.ext is not None and not isinstance(answer.ext, Mapping):
        problems.append(f"ext should be a mapping or None, was {answer.ext!r}")
    return [*problems, *_unwritable_parts(answer, ("value", "ext"))]


# --- the nemesis ----------------------------------------------------------------------------------


def check_nemesis_answer(invocation: Op, answer: Any, nemesis: Any = None) -> Op:
    """Check a nemesis's completion: process -1, the same f, type info, the same id, valid proofs."""
    problems = _answer_problems(invocation, answer, ("info",))
    if isinstance(answer, Op) and not problems:
        problems = _value_problems(invocation.value, answer.value)
    if problems:
        raise _contract_error("nemesis", nemesis, invocation, problems, answer)
    checked_answer: Op = answer
    return checked_answer


def _value_problems(invocation_value: Any, value: Any) -> list[str]:
    """What is wrong with a completion's {"id", "fault", "targets", "parameters", "proof"}."""
    if not isinstance(invocation_value, Mapping) or "id" not in invocation_value:
        return []
    if not isinstance(value, Mapping):
        return [
            f"value should be a mapping with the id {invocation_value['id']!r}, was {short_repr(value)}"
        ]
    problems = [
        f"value's {name} should stay {invocation_value[name]!r}, was {value.get(name)!r}"
        for name in ("id", "fault")
        if name in invocation_value and value.get(name) != invocation_value[name]
    ]
    targets = value.get("targets", [])
    if not isinstance(targets, list | tuple) or not all(isinstance(t, str) for t in targets):
        problems.append(f"value's targets should be a list of names, was {short_repr(targets)}")
    parameters = value.get("parameters", {})
    if not isinstance(parameters, Mapping):
        problems.append(f"value's parameters should be a mapping, was {short_repr(parameters)}")
    proofs = value.get("proof", [])
    if not isinstance(proofs, list | tuple):
        return [*problems, f"value's proof should be a list, was {short_repr(proofs)}"]
    return [*problems, *(p for proof in proofs for p in proof_problems(proof))]


def proof_problems(proof: Any) -> list[str]:
    """The problems of one proof, which is a ``Proof`` or the same as a JSON object.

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
    role: str, plugin: Any, invocation: Op, problems: list[str], answer: Any
) -> HarnessError:
    name = role if plugin is None else f"{role} {describe_origin(plugin)}"
    return HarnessError(
        f"{name} broke its contract: {'; '.join(problems)}; "
        f"invocation {short_repr(invocation)}, completion {short_repr(answer)}"
    )


def short_repr(value: Any, limit: int = 300) -> str:
    """The repr on one line, cut to ``limit`` characters."""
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


# --- plugins that cannot work -----------------------------------------------------------------


_PERMANENT_MISTAKE = re.compile(
    r".*?:\d+: (?:(?:NameError|ImportError|ModuleNotFoundError|NotImplementedError)\b"
    r"|AttributeError: (?!'NoneType')|TypeError: .*(?:positional|keyword) argument)"
)
"""Matches programming errors that do not depend on data."""
_PERMANENT_CALLS = 10
_PERMANENT_FAULTS = 2
_USED_KEY_CALLS = 20
_CALLS_WITHOUT_SUCCESS = 100
"""How many calls in a row must fail if no function has ever succeeded."""
_STARTUP_GRACE_NS = 5_000_000_000
"""Errors that only mean ``no leader yet`` last less than this.  Drivers' own errors need not last."""


def mistake_ext(exc: BaseException) -> dict[str, str]:
    """The entry of an operation's ``ext`` for a programming error; empty if it is none."""
    mistake = mistake_in(exc)
    return {} if mistake is None else {MISTAKE: mistake}


def is_permanent(exc: BaseException) -> bool:
    """Whether the exception is a programming error that does not depend on data."""
    return _PERMANENT_MISTAKE.match(mistake_in(exc) or "") is not None


class _FailureStreak(msgspec.Struct):
    """Consecutive calls of one function that all failed with the same mistake."""

    location: str = ""
    since_ns: int = 0
    calls: int = 0
    used_key_calls: int = 0


class MistakeDetector:
    """Finds functions that always fail because of a programming error, from the completions of a run.

    A misspelt method or a wrong SQL statement fails at every call, and looks to the checkers like a
    system that never answers.  So exceptions that indicate a programming error are recorded with the
    line of the plugin that caused them.  Once it is certain that a function always fails there, the
    run ends with a message like this:

        client.py:18: AttributeError: 'Redis' object has no attribute 'gett'; each of 10 calls ...

    A client that fails only sometimes is accepted: one success is enough, or an answer that the
    workload expects, or a different error.  Some mistakes depend on the data (``int(None)`` for a key
    that nobody has written yet); they count only if another function has succeeded on the same key.

    Args:
        functions: the functions that must succeed at least once.
        answers: codes of ``fail`` that the workload expects.
    """

    def __init__(self, functions: Collection[str], answers: Collection[str]) -> None:
        self._unserved_functions = set(functions)
        """Functions that have neither succeeded nor had an expected answer."""
        self._answers = answers
        self._streaks: dict[str, _FailureStreak] = {}
        self._used_keys: set[str] = set()
        """Keys on which a function has succeeded."""
        self._working_faults: set[str] = set()
        """Functions that start a fault and have worked."""

    def observe(self, completion: Op) -> str | None:
        """The reason to end the run after this completion, or None."""
        op = completion
        is_answer = (op.error or "").partition(":")[0] in self._answers
        mistake = None if is_answer or not op.error else (op.ext or {}).get(MISTAKE)
        if op.process == NEMESIS:
            if not mistake:
                self._working_faults.add(op.f)
            if not mistake or op.f in self._working_faults or not op.f.startswith("start-"):
                return None
        elif not self._unserved_functions:
            return None
        elif not mistake:
            self._end_streak(op, is_answer=is_answer or op.type == "ok")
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

    def _end_streak(self, op: Op, *, is_answer: bool) -> None:
        """Record a client's operation that ended without a programming error."""
        self._streaks.pop(op.f, None)
        if op.type == "ok":
            self._used_keys.add(str(op.key))
        if is_answer:
            self._unserved_functions.discard(op.f)

    def _reason_to_end(self, op: Op, streak: _FailureStreak, mistake: str) -> str | None:
        calls_needed = _PERMANENT_FAULTS if op.process == NEMESIS else _PERMANENT_CALLS
        is_hopeless = streak.calls >= calls_needed and bool(_PERMANENT_MISTAKE.match(mistake))
        if not is_hopeless and op.process != NEMESIS:
            is_driver_error = "." in streak.location.rpartition(":")[2]
            is_lasting = is_driver_error or op.time_ns - streak.since_ns >= _STARTUP_GRACE_NS
            is_frequent = streak.used_key_calls >= _USED_KEY_CALLS or (
                not self._used_keys and streak.calls >= _CALLS_WITHOUT_SUCCESS
            )
            is_hopeless = is_frequent and is_lasting
        if not is_hopeless:
            return None
        return f"{mistake}; each of {streak.calls} calls of {op.f} ended so, and none succeeded"
