"""Compares the parser's ``may_write`` with what a real server does."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from tests.substrates.proxy.protocols.wiretap import Wiretap

PADDING = f"/* {'-' * 70_000} */"
"""Moves what follows beyond the part of a request that the parser examines."""


def check_changes_are_writes(
    tap: Wiretap, script: Sequence[str], send: Callable, read_state: Callable
) -> bool:
    """Require a possible write in each request that changes the state. Return whether any did."""
    first = before = read_state()
    for request in script:
        tap.take()
        send(request)
        after = read_state()
        if after != before:
            summary = [each.replace(PADDING, "...") for each in (request, *script)]
            assert any(call.may_write for call in tap.calls), (summary, tap.calls)
        before = after
    return before != first
