"""The simulator: all nodes, links, disks, clocks and clients in one process, on virtual time.

``loop`` is the event loop, ``network`` has the links, their faults and the clients' calls, ``disk``
the disks, and ``node`` the nodes.  ``testbed`` combines them, and ``knobs`` has the options.
"""

from __future__ import annotations

from splitbrain.contracts import testbed as topology
from splitbrain.contracts.shared_options import TestbedOptions
from splitbrain.substrates.sim.knobs import KnobOptions, SimOptions
from splitbrain.substrates.sim.testbed import SimSubstrate

SUBSTRATES = {"sim": SimSubstrate}
OPTIONS = {
    **KnobOptions.declarations(),
    **SimOptions.declarations(),
    **TestbedOptions.declarations(),
}
