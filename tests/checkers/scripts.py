"""Build histories from text scripts, or by simulating an object in memory.

``write 1, write 2, read 1`` are sequential operations, each by a different process.  Process 2 is a
client of node n2.  ``write! 1`` failed, and ``write? 1`` has an unknown outcome.  ``7 write 1`` is
by process 7, ``7 write 1 ..`` is only the invocation, and ``7 ok`` (or ``7 ok 5``) completes the
operation of process 7.  Values are written as ``1``, ``nil``, ``[1 2]`` or the pair ``1>2``, and
``saw=1`` is the value that a failed cas observed.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any

import msgspec

from splitbrain.env.random import Stream
from splitbrain.history.history import History
from splitbrain.history.op import Op

EVENT = re.compile(r"(?:(\d+) )?([a-z]+)([!?]?)(?: (\[.*?\]|[\w>-]+))?(?: saw=(\w+))?( \.\.)?")
OUTCOMES = {"": "ok", "!": "fail", "?": "info"}
READING_FUNCTIONS = ("read", "dequeue", "drain")


def scripted(text: str, *, key: Any = None, step_s: float = 1.0, error: str = "") -> History:
    """Build the history of a script, with events ``step_s`` apart and ``error`` on failures."""
    ops: list[Op] = []
    open_calls: dict[int, Op] = {}
    tokens = [token.strip() for token in re.split(r"[,\n]", text) if token.strip()]
    for number, token in enumerate(tokens):
        match = EVENT.fullmatch(token)
        assert match, token
        process_text, f, outcome, value_text, observed, stays_open = match.groups()
        process, value = int(process_text or number), _value(value_text)
        if f not in OUTCOMES.values():
            argument = None if f in READING_FUNCTIONS else value
            open_calls[process] = Op(process=process, type="invoke", f=f, value=argument)
            ops.append(open_calls[process])
        if f in OUTCOMES.values() or not stays_open:
            kind: Any = f if f in OUTCOMES.values() else OUTCOMES[outcome]
            invoke = open_calls.pop(process)
            ops.append(
                msgspec.structs.replace(
                    invoke,
                    type=kind,
                    value=invoke.value if value_text is None else value,
                    error=error or None if kind == "fail" else None,
                    ext={"observed": _value(observed)} if observed else None,
                )
            )
    return timed(ops, step_s=step_s, key=key)


def timed(ops: list[Op], *, step_s: float = 1.0, **fields: Any) -> History:
    """Build a history with evenly spaced times, in which each client is bound to its own node."""
    return History(
        msgspec.structs.replace(
            op,
            time_ns=int(n * step_s * 1e9),
            node=f"n{op.process}" if op.process >= 0 else None,
            **fields,
        )
        for n, op in enumerate(ops)
    )


def _value(text: str | None) -> Any:
    if text is None or text == "nil":
        return None
    if text.startswith("["):
        return [int(part) for part in text[1:-1].split()]
    return [_value(part) for part in text.split(">")] if ">" in text else int(text)


def atomic(
    stream: Stream, next_invocation: Callable[[], Op], execute: Callable[[Op], Op], calls: int
) -> History:
    """Simulate operations that each take effect at one instant, usually before they complete.

    ``next_invocation`` returns an invocation, and ``execute`` applies it and returns the
    completion.
    """
    points: list[tuple[float, int, str]] = []
    for number in range(calls):
        begin = stream.random() * calls
        effect = begin + stream.random() * 3
        ends_early = stream.random() < 0.1
        end = (
            begin + stream.random() * (effect - begin)
            if ends_early
            else effect + stream.random() * 3
        )
        points += [(begin, number, "begin"), (effect, number, "effect"), (end, number, "end")]
    current: dict[int, Op] = {}
    ops: list[Op] = []
    for _, number, event in sorted(points):
        if event == "effect":
            current[number] = execute(current[number])
        elif event == "begin":
            current[number] = msgspec.structs.replace(next_invocation(), process=number)
            ops.append(current[number])
        else:
            kind = current[number].type
            ops.append(
                msgspec.structs.replace(
                    current[number], type="info" if kind == "invoke" else kind
                )
            )
    return timed(ops, step_s=0.001)
