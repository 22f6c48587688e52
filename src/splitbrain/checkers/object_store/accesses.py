"""Translates the operations on one object into the calls of a register.

The conditions of successful writes are left out here, and ``conditions`` checks them. A rejection
becomes an observation: a failed ``If-Match``, for example, saw anything but that version.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from msgspec.structs import replace

from splitbrain.checkers.linearizable.model import NIL, Action, as_state
from splitbrain.checkers.linearizable.prepare import OPEN, Call, events_of
from splitbrain.checkers.object_store.requests import (
    INVALID_RANGE,
    NO_SUCH_KEY,
    NOT_MODIFIED,
    PRECONDITION_FAILED,
    REJECTIONS,
    ObjectRequest,
    error_code,
)
from splitbrain.checkers.result_text import process_step
from splitbrain.checkers.verdict import Step
from splitbrain.checkers.workloads.read_after_write import RegisterCalls
from splitbrain.history.history import History
from splitbrain.history.op import Op

IMPOSSIBLE: Final = ("read", "no version")
"""The observation of a rejection that does not fit its request. No state explains it."""
_METHOD_TEXTS: Final = {"multipart": "upload", "get-range": "get of a range"}


class ObjectCalls(RegisterCalls):
    """The calls of one object, with their requests."""

    def __init__(self, key: Any, history: History) -> None:
        self.history = history
        self.requests: dict[int, ObjectRequest] = {}
        """The request of each operation, by the index of its invocation."""
        calls: list[Call] = []
        failed_writes = {}
        for invoke, end in history.invocations():
            request = self.requests[invoke.index] = ObjectRequest.of(invoke)
            if invoke.f == "put" and end is not None and end.type == "fail":
                failed_writes[request.version] = end
            if action := _action(invoke, end, request):
                calls.append(new_call(len(calls), invoke, end, action))
        for call in list(self._superseded_uploads(calls)):
            calls[call.number] = replace(call, end=OPEN)
        super().__init__(key, calls, failed_writes, self._describe)

    def method(self, call: Call) -> str:
        return self.requests[call.begin].method(call.invoke.f)

    def _superseded_uploads(self, calls: list[Call]) -> Iterator[Call]:
        """Yield the acknowledged multipart uploads that need not have taken effect.

        In S3, a write that arrives during an unconditional upload may take precedence over it. If
        that write has no condition, the upload simply counts as the earlier one. A condition, however,
        would then be checked against a version that never became current.
        """
        writes = [call for call in calls if call.action[0] == "write"]
        seen = {call.action[1] for call in calls if call.action[0] == "read"}
        started = finished = 0
        finished_before = {}
        for is_end, call in events_of(writes):
            if self.requests[call.begin].condition:
                if is_end:
                    finished += 1
                else:
                    started += 1
            elif self.method(call) == "multipart" and call.action[1] not in seen:
                if not is_end:
                    finished_before[call.begin] = finished
                elif started > finished_before[call.begin]:
                    yield call

    def _describe(self, call: Call) -> Step:
        request, method = self.requests[call.begin], self.method(call)
        words = []
        if call.invoke.f == "put":
            words.append(f"of version {request.version}")
        if request.variant:
            words.append(f"({request.variant})")
        if request.if_match is not None:
            words.append(f"with If-Match version {request.if_match}")
        if request.if_none_match is not None:
            words.append(f"with If-None-Match version {request.if_none_match}")
        if request.if_absent:
            words.append("with If-None-Match *")
        words.append(outcome_text(call))
        return process_step(
            call.last, " ".join(words), request=_METHOD_TEXTS.get(method, method)
        )


def new_call(number: int, invoke: Op, end: Op | None, action: Action) -> Call:
    last_index = OPEN if end is None or end.type == "info" else end.index
    return Call(
        number=number,
        begin=invoke.index,
        end=last_index,
        action=action,
        invoke=invoke,
        completion=end,
    )


def outcome_text(call: Call) -> str:
    if call.last.type == "fail":
        return f"was rejected ({error_code(call.last)})"
    if call.last.type != "ok":
        return "has an unknown outcome"
    if call.invoke.f in ("put", "delete"):
        return "succeeded"
    if call.action[1] is NIL:
        return "found no object"
    return f"returned version {call.action[1]}"


def _action(invoke: Op, end: Op | None, request: ObjectRequest) -> Action | None:
    if end is not None and end.type == "fail":
        code = error_code(end)
        return _claim(code, request) if code in REJECTIONS else None
    if invoke.f == "put":
        return ("write", request.version)
    if invoke.f == "delete":
        return ("write", NIL)
    if end is not None and end.type == "ok":
        return ("read", as_state(end.value))
    return None


def _claim(code: str, request: ObjectRequest) -> Action:
    """Return what the server must have observed to reject a request with this code."""
    if code == PRECONDITION_FAILED and request.if_absent:
        return ("not", NIL)
    if code == PRECONDITION_FAILED and request.if_match is not None:
        return ("not", request.if_match)
    if code == NOT_MODIFIED and request.if_none_match is not None:
        return ("read", request.if_none_match)
    if code == INVALID_RANGE and request.within is not None:
        return ("not", request.within)
    if code == NO_SUCH_KEY and (request.if_match is not None or request.version is None):
        return ("read", NIL)
    return IMPOSSIBLE
