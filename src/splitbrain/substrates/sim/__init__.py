"""The simulator: all nodes, links, disks, clocks and clients in one process, on virtual time.

``loop`` is the event loop, ``network`` has the links and their faults, ``disk`` the disks, ``node``
the nodes, and ``caller`` their clients; ``testbed`` combines them, and ``knobs`` are random
settings of a run.
"""

from __future__ import annotations

from splitbrain.contracts import topology
from splitbrain.contracts.shared_options import TestbedOptions
from splitbrain.substrates.sim.knobs import KnobOptions, SimOptions
from splitbrain.substrates.sim.testbed import SimSubstrate

SUBSTRATES = {"sim": SimSubstrate}
OPTIONS = {
    **KnobOptions.declarations(),
    **SimOptions.declarations(),
    **TestbedOptions.declarations(),
}
