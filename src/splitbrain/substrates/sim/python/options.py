"""The options for simulated Python programs."""

from __future__ import annotations

import re

from splitbrain.contracts.option import option
from splitbrain.contracts.shared_options import StallOptions
from splitbrain.errors import RequestError

LATEST_VERSION = 5
WITNESS_KEYS_VERSION = 3
"""The first version in which a simulation of any system writes witness keys."""
REPEATED_WITNESS_READS_VERSION = 4
"""The first version in which a simulation reads a missing witness key again."""
FAILOVERS_VERSION = 5
"""The first version in which a simulation records its leaders, and waits for writes to recover."""
STRICT_LIMITS_VERSION = 4
"""The first version in which a limit to a minority covers all faults, and nodes that are starting."""


class PythonOptions(StallOptions, owner="sim"):
    sim_version: int = option(
        1,
        "Version of the rules by which a system is simulated. Version 3 adds witness keys. "
        "Version 4 reads a missing witness key again, shortens the fault sequences of a "
        "system that reports no leader, and confines random faults to a minority more strictly. "
        "Version 5 sends more kinds of requests to object stores, and checks failovers. A "
        "stored run or a script of operations without this option uses version 1, so that it "
        "repeats exactly, and so does minitikv, except in a hunt. Every other run records the "
        "latest version.",
        between=(1, LATEST_VERSION),
    )
    sim_hash_seed: int = option(
        0,
        "PYTHONHASHSEED of simulated Python programs, which determines the order of their sets.",
        between=(0, 2**32 - 1),
    )
    sim_preload: tuple[str, ...] = option(
        (),
        "Comma-separated modules that are imported once, instead of at each start of a "
        "simulated Python program. Use this for large libraries such as aiohttp. All nodes "
        "share any random numbers that these modules generate while they are imported. "
        "A hunt chooses the modules itself, unless you list them or pass 'none'.",
    )
    sim_cover: tuple[str, ...] = option(
        (),
        "Comma-separated installed packages whose coverage is measured in a simulated Python "
        "program. Code that is not installed in site-packages is always measured.",
    )
    sim_watchdog_s: float = option(
        10.0,
        "Number of CPU seconds that a simulated Python program may run without blocking. After "
        "that, the run stops and reports the line that was executing. A hunt also "
        "abandons a run if the CPU time of a node exceeds its uptime by this much.",
        between=(0.1, 86400.0),
    )


def stall_selection(options: PythonOptions) -> tuple[str, ...]:
    """Return the validated option ``sim-stalls``."""
    names = options.sim_stalls
    if names in (("all",), ("none",)):
        return names
    for name in names:
        if not re.fullmatch(r"event-loop|.+:.+\+\d+", name):
            raise RequestError(
                f"invalid site {name!r} in option sim-stalls: expected 'event-loop' or "
                "FILE:FUNCTION+LINES, such as store.py:Store.put+3"
            )
    if options.sim_version == 1:
        raise RequestError(
            "option sim-stalls requires sim-version=2 or higher", option="sim-stalls"
        )
    return names
