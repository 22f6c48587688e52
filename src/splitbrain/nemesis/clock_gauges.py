"""The sources from which clock faults learn what time it is on a node.

A program with a control socket reports both of its clocks there. For other programs, the best
source is the time that the server reports to its clients. If the system cannot query that time
precisely enough, the source is the latest time that one of the node's own clock calls returned.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Literal, NamedTuple

from splitbrain.contracts.substrate_capabilities import ReadsProgramClocks, provides
from splitbrain.contracts.test import RunContext
from splitbrain.contracts.testbed import ClockReader, ClockReading
from splitbrain.nemesis.ledger import Harm

Purpose = Literal["step", "speed", "offset"]
"""What is measured: a sudden change, the speed, or the distance from the true wall-clock time."""

UNREADABLE = "the node's clock could not be read"
_SERVER_TIMEOUT_S = 1.0
_SERVER_ERROR_NS = 1_000_000
_SPEED_WAIT_S = 0.5


class Gauge(NamedTuple):
    """One source of a node's time.

    Attributes:
        clock: how a proof refers to the clock.
        read: returns a reading, or the reason why there is none.
        rivals: the harm of other faults that would change the readings.
    """

    clock: str
    read: Callable[[], Awaitable[ClockReading | str]]
    rivals: Harm


def program_clocks(run: RunContext, node: str) -> ClockReader | None:
    """Return the node's clocks if they are changed from outside its program, or else None."""
    clock = run.testbed.clock
    return clock.of_program(node) if provides(clock, ReadsProgramClocks) else None


def gauges(run: RunContext, node: str, purpose: Purpose) -> Sequence[Gauge]:
    """Return the sources that can serve a purpose, the most trustworthy first."""
    clocks = program_clocks(run, node)
    if clocks is None:
        name = "the clock" if purpose == "speed" else "the node's wall clock"
        rivals = {"step": Harm.WALL_CLOCK, "speed": Harm.SPEED}.get(purpose, _ANY)
        return [Gauge(name, partial(_read_control_socket, run, node, purpose), rivals)]
    server = Gauge("the time that the server reports", partial(_ask_server, run, node), _ANY)
    wall = Gauge("the time that the program read", partial(clocks.read, wall=True), _ANY)
    if purpose == "offset":  # a remote server's clock is not in sync with this machine's
        return [wall._replace(read=partial(clocks.read, wall=True, wait_s=_SPEED_WAIT_S))]
    if purpose == "step":
        read = partial(clocks.read, wall=True, without_drift=True)
        return [server, wall._replace(read=read, rivals=Harm.WALL_CLOCK)]
    read = partial(clocks.read, wall=False, wait_s=_SPEED_WAIT_S)
    return [server, Gauge("the program's monotonic clock", read, Harm.SPEED), wall]


_ANY = Harm.WALL_CLOCK | Harm.SPEED


async def _read_control_socket(
    run: RunContext, node: str, purpose: Purpose
) -> ClockReading | str:
    """Read both clocks at once.

    A step is measured against the node's monotonic clock, so that neither a slow response nor drift
    can be mistaken for one.
    """
    began_ns = run.testbed.time_ns()
    seen = await run.testbed.node(node).observe()
    if seen.wall_ns is None or seen.monotonic_ns is None:
        return UNREADABLE
    wall_ns, monotonic_ns = seen.wall_ns - seen.base_wall_ns, seen.monotonic_ns - seen.base_ns
    offsets = {"step": wall_ns - monotonic_ns, "speed": monotonic_ns, "offset": wall_ns}
    return ClockReading(
        at_ns=seen.base_ns,
        offset_ns=offsets[purpose],
        error_ns=0 if purpose == "step" else (run.testbed.time_ns() - began_ns) / 2,
        started=seen.started,
    )


async def _ask_server(run: RunContext, node: str) -> ClockReading | str:
    began_ns, began_wall_ns = run.testbed.time_ns(), time.time_ns()
    try:
        async with asyncio.timeout(_SERVER_TIMEOUT_S):
            seconds = await run.running.server_time(node)
    except Exception as error:  # noqa: BLE001 - a server can fail in any way during faults
        return f"the server did not report its time: {str(error) or type(error).__name__}"
    if isinstance(seconds, bool) or not isinstance(seconds, int | float):
        return UNREADABLE
    half_ns = (run.testbed.time_ns() - began_ns) // 2
    truncated_ns = 500_000_000 if isinstance(seconds, int) else 0
    return ClockReading(
        at_ns=began_ns + half_ns,
        offset_ns=round(seconds * 1e9) + truncated_ns - began_wall_ns - half_ns,
        error_ns=half_ns + truncated_ns + _SERVER_ERROR_NS,
    )
