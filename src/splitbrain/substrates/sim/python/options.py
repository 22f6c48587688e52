"""The options for simulated Python programs."""

from __future__ import annotations

from splitbrain.contracts.option import Options, option

LATEST_VERSION = 2


class PythonOptions(Options, owner="sim"):
    sim_version: int = option(
        1,
        "Version of the rules by which Python programs are simulated. A stored run or a script of "
        "operations without this option uses version 1, so that it repeats exactly. Every other "
        "run records the latest version.",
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
        "share any random numbers that these modules generate while they are imported.",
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
