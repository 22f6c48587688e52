"""Checks a client program with requests whose replies are known in advance.

One client works on new keys of a healthy cluster, so a wrong reply is probably the program's
mistake. Each key has its own series of requests, which ends at its first wrong reply.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple

from splitbrain.errors import Undetermined
from splitbrain.systems.jsonlines import Ask

_ATTEMPTS, _PAUSE_S = 20, 0.1
_READS: Final = ("read", "read_counter")
"""These are repeated, because a server may allow stale reads."""
_TEMPORARY_CODES: Final = (11, 14, 30)
"""Unavailable, aborted and conflict, with which a correct server may reject any request."""
_VALUES: Final = (17, "w7+9", [1, 2])
"""One value of each type that workloads write."""
_ABSENT: Final = {"type": "error", "code": 20}
_MISMATCH: Final = {"type": "error", "code": 22}


class _Exchange(NamedTuple):
    """A request, the fields of each acceptable reply, and the rule that requires them."""

    request: Mapping[str, Any]
    replies: Sequence[Mapping[str, Any]]
    rule: str


async def wrong_replies(
    ask: Ask, operations: Collection[str], prefix: str, keys: set[str]
) -> list[str]:
    """Describe each wrong reply. The keys that are used start with ``prefix``, and go in ``keys``."""
    problems: list[str] = []
    first_type = ""
    for key, series in _all_series(prefix):
        if not all(exchange.request["type"] in operations for exchange in series):
            continue
        if problems and series[0].request["type"] != first_type:
            break  # the later series rely on the earlier operations
        first_type = series[0].request["type"]
        keys.add(key)
        for exchange in series:
            if problem := await _problem_of(ask, exchange):
                problems.append(problem)
                break
    return problems


async def unshared_write(writer: Ask, reader: Ask, key: str) -> list[str]:
    """Write through one node, and describe the problem if another never returns the value."""
    rule = "a read must return what another node has written. Check that the nodes form one cluster"
    problem = await _problem_of(writer, _write(key, 1))
    problem = problem or await _problem_of(reader, _read(key, 1, rule))
    return [problem] if problem else []


async def shared_lock(first: Ask, second: Ask, key: str) -> list[str]:
    """Pass a lock from one client to another, and describe the first wrong reply."""
    steps = (
        (first, "acquire", True, "a free lock must be acquired"),
        (second, "acquire", False, "a lock that another client holds must not be acquired"),
        (second, "release", False, "a client must not release the lock of another"),
        (first, "release", True, "the holder must be able to release its lock"),
        (second, "acquire", True, "a released lock must be free"),
        (second, "release", True, "the holder must be able to release its lock"),
    )
    for ask, kind, succeeds, rule in steps:
        expected = {"type": f"{kind}_ok"} if succeeds else _MISMATCH
        exchange = _Exchange({"type": kind, "key": key}, [expected], rule)
        if problem := await _problem_of(ask, exchange):
            return [problem]
    return []


def patient(ask: Ask) -> Ask:
    """Repeat a request while it fails temporarily, without any effect."""

    async def repeating(request: Mapping[str, Any]) -> Mapping[str, Any]:
        for _ in range(_ATTEMPTS):
            reply = await ask(request)
            if reply["type"] != "error" or reply.get("code") not in _TEMPORARY_CODES:
                break
            await asyncio.sleep(_PAUSE_S)
        return reply

    return repeating


def _may_be_stale(request: Mapping[str, Any], reply: Mapping[str, Any]) -> bool:
    if reply["type"] == "error":
        return request["type"] in (*_READS, "dequeue") and reply.get("code") == _ABSENT["code"]
    return request["type"] in _READS


async def _problem_of(ask: Ask, exchange: _Exchange) -> str:
    for _ in range(_ATTEMPTS):
        try:
            reply = dict(await patient(ask)(exchange.request))
        except Undetermined as error:
            received = f"nothing ({error})"
            break
        if any(_matches(reply, expected) for expected in exchange.replies):
            return ""
        del reply["in_reply_to"]
        received = json.dumps(reply)
        if not _may_be_stale(exchange.request, reply):
            break
        await asyncio.sleep(_PAUSE_S)
    return (
        f"{exchange.rule}\n"
        f"      request   {json.dumps(exchange.request)}\n"
        f"      reply     {received}\n"
        f"      expected  {json.dumps(exchange.replies[0])}"
    )


def _matches(reply: Mapping[str, Any], expected: Mapping[str, Any]) -> bool:
    """Compare the expected fields. The value of a mismatch is optional, but must be right."""
    if reply["type"] == "error" and "value" not in reply:
        expected = {name: value for name, value in expected.items() if name != "value"}
    return all(name in reply and reply[name] == value for name, value in expected.items())


def _all_series(prefix: str) -> Iterator[tuple[str, Sequence[_Exchange]]]:
    key = f"{prefix}absent"
    yield key, [_read(key, None, "a read of an absent key must return error 20")]
    for number, value in enumerate(_VALUES):
        key = f"{prefix}write{number}"
        rule = "a read must return the written value, with the same JSON type"
        yield key, [_write(key, 0), _write(key, value), _read(key, value, rule)]
    for number, value in enumerate(_VALUES):
        key = f"{prefix}cas{number}"
        yield key, _cas_series(key, value)
    key = f"{prefix}delete"
    delete = {"type": "delete", "key": key}
    deleted = {"type": "delete_ok"}
    deletions = [
        _write(key, 1),
        _Exchange(delete, [deleted], "a delete must succeed"),
        _read(key, None, "a deleted key must be absent"),
        _Exchange(delete, [deleted, _ABSENT], "a delete of an absent key must succeed"),
    ]
    yield key, deletions
    key = f"{prefix}txn"
    yield key, list(_txn_series(key))
    key = f"{prefix}queue"
    yield key, _queue_series(key)
    for last_change, total in (("increment", 8), ("decrement", 2)):
        key = f"{prefix}{last_change}"
        yield key, _counter_series(key, last_change, total)


def _write(key: str, value: object) -> _Exchange:
    request = {"type": "write", "key": key, "value": value}
    return _Exchange(request, [{"type": "write_ok"}], "a write must succeed through every node")


def _read(key: str, value: object, rule: str) -> _Exchange:
    found = {"type": "read_ok", "value": value}
    replies = [_ABSENT, found] if value is None else [found]
    return _Exchange({"type": "read", "key": key}, replies, rule)


def _cas_series(key: str, value: object) -> Sequence[_Exchange]:
    def cas(old: object, new: object) -> Mapping[str, Any]:
        request = {"type": "cas", "key": key, "from": old, "to": new}
        if old is None:
            request["create_if_not_exists"] = True
        return request

    success = [{"type": "cas_ok"}]
    absence = [_ABSENT, {**_MISMATCH, "value": None}]
    mismatch = [{**_MISMATCH, "value": value}]
    return [
        _Exchange(cas(1, 2), absence, "a cas of an absent key must fail"),
        _Exchange(cas(None, value), success, "a cas from null must create an absent key"),
        _Exchange(cas(None, 3), mismatch, "a cas from null must fail if the key exists"),
        _Exchange(cas(4, 5), mismatch, "a cas from another value must fail"),
        _read(key, value, "a cas that returned error 22 must have no effect"),
        _Exchange(cas(value, 6), success, "a cas from the current value must succeed"),
        _read(key, 6, "a read must return the value of a successful cas"),
    ]


def _txn_series(key: str) -> Iterator[_Exchange]:
    for elements in ([1], [1, 2]):
        append = ["append", key, elements[-1]]
        yield _Exchange(
            {"type": "txn", "txn": [append, ["r", key, None]]},
            [{"type": "txn_ok", "txn": [append, ["r", key, elements]]}],
            "a transaction must return its steps, with the results of the reads filled in",
        )


def _queue_series(key: str) -> Sequence[_Exchange]:
    enqueue, dequeue = (
        {"type": "enqueue", "key": key, "value": 17},
        {"type": "dequeue", "key": key},
    )
    element = {"type": "dequeue_ok", "value": 17}
    return [
        _Exchange(dequeue, [_ABSENT], "a dequeue from a new queue must return error 20"),
        _Exchange(enqueue, [{"type": "enqueue_ok"}], "an enqueue must succeed"),
        _Exchange(
            dequeue, [element], "a dequeue must return the element, with the same JSON type"
        ),
        _Exchange(dequeue, [_ABSENT], "a dequeue must remove its element"),
    ]


def _counter_series(key: str, last_change: str, total: int) -> Sequence[_Exchange]:
    def read(value: int, rule: str) -> _Exchange:
        reply = {"type": "read_counter_ok", "value": value}
        return _Exchange({"type": "read_counter", "key": key}, [reply], rule)

    def change(kind: str, delta: int) -> _Exchange:
        request = {"type": kind, "key": key, "delta": delta}
        return _Exchange(
            request, [{"type": f"{kind}_ok"}], "a change of a counter must succeed"
        )

    return [
        read(0, "a new counter must be 0"),
        change("increment", 5),
        change(last_change, 3),
        read(total, "a counter must change by each delta"),
    ]
