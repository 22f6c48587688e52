"""No engine may reject a history of an atomic register with crashed calls.

Most cas calls expect the current value, so many succeed and form chains, and a crashed call may
take effect much later.  Each history is then changed slightly, and all engines must agree on the
result.
"""

from __future__ import annotations

from typing import Any

import pytest

from splitbrain.checkers.linearizable.model import make_model
from splitbrain.checkers.linearizable.prepare import OPEN, Call
from splitbrain.checkers.verdict import INVALID, UNKNOWN, VALID
from splitbrain.env.random import Random, Stream

from .calls import make_calls, outcomes_of

MODEL = make_model("kv")
NOTHING = MODEL.init()
MIXES = [
    ("read", "write", "cas"),
    ("read", "write", "cas", "cas", "not"),
    ("read", "cas"),
    ("read", "write"),
    ("read", "append", "write"),
    ("read", "append", "cas", "not"),
]
Span = tuple[float, float, tuple[Any, ...]]
"""The begin, the end (OPEN if crashed) and the action of a call."""


class Atomic:
    """Simulates several clients of one register."""

    def __init__(self, stream: Stream) -> None:
        self.draw = stream
        self.mix = stream.choice(MIXES)
        self.values: list[Any] = [NOTHING, *range(stream.choice([2, 3, 40]))]
        if "append" in self.mix:
            self.values = [NOTHING, "", "a", "b", "ab"]
        self.crash = stream.choice([0.0, 0.2, 0.5])
        self.state: Any = NOTHING
        self.spans: list[Span] = []

    def action(self) -> tuple[Any, ...]:
        kind, value = self.draw.choice(self.mix), self.draw.choice(self.values)
        if kind == "cas":
            likely = self.draw.random() < 0.6
            return kind, self.state if likely else value, self.draw.choice(self.values)
        if kind == "append":
            return kind, "" if value is NOTHING else value
        return kind, value

    def effect(self, action: tuple[Any, ...]) -> tuple[Any, ...]:
        """Apply the action now, and return it with the result that it actually had."""
        kind = action[0]
        if kind == "read" or (kind == "not" and action[1] == self.state):
            return "read", self.state
        after = MODEL.step(self.state, action)
        if after is None:
            return "not", action[1]  # a cas that saw a mismatch
        self.state = after
        return action

    def history(self, count: int, clients: int) -> list[Span]:
        position, late, running = 0, [], []
        while count or running:
            if late and self.draw.random() < 0.1:
                self.effect(late.pop(self.draw.randrange(len(late))))
            if count and len(running) < clients and self.draw.random() < 0.5:
                running.append(
                    [position, self.action(), False, self.draw.random() < self.crash]
                )
                count, position = count - 1, position + 1
            elif running:
                call = running[self.draw.randrange(len(running))]
                begin, action, done, crashed = call
                if not done and not (crashed and self.draw.random() < 0.5):
                    call[1], call[2] = self.effect(action), True
                    continue
                running.remove(call)
                if not crashed:
                    self.spans.append((begin, position, action))
                    position += 1
                elif action[0] not in ("read", "not"):
                    self.spans.append((begin, OPEN, action))
                    late += [] if done else [action]
        return sorted(self.spans, key=lambda span: span[0])


def altered(spans: list[Span], stream: Stream) -> list[Span]:
    """Drop one call, make it end earlier, or change its argument."""
    i = stream.randrange(len(spans))
    begin, end, action = spans[i]
    rest = [*spans[:i], *spans[i + 1 :]]
    draw = stream.random()
    if draw < 0.2:
        return rest
    if draw < 0.5 and action[0] not in ("read", "not"):
        end = begin + stream.choice([0.5, 3.5, 7.5])
    elif action[0] != "append":
        values = [value for span in spans for value in span[2][1:]]
        action = (action[0], *(stream.choice(values) for _ in action[1:]))
    return sorted([*rest, (begin, end, action)], key=lambda span: span[0])


def calls_of_spans(spans: list[Span]) -> tuple[Call, ...]:
    """Convert spans to calls, mapping their times to distinct integer indexes."""
    times = sorted({time for span in spans for time in span[:2] if time != OPEN})
    index_of = {time: index for index, time in enumerate(times)} | {OPEN: OPEN}
    return make_calls(
        *((index_of[begin], index_of[end], action) for begin, end, action in spans)
    )


def agree(seed: int) -> tuple[str, str]:
    """Return the common verdicts of all engines on a seed's history and on its altered copy."""
    stream = Random(seed).stream("atomic")
    spans = Atomic(stream).history(stream.randint(4, 16), stream.randint(2, 7))
    verdicts = []
    for tested in (spans, altered(spans, stream) if spans else spans):
        calls = calls_of_spans(tested)
        outcomes = outcomes_of(calls, MODEL)
        distinct_verdicts = {outcome.verdict for outcome in outcomes}
        assert len(distinct_verdicts) == 1, (
            seed,
            tested,
            [(o.engine, o.verdict) for o in outcomes],
        )
        assert UNKNOWN not in distinct_verdicts
        verdicts.append(distinct_verdicts.pop())
    assert verdicts[0] == VALID, (seed, spans)
    return verdicts[0], verdicts[1]


def test_histories_of_an_atomic_register_are_valid() -> None:
    second = [agree(seed)[1] for seed in range(700)]
    assert second.count(INVALID) > 85


@pytest.mark.deep
def test_many_histories_of_an_atomic_register_are_valid() -> None:
    assert sum(agree(seed)[1] == INVALID for seed in range(1_000_000, 1_020_000)) > 2_400
