"""The clock for the CPU time limits and CPU time figures of simulations."""

from __future__ import annotations

import time

from splitbrain.env.platforms import is_linux


def cpu_s() -> float:
    """Return the CPU seconds used so far by this process and by the programs that it simulated."""
    if not is_linux():
        return time.process_time()
    from splitbrain.substrates.sim.python.process import guest_cpu_s  # Windows cannot import it

    return time.process_time() + guest_cpu_s()
