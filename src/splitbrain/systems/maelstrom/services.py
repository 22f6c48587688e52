"""Maelstrom's services: stores that nodes address like other nodes, with the same weak guarantees.

    lin-kv    Linearizable.
    seq-kv    Sequentially consistent. A request that changes nothing (including a write of the
              current value) may use an older state, but never one older than the same node
              has already read or written.
    lww-kv    Last write wins. Each request goes to one of two replicas, which are merged lazily.
    lin-tso   Strictly increasing timestamps, starting at 0.

Requests and replies are message bodies. The test's seed determines the weak behavior. The relay
forwards only the request types that a service supports.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final, Protocol

import msgspec

from splitbrain.env.random import Random, Stream

Body = Mapping[str, Any]

_VISIBLE_STATES: Final = 32
"""seq-kv may serve a request from any of this many most recent states."""
_REPLICAS: Final = 2


class MaelstromService(Protocol):
    def answer(self, node: str, body: Body) -> Body:
        """Handle a request from ``node``, and return the reply."""


def services(random: Random) -> Mapping[str, MaelstromService]:
    """Create all services, keyed by the names that nodes use to address them."""
    return {
        "lin-kv": Linearizable(),
        "seq-kv": Sequential(random.stream("seq-kv")),
        "lww-kv": LastWriteWins(random.stream("lww-kv")),
        "lin-tso": Timestamps(),
    }


def error(code: int, text: str) -> Body:
    return {"type": "error", "code": code, "text": text}


def _canonical(value: Any) -> bytes:
    """Encode a value as canonical JSON, in which 1, 1.0 and true are distinct."""
    return msgspec.json.encode(value, order="deterministic")


_ABSENT: Final = object()

Change = tuple[bytes, Any]
"""A key encoded by ``_canonical``, and its new value."""


def decide(body: Body, stored: Any) -> tuple[Body, Change | None]:
    """Return the reply to a request and the resulting change, given the key's ``stored`` value."""
    kind, key = body["type"], _canonical(body.get("key"))
    if kind == "write":
        return {"type": "write_ok"}, (key, body.get("value"))
    if stored is _ABSENT:
        creates = body.get("create_if_not_exists")
        if kind == "cas" and creates is not None and creates is not False:
            return {"type": "cas_ok"}, (key, body.get("to"))
        return error(20, "key does not exist"), None
    if kind == "read":
        return {"type": "read_ok", "value": stored}, None
    current, expected = _canonical(stored), _canonical(body.get("from"))
    if current != expected:
        return error(22, f"current value {current.decode()} is not {expected.decode()}"), None
    return {"type": "cas_ok"}, (key, body.get("to"))


class Linearizable:
    def __init__(self) -> None:
        self._values: dict[bytes, Any] = {}

    def answer(self, node: str, body: Body) -> Body:
        answer, change = decide(body, self._values.get(_canonical(body.get("key")), _ABSENT))
        if change is not None:
            self._values.update([change])
        return answer


class Sequential:
    """Orders all changes totally. A read may use any state at least as new as its node's last one."""

    def __init__(self, stream: Stream) -> None:
        self._stream = stream
        self._values: dict[bytes, list[tuple[int, Any]]] = {}
        """The versions of each key, as (change number, value)."""
        self._newest = 0
        self._positions: dict[str, int] = {}

    def answer(self, node: str, body: Body) -> Body:
        key, oldest = _canonical(body.get("key")), max(0, self._newest - _VISIBLE_STATES + 1)
        position = self._stream.randint(max(oldest, self._positions.get(node, 0)), self._newest)
        stored = self._value_at(key, position)
        answer, change = decide(body, stored)
        if change is not None and (
            stored is _ABSENT or _canonical(stored) != _canonical(change[1])
        ):
            answer, change = decide(body, self._value_at(key, self._newest))
            position = self._newest
            if change is not None:
                position = self._write(change)
        self._positions[node] = position
        return answer

    def _write(self, change: Change) -> int:
        """Apply a change, and return its number."""
        key, value = change
        self._newest += 1
        values = self._values.setdefault(key, [])
        values.append((self._newest, value))
        while len(values) > 1 and values[1][0] <= self._newest - _VISIBLE_STATES:
            del values[0]
        return self._newest

    def _value_at(self, key: bytes, position: int) -> Any:
        values = (
            value
            for change_number, value in reversed(self._values.get(key, ()))
            if change_number <= position
        )
        return next(values, _ABSENT)


class LastWriteWins:
    """Replicas with logical clocks, in which the value with the later time wins.

    ``create_if_not_exists`` is ignored.
    """

    def __init__(self, stream: Stream) -> None:
        self._stream = stream
        self._clocks = [0] * _REPLICAS
        self._values: list[dict[bytes, tuple[int, Any]]] = [{} for _ in range(_REPLICAS)]
        """The contents of each replica: (logical time, value) by key."""
        self._unmerged: set[bytes] = set()
        """Keys whose values may differ between the replicas."""

    def answer(self, node: str, body: Body) -> Body:
        self._merge(self._stream.randrange(_REPLICAS), self._stream.randrange(_REPLICAS))
        replica = self._stream.randrange(_REPLICAS)
        _, stored = self._values[replica].get(_canonical(body.get("key")), (0, _ABSENT))
        answer, change = decide({**body, "create_if_not_exists": False}, stored)
        if change is not None:
            key, value = change
            self._values[replica][key] = self._clocks[replica], value
            self._clocks[replica] += 1
            self._unmerged.add(key)
        return answer

    def _merge(self, source: int, target: int) -> None:
        """Copy values from one replica to another, unless the target's value is newer."""
        if source == target:
            return
        self._clocks[target] = max(self._clocks)
        source_values, target_values = self._values[source], self._values[target]
        for key in list(self._unmerged):
            if key in source_values and (
                key not in target_values or target_values[key][0] <= source_values[key][0]
            ):
                target_values[key] = source_values[key]
                self._unmerged.discard(key)


class Timestamps:
    def __init__(self) -> None:
        self._next = 0

    def answer(self, node: str, body: Body) -> Body:
        self._next += 1
        return {"type": "ts_ok", "ts": self._next - 1}
