"""The interface between the driver and its observers."""

from __future__ import annotations

from collections.abc import Coroutine, Iterable, Mapping
from typing import Any, Protocol

from splitbrain.harness.setup import Setup


class ObservedRun(Protocol):
    """The driver, as an observer sees it.

    Attributes:
        is_stopped: whether the run ends early, because it was interrupted or a crash has decided it.
        skips_recovery: whether it then also ends without waiting for the system to recover.
        has_had_faults: whether a nemesis operation has completed.
        heal_failed: whether a fault could not be healed.
    """

    setup: Setup
    is_stopped: bool
    skips_recovery: bool
    has_had_faults: bool
    heal_failed: bool

    def record_event(self, f: str, value: Any, node: str | None = None) -> None:
        """Add an event that belongs to no operation to the history."""

    def replace_client(self, thread: int) -> None:
        """Give a worker a new client and a new process number, as soon as it is idle."""


class RunObserver:
    """Follows one run. The methods do nothing by default, and an exception aborts the test."""

    awaits_recovery = True
    """Whether a long ``after_final`` means that the cluster is slow to recover."""

    def __init__(self, run: ObservedRun) -> None:
        self._run = run

    def poll(self) -> None:
        """Record what is new. This is called about five times per second, in all phases."""

    async def before_main(self) -> None:
        """Examine the system before the first fault."""

    def during_main(self) -> Iterable[Coroutine[Any, Any, None]]:
        """Return coroutines that run in the background until the main phase ends."""
        return ()

    async def settle(self) -> bool:
        """Wait for the effects of healed faults to end, and return False if they persist.

        This is called before each play of a fault sequence, and after the heal phase.
        """
        return True

    def after_heal(self) -> None:
        """Prepare for the final phase, once all observers have settled."""

    async def after_final(self) -> None:
        """Examine the system after the final reads."""

    def before_teardown(self) -> None:
        """Record what the teardown of the clients must not affect, even after an error."""

    def finish(self) -> None:
        """Record the remaining events, even after an error."""

    async def before_end(self) -> None:
        """Record what appears only once the system has stopped. No other step needs it any more."""

    def end_marker(self) -> Mapping[str, Any]:
        """Return fields for the last event of the history."""
        return {}
