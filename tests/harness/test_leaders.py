"""Tracking leaders and their terms in a system that must be polled for them."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from splitbrain.harness import setup as leaders
from splitbrain.results.report.roles import leader_terms


def test_deposed_leader_that_still_claims_leadership_keeps_its_term() -> None:
    answers = [["n1"], ["n1"], [], ["n2", "n1"], ["n2"], ["n2"], ["n1", "n2"]]
    events: list[Any] = []

    class Running:
        call_count = -1
        leader_poll_s = 0

        async def primaries(self) -> list[str]:
            self.call_count += 1
            if self.call_count == len(answers):
                raise EOFError
            return answers[self.call_count]

    running: Any = Running()
    changes = []
    with pytest.raises(EOFError):
        asyncio.run(
            leaders.watch_leaders(running, lambda: running.call_count, events.append, changes)
        )
    assert changes == [(0, ("n1",)), (3, ("n2", "n1")), (4, ("n2",)), (6, ("n1", "n2"))]
    terms = [
        (term.start_ns, term.node, term.term, term.end_ns)
        for term in leader_terms(events, (), 9)
    ]
    assert terms == [
        (0, "n1", 1, 2),
        (3, "n1", 1, 4),
        (3, "n2", 2, 9),
        (6, "n1", 3, 9),
    ]


def test_term_ends_when_its_region_is_merged_away() -> None:
    events = [
        {"kind": "leader", "node": "n1", "term": 5, "time_ns": 2},
        {"kind": "gone", "node": "n1", "time_ns": 7},
    ]
    assert [(term.start_ns, term.end_ns) for term in leader_terms(events, (), 9)] == [(2, 7)]
