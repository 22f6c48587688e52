"""Histories with clocks too coarse to order all events, checked against a brute-force search."""

from __future__ import annotations

import json
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from random import Random
from typing import Any

import pytest

from splitbrain.runner.catalog import builtin
from splitbrain.runner.checking.check import check_path
from splitbrain.runner.checking.options import CheckOptions

Event = dict[str, Any]


def value_after_write(model: str, old_value: Any, value: int) -> Any:
    """Return the value of a key after a write or an append."""
    return (*(old_value or ()), value) if model == "list-append" else value


def logs_of(random: Random, model: str, keys: str, tick: int) -> list[list[Event]]:
    """Generate the events of three clients, with a clock that advances every ``tick`` steps."""
    logs: list[list[Event]] = [[], [], []]
    store: dict[str, Any] = {}
    responses: list[Event | None] = [None] * 3
    now = 0
    while any(len(log) < 6 for log in logs):
        now += 1
        client = random.choice([n for n, log in enumerate(logs) if len(log) < 6])
        log, response = logs[client], responses[client]
        if len(log) % 2 == 0:
            f, key = random.choice(("read", "write")), random.choice(keys)
            value = random.randrange(1, 4) if model == "kv" else now
            event = {"process": client, "type": "invoke", "f": f, "key": key}
            log.append({**event, "value": value if f == "write" else None, "time": now // tick})
        elif response is None:
            response = responses[client] = {**log[-1], "type": "ok"}
            if response["f"] == "write":
                store[response["key"]] = value_after_write(
                    model, store.get(response["key"]), response["value"]
                )
            else:
                response["value"] = store.get(response["key"])
        else:
            log.append({**response, "time": now // tick})
            responses[client] = None
    return logs


def can_have_happened(model: str, logs: list[list[Event]]) -> bool:
    """Return whether some order of events and effects explains the logs."""

    @cache
    def can_finish(
        positions: tuple[int, ...], applied: tuple[bool, ...], store: frozenset[Any]
    ) -> bool:
        next_events = {
            n: log[position] for n, log in enumerate(logs) if log[(position := positions[n]) :]
        }
        values = dict(store)
        for client, event in next_events.items():
            key, value = event["key"], event["value"]
            if event["type"] == "ok" and not applied[client]:
                if event["f"] == "read" and values.get(key) != value:
                    continue
                new_values = dict(values)
                if event["f"] == "write":
                    new_values[key] = value_after_write(model, values.get(key), value)
                flags = tuple(flag or n == client for n, flag in enumerate(applied))
                if can_finish(positions, flags, frozenset(new_values.items())):
                    return True
            elif event["time"] == min(other["time"] for other in next_events.values()):
                new_positions = tuple(
                    position + (n == client) for n, position in enumerate(positions)
                )
                flags = tuple(flag and n != client for n, flag in enumerate(applied))
                if can_finish(new_positions, flags, store):
                    return True
        return not next_events

    return can_finish((0,) * len(logs), (False,) * len(logs), frozenset())


def line_of(model: str, event: Event) -> str:
    if model == "kv":
        return json.dumps(event) + "\n"
    write = "append" if model == "list-append" else "w"
    micro = [{"read": "r", "write": write}[event["f"]], event["key"], event["value"]]
    return json.dumps({**event, "f": "txn", "key": None, "value": [micro]}) + "\n"


def files_of(random: Random, model: str, logs: list[list[Event]]) -> Iterator[str]:
    """Yield the logs concatenated in two random orders, and then merged by time."""
    for _ in range(2):
        random.shuffle(logs)
        yield "".join(line_of(model, event) for log in logs for event in log)
    merged = sorted((event for log in logs for event in log), key=lambda event: event["time"])
    yield "".join(line_of(model, event) for event in merged)


@pytest.mark.parametrize(
    ("model", "keys"), [("kv", "x"), ("kv", "xy"), ("list-append", "xy"), ("rw-register", "xy")]
)
def test_a_verdict_holds_for_every_order_that_the_clock_allows(
    model: str, keys: str, tmp_path: Path
) -> None:
    random, catalog, path = Random(11), builtin(), tmp_path / "h.jsonl"
    counts = {"valid": 0, "invalid": 0, "unknown": 0}
    for _ in range(60):
        logs = logs_of(random, model, keys, random.choice((4, 8, 20)))
        reads = [e for log in logs for e in log if (e["f"], e["type"]) == ("read", "ok")]
        if len(reads) > 1 and random.random() < 0.7:
            changed, other = random.sample(reads, 2)
            if changed["key"] == other["key"]:
                changed["value"] = other["value"]
        expected = "valid" if can_have_happened(model, logs) else "invalid"
        for text in files_of(random, model, logs):
            path.write_text(text)
            verdict = check_path(path, CheckOptions(model=model), catalog).result.verdict
            counts[verdict] += 1
            assert verdict in (expected, "unknown"), text
    assert min(counts["valid"], counts["invalid"]) > 5
    assert counts["unknown"] <= 3, "unknown is allowed only when the order couples several keys"
