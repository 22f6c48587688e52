"""Restarts a command when it exits, and recognizes one that never stays up.

A command in a crash loop may be running most of the time, so a live process is no evidence of
recovery. It must outlast its previous run by a clear margin.
"""

from __future__ import annotations

import re
import time
from collections.abc import Sequence
from typing import Final

from splitbrain.checkers.runs.node_crash import SUPERVISED_EXIT
from splitbrain.contracts.testbed import Node

# The times are the machine's uptime, which no clock fault changes.
_LOOP: Final = f"""\
trap 'kill $child; wait; exit 0' TERM
while :; do
    read began rest </proc/uptime
    "$@" & child=$!
    wait $child
    status=$?
    [ $status = 126 ] || [ $status = 127 ] && exit $status
    read ended rest </proc/uptime
    echo "{SUPERVISED_EXIT} $status (ran from $began to $ended)"
    sleep 0.2
done"""
_EXIT: Final = re.compile(rf"{SUPERVISED_EXIT} \d+ \(ran from ([\d.]+) to ([\d.]+)\)")
_LOG_LINES: Final = 2000
_STABLE_MAX_S: Final = 15.0


def supervised(argv: Sequence[str]) -> tuple[str, ...]:
    return ("sh", "-c", _LOOP, "supervisor", *argv)


async def is_stable(node: Node) -> bool:
    """Whether a supervised command has now run for clearly longer than before its last exit."""
    exits = _EXIT.findall("\n".join(await node.log_tail(_LOG_LINES)))
    if not exits:
        return True
    began_s, ended_s = map(float, exits[-1])
    needed_s = min(_STABLE_MAX_S, 2 * (ended_s - began_s) + 2)
    return time.clock_gettime(time.CLOCK_BOOTTIME) - ended_s > needed_s
