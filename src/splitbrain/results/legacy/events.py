"""Upgrades the events of a run."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any


def mark_as_polled(events: Sequence[Mapping[str, Any]]) -> Sequence[Mapping[str, Any]]:
    """Add the mark ``polled`` to the changes of role, for a system whose leaders are polled.

    Earlier releases did not store it, and only the system shows whether it applies.
    """
    return [
        {**event, "polled": True} if event.get("kind") in ("leader", "follower") else event
        for event in events
    ]
