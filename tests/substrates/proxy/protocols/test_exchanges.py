"""The division of unparsed traffic into calls."""

from __future__ import annotations

import pytest

from splitbrain.substrates.proxy.protocols.base import Cancellation, ParsedCall
from splitbrain.substrates.proxy.protocols.detection import ConnectionParser
from splitbrain.substrates.proxy.protocols.exchanges import MESSAGE_S_MAX, PAUSE_S

PAUSE, MOMENT = 2 * PAUSE_S, PAUSE_S / 2


def marks(*steps: str | float) -> list[str]:
    """Describe the marks. ``>`` precedes the client's bytes, and a number lets time pass."""
    now, found = 0.0, []
    parser = ConnectionParser(clock=lambda: now)
    for step in steps:
        if isinstance(step, float):
            now += step
            continue
        side, data = step[0], step[1:].encode()
        *parts, forwarded = (
            parser.from_client(data) if side == ">" else parser.from_server(data)
        )
        assert forwarded == data
        for part in parts:
            if isinstance(part, Cancellation):
                found.append(f"cancel {part.call.content.decode()}")
            else:
                assert isinstance(part, ParsedCall)
                found.append(f"{side} {part.signature} {part.content.decode()}")
    return found


@pytest.mark.parametrize(
    ("steps", "expected"),
    [
        pytest.param(
            [">1", MOMENT, ">2", 9.0, "<a", MOMENT, "<b", ">3", "<c"],
            ["> bytes 1", "< bytes 12", "> bytes 3", "< bytes 3"],
            id="requests and replies in several pieces",
        ),
        pytest.param(
            [">1", PAUSE, ">2", PAUSE, ">3", "<a"],
            ["> bytes 1", "cancel 1", "> bytes 2", "cancel 2", "> bytes 3", "< bytes 3"],
            id="one-way writes",
        ),
        pytest.param(
            ["<hello", ">1", "<a", PAUSE, "<b", MOMENT, "<c"],
            ["< bytes pushed hello", "> bytes 1", "< bytes 1", "< bytes pushed b"],
            id="pushes",
        ),
        pytest.param(
            [">\x16\x03abc", ">de", "<\x16\x03"],
            ["> TLS 5", "< TLS 7"],
            id="TLS shows only sizes",
        ),
    ],
)
def test_marks(steps, expected):
    assert marks(*steps) == expected


@pytest.mark.parametrize("side", "<>")
def test_messages_without_pauses_are_not_merged_forever(side):
    steps = [f"{side}12345", MOMENT] * round(2.5 * MESSAGE_S_MAX / MOMENT)
    assert sum(mark.startswith(side) for mark in marks(*steps)) == 3
