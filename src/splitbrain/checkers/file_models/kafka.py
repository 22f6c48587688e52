"""The ``kafka`` model for history files.

Jepsen and Maelstrom record lists of micro-operations, and one poll may cover several logs:

    {:type :ok, :f :assign, :value ["a" "b"], :seek-to-beginning? true}
    {:type :ok, :f :send, :value [[:send "a" [4 17]]]}          invoked as [[:send "a" 17]]
    {:type :ok, :f :poll, :value [[:poll {"a" [[3 16] [4 17]]}]]}

They do not record the offset at which a poll started, so it is inferred: a consumer continues after
the last message that it polled, for as long as the log is assigned to it.
``checkers.workloads.log`` describes the format that a run records.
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
)
from splitbrain.checkers.observations import at_least_one, require_observed
from splitbrain.checkers.result_text import excerpt
from splitbrain.checkers.verdict import Result
from splitbrain.checkers.workloads.log import Log, Poll, Send, check_logs, logs_of_run
from splitbrain.errors import BadOperation
from splitbrain.history.history import History, freeze
from splitbrain.history.op import Op

_DATA_FUNCTIONS: Final = ("send", "poll", "txn")
_CONSUMER_FUNCTIONS: Final = ("assign", "subscribe")
_DEBUG: Final = "debug-topic-partitions"
_REBALANCES: Final = "rebalance-log"
_KINDS: Final = {"send": ("send",), "poll": ("poll",), "txn": ("send", "poll")}
"""The micro-operations that each function may contain."""


class Kafka(FileModel):
    """Each message in a log has a unique offset, and no consumer skips messages or goes back."""

    noun = "kafka"
    functions = (*_DATA_FUNCTIONS, *_CONSUMER_FUNCTIONS, "read", "crash", _DEBUG)
    has_keys = False
    extra_fields = (_REBALANCES, "seek-to-beginning?")
    has_structured_values = True
    handles_keys = True

    def _validate(self, invoke: Op, ok: Op | None) -> None:
        if _is_run_form(invoke):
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
        invocations = [op for op, _ in history.invocations() if op.f not in ("crash", _DEBUG)]
        is_run = bool(invocations) and _is_run_form(invocations[0])
        for invoke in invocations:
            if (invoke.key is None) != (invocations[0].key is None):
                raise bad_value(
                    invoke,
                    "a key on all operations or on none, but only some operations in this "
                    "history have one",
                    "key",
                )
        for invoke, _ in history.invocations():
            if _is_run_form(invoke) != is_run:
                form = "a run of splitbrain" if is_run else "Jepsen"
                raise bad_value(invoke, f"the format of {form}, as in the first operation")
        logs = logs_of_run(history) if is_run else _logs_of_jepsen(history, context)
        for log in logs.values():
            _require_distinct_messages(log)
        result = check_logs(logs)
        polled = at_least_one(
            "polled messages", result.stats["polled"], "no poll returned a message"
        )
        return require_observed(result, polled)


def _is_run_form(invoke: Op) -> bool:
    """Return whether the key names a log, and not an independent set of logs."""
    if invoke.key is None or invoke.f not in ("send", "poll", "read"):
        return False
    return invoke.f == "read" or not (invoke.value and _are_requests(invoke))


def _is_record(value: Any) -> bool:
    """Return whether a value is an [offset, message] pair."""
    return is_pair(value) and is_integer(value[0]) and value[0] >= 0


def _are_records(value: Any) -> bool:
    return isinstance(value, list) and all(map(_is_record, value))


def _validate_run_form(invoke: Op, ok: Op | None) -> None:
    if invoke.f == "send":
        if ok and not (_is_record(ok.value) and freeze(ok.value[1]) == freeze(invoke.value)):
            raise bad_value(ok, f"[offset {excerpt(invoke.value)}]")
    else:
        require_no_argument(invoke, ok)
        if ok and not (_is_record(ok.value) and _are_records(ok.value[1])):
            raise bad_value(
                ok,
                "a start offset and a list of records, in the form [start [[offset message] ...]]",
            )


def _validate_micros(invoke: Op, ok: Op | None) -> None:
    if not _are_requests(invoke):
        forms = {"send": "[:send key message]", "poll": "[:poll]"}
        raise bad_value(
            invoke, f"a list of {' or '.join(map(forms.__getitem__, _KINDS[invoke.f]))}"
        )
    if ok is not None and not _are_results(invoke.value, ok.value):
        if ok.value == [["poll"]]:
            raise BadOperation(
                ok,
                "this poll succeeded, but has no result. Maelstrom records the results of the "
                "final polls in history.txt, so put that file next to history.edn",
            )
        raise bad_value(
            ok,
            "one result for each send or poll in the invocation. The result of a send is "
            "[:send key [offset message]], and the result of a poll is "
            "[:poll {key [[offset message] ...]}]",
        )


def _are_requests(invoke: Op) -> bool:
    micros = invoke.value
    return isinstance(micros, list) and all(_is_request(micro, invoke.f) for micro in micros)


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
    if freeze(result) == freeze(request):
        return True
    if len(result) != 3 or result[1] != request[1] or not is_pair(result[2]):
        return False
    offset, message = result[2]
    return (offset is None or _is_record(result[2])) and freeze(message) == freeze(request[2])


def _are_polled_logs(value: Any) -> bool:
    return isinstance(value, Mapping) and all(_are_records(v or []) for v in value.values())


def _logs_of_jepsen(history: History, context: Context) -> dict[Any, Log]:
    logs: dict[Any, Log] = defaultdict(Log)
    clients: dict[int, dict[Any, _Client]] = defaultdict(dict)
    for invoke, end in history.invocations():
        key, by_key = freeze(invoke.key), clients[invoke.process]
        client = by_key.get(key) or by_key.setdefault(key, _Client(key, logs))
        if invoke.f in _DATA_FUNCTIONS:
            client.transact(invoke, end)
        elif invoke.f in _CONSUMER_FUNCTIONS:
            client.choose_logs(invoke, end)
        elif invoke.f == "crash":
            for each in by_key.values():
                each.positions.clear()
    functions = {op.f for op in history}
    if "subscribe" in functions:
        context.notes.append(
            "subscribed consumers are allowed to skip or repeat messages between operations, "
            "because they can be rebalanced"
        )
    if "txn" in functions:
        context.notes.append(
            "dependency cycles that involve the order of sends are allowed, because Kafka "
            "interleaves the sends of transactions"
        )
    return logs


class _Client:
    """Adds the operations of one process on one independent key to ``logs``.

    The names of logs are converted to strings, because polls return them as the keys of a map.

    Attributes:
        positions: the offset at which the next poll of each log starts, where it is known.
    """

    def __init__(self, key: Any, logs: Mapping[Any, Log]) -> None:
        self._key, self._logs = key, logs
        self._is_subscribed = False
        self.positions: dict[str, int] = {}

    def _log(self, name: str) -> Log:
        return self._logs[name if self._key is None else (self._key, name)]

    def choose_logs(self, invoke: Op, end: Op | None) -> None:
        outcome = "info" if end is None else end.type
        if outcome == "fail":
            return
        names = set(map(str, invoke.value or ()))
        if invoke.f == "subscribe" or outcome == "info":
            self._is_subscribed |= invoke.f == "subscribe"
            self.positions = {}
            return
        self._is_subscribed = False
        if has_flag("seek-to-beginning?", invoke, end):
            self.positions = dict.fromkeys(names, 0)
        else:
            self.positions = {name: at for name, at in self.positions.items() if name in names}

    def transact(self, invoke: Op, end: Op | None) -> None:
        last = end or invoke
        if (last.ext or {}).get(_REBALANCES):
            positions = self.positions.items()
            self.positions = {name: at for name, at in positions if not _rebalances(last, name)}
        results = end.value if end is not None and isinstance(end.value, list) else []
        reached: dict[str, int] = {}
        for number, request in enumerate(invoke.value):
            result = results[number] if number < len(results) else request
            has_result = result != request and _is_result(request, result)
            if request[0] == "send":
                send = Send(
                    invoke, end, freeze(request[2]), result[2][0] if has_result else None
                )
                self._log(str(request[1])).sends.append(send)
            elif has_result:
                for name, records in (result[1] or {}).items():
                    messages = [(offset, freeze(message)) for offset, message in records or ()]
                    start = reached.get(name, self.positions.get(name))
                    self._log(name).polls.append(Poll(invoke, last, start, messages))
                    if messages and not _rebalances(last, name):
                        reached[name] = messages[-1][0] + 1
        if last.type == "ok" and not self._is_subscribed:
            self.positions |= reached
        elif last.type == "info" and invoke.f != "send":
            self.positions = {}


def _rebalances(end: Op, name: str) -> bool:
    """Return whether an operation reports a rebalance of a log, or one that names no logs."""
    entries = (end.ext or {}).get(_REBALANCES) or []
    for entry in entries if isinstance(entries, list) else [entries]:
        names = entry.get("keys") if isinstance(entry, Mapping) else None
        if not isinstance(names, list) or name in map(str, names):
            return True
    return False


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
