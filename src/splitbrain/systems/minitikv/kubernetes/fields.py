"""Reads the standard fields of Kubernetes objects: conditions, timestamps and deletion marks."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Any

Object = Mapping[str, Any]


def condition(conditions: Sequence[Object], kind: str) -> Object:
    """The condition of that type; empty if there is none."""
    return next((condition for condition in conditions if condition.get("type") == kind), {})


def ready_condition(pod: Object) -> Object:
    return condition(pod.get("status", {}).get("conditions", ()), "Ready")


def is_ready(pod: Object) -> bool:
    return ready_condition(pod).get("status") == "True"


def is_deleted(item: Object) -> bool:
    """Whether its deletion has begun; it may take long, such as while a Pod's machine is down."""
    return "deletionTimestamp" in item["metadata"]


def age_s(item: Object, now: datetime) -> float:
    """Seconds since the object was created."""
    return seconds_since(item["metadata"].get("creationTimestamp"), now)


def seconds_since(timestamp: str | None, now: datetime) -> float:
    """Seconds since a timestamp; 0 if there is none."""
    return (now - datetime.fromisoformat(timestamp)).total_seconds() if timestamp else 0.0


def write_time(time: datetime) -> str:
    """Format a time as Kubernetes does.

    >>> from datetime import UTC
    >>> write_time(datetime(2026, 1, 2, 3, 4, 5, 678, UTC))
    '2026-01-02T03:04:05Z'
    """
    return time.strftime("%Y-%m-%dT%H:%M:%SZ")
