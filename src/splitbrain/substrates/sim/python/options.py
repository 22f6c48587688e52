"""The options for simulated Python programs."""

from __future__ import annotations

import re

from splitbrain.contracts.option import option
from splitbrain.contracts.shared_options import StallOptions
from splitbrain.errors import RequestError


class PythonOptions(StallOptions, owner="sim"):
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
    sim_sqlite: bool = option(
        True,
        "Whether SQLite runs on the simulated disk and clock. Pass false if your Python links "
        "SQLite statically. The test then cannot cut the power, and disk faults miss SQLite.",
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
    return names
