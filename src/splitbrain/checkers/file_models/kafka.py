"""The ``kafka`` model for history files.

Jepsen and Maelstrom record lists of micro-operations, and one poll may cover several logs:

    {:type :ok, :f :assign, :value ["a" "b"], :seek-to-beginning? true}
    {:type :ok, :f :send, :value [[:send "a" [4 17]]]}          invoked as [[:send "a" 17]]
    {:type :ok, :f :poll, :value [[:poll {"a" [[3 16] [4 17]]}]]}

They do not record the offset at which a poll started, so it is inferred: a consumer continues after
the last message that it polled. The offset becomes unknown when the consumer is reassigned,
subscribes or crashes, or when a poll does not succeed. ``checkers.log`` describes the format that a
run records.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping
from typing import Any, Final

from splitbrain.checkers.file_models.base import (
    Context,
    FileModel,
    bad_value,
    has_flag,
    is_integer,
    is_name,
    is_pair,
    require_no_argument,
    require_no_result,
    unless_unobserved,
)
from splitbrain.checkers.log import Log, Poll, Send, check_logs, logs_of_run
from splitbrain.checkers.result_text import excerpt
from splitbrain.checkers.verdict import Result
from splitbrain.errors import BadOperation
from splitbrain.history.history import History, freeze
from splitbrain.history.op import Op

_DATA_FUNCTIONS: Final = ("send", "poll", "txn")
_CONSUMER_FUNCTIONS: Final = ("assign", "subscribe")
_DEBUG: Final = "debug-topic-partitions"
_KINDS: Final = {"send": ("send",), "poll": ("poll",), "txn": ("send", "poll")}
"""The micro-operations that each function may contain."""


class Kafka(FileModel):
    """Each message in a log has a unique offset, and no consumer skips messages or goes back."""

    noun = "kafka"
    functions = (*_DATA_FUNCTIONS, *_CONSUMER_FUNCTIONS, "read", "crash", _DEBUG)
    has_structured_values = True
    handles_keys = True

    def _validate(self, invoke: Op, ok: Op | None) -> None:
        if invoke.key is not None:
            _validate_run_form(invoke, ok)
        elif invoke.f in _DATA_FUNCTIONS:
            _validate_micros(invoke, ok)
        elif invoke.f in _CONSUMER_FUNCTIONS:
            keys = invoke.value
            if keys is not None and not (isinstance(keys, list) and all(map(is_name, keys))):
                raise bad_value(invoke, "a list of keys")
            require_no_result(invoke, ok)
        elif invoke.f == "read":
            raise bad_value(invoke, "the name of a log", "key")

    def _check(self, history: History, context: Context) -> Result:
        invocations = [invoke for invoke, _ in history.invocations()]
        for invoke in invocations:
            if (invoke.key is None) != (invocations[0].key is None):
                raise bad_value(
                    invoke,
                    "a key on all operations or on none, but only some operations in this "
                    "history have one",
                    "key",
                )
        has_keys = bool(invocations) and invocations[0].key is not None
        logs = logs_of_run(history) if has_keys else _logs_of_jepsen(history, context)
        for log in logs.values():
            _require_distinct_messages(log)
        result = check_logs(logs)
        return unless_unobserved(result, result.stats["polled"], "no poll returned a message")


def _is_record(value: Any) -> bool:
    """Return whether a value is an [offset, message] pair."""
    return is_pair(value) and is_integer(value[0]) and value[0] >= 0


def _are_records(value: Any) -> bool:
    return isinstance(value, list) and all(map(_is_record, value))


def _validate_run_form(invoke: Op, ok: Op | None) -> None:
    if invoke.f == "send":
        if ok and not (_is_record(ok.value) and freeze(ok.value[1]) == freeze(invoke.value)):
            raise bad_value(ok, f"[offset {excerpt(invoke.value)}]")
    elif invoke.f in ("poll", "read"):
        require_no_argument(invoke, ok)
        if ok and not (_is_record(ok.value) and _are_records(ok.value[1])):
            raise bad_value(
                ok,
                "a start offset and a list of records, in the form [start [[offset message] ...]]",
            )
    else:
        raise bad_value(invoke, "nil", "key")


def _validate_micros(invoke: Op, ok: Op | None) -> None:
    requests = invoke.value
    if not isinstance(requests, list) or not all(_is_request(m, invoke.f) for m in requests):
        forms = {"send": "[:send key message]", "poll": "[:poll]"}
        raise bad_value(
            invoke, f"a list of {' or '.join(map(forms.__getitem__, _KINDS[invoke.f]))}"
        )
    if ok is not None and not _are_results(requests, ok.value):
        raise bad_value(
            ok,
            "one result for each send or poll in the invocation. The result of a send is "
            "[:send key [offset message]], and the result of a poll is "
            "[:poll {key [[offset message] ...]}]",
        )


def _is_request(micro: Any, f: str) -> bool:
    if not isinstance(micro, list) or not micro or micro[0] not in _KINDS[f]:
        return False
    if micro[0] == "send":
        return len(micro) == 3 and is_name(micro[1])
    return micro[1:] in ([], [None])


def _are_results(requests: list[Any], results: Any) -> bool:
    return (
        isinstance(results, list)
        and len(results) == len(requests)
        and all(map(_is_result, requests, results))
    )


def _is_result(request: list[Any], result: Any) -> bool:
    if not isinstance(result, list) or result[:1] != request[:1]:
        return False
    if request[0] == "poll":
        return len(result) == 2 and _are_polled_logs(result[1] or {})
    if len(result) != 3 or result[1] != request[1] or not is_pair(result[2]):
        return False
    offset, message = result[2]
    return (offset is None or _is_record(result[2])) and freeze(message) == freeze(request[2])


def _are_polled_logs(value: Any) -> bool:
    return isinstance(value, Mapping) and all(_are_records(v or []) for v in value.values())


def _logs_of_jepsen(history: History, context: Context) -> dict[Any, Log]:
    logs: dict[Any, Log] = defaultdict(Log)
    positions: dict[int, dict[str, int]] = defaultdict(dict)
    """The offset at which the next poll starts, by process and log, where it is known."""
    subscribers: set[int] = set()
    for invoke, end in history.invocations():
        process, is_ok = invoke.process, end is not None and end.type == "ok"
        position = positions[process]
        if invoke.f in _DATA_FUNCTIONS:
            is_rebalanced = end is not None and bool((end.ext or {}).get("rebalance-log"))
            has_polls = any(micro[0] == "poll" for micro in invoke.value)
            if is_rebalanced or (has_polls and not is_ok):
                position.clear()
            continues = is_ok and not is_rebalanced and process not in subscribers
            _add_micros(invoke, end, logs, position if continues else None)
        elif invoke.f != _DEBUG:
            position.clear()
            if invoke.f == "subscribe":
                subscribers.add(process)
            elif invoke.f == "assign" and is_ok:
                subscribers.discard(process)
                if has_flag("seek-to-beginning?", invoke, end):
                    position |= dict.fromkeys(map(str, invoke.value or ()), 0)
    functions = {op.f for op in history}
    if "subscribe" in functions:
        context.notes.append(
            "subscribed consumers are allowed to skip or repeat messages between polls, "
            "because they can be rebalanced"
        )
    if "txn" in functions:
        context.notes.append("dependency cycles between transactions are not checked")
    return logs


def _add_micros(
    invoke: Op, end: Op | None, logs: Mapping[Any, Log], position: dict[str, int] | None
) -> None:
    """Add the sends and polls of an operation to ``logs``.

    All keys are converted to strings, because polls return them as the string keys of a map.
    """
    results = end.value if end is not None and isinstance(end.value, list) else []
    for number, request in enumerate(invoke.value):
        result = results[number] if number < len(results) else None
        if request[0] == "send":
            is_ok = end is not None and end.type == "ok"
            offset = results[number][2][0] if is_ok else None
            logs[str(request[1])].sends.append(Send(invoke, end, freeze(request[2]), offset))
        elif end is not None and result is not None and _is_result(request, result):
            for key, records in (result[1] or {}).items():
                messages = [(offset, freeze(message)) for offset, message in records or ()]
                start = None if position is None else position.get(key)
                logs[key].polls.append(Poll(invoke, end, start, messages))
                if messages and position is not None:
                    position[key] = messages[-1][0] + 1


def _require_distinct_messages(log: Log) -> None:
    messages = set()
    for send in log.sends:
        if send.failed:
            continue
        if send.message in messages:
            raise BadOperation(
                send.invoke,
                f"the message {excerpt(send.message)} is sent to the same log twice. Send "
                "each message only once, so that duplicates can be detected",
            )
        messages.add(send.message)


FILE_MODELS = {"kafka": Kafka}
