"""The simulator, which runs all nodes, links, disks and clients in one process on virtual time.

``loop`` is the event loop. ``network`` simulates links, link faults and client calls. ``disk`` and
``node`` simulate disks and nodes. ``testbed`` ties them together, and ``knobs`` defines the
options.
"""

from __future__ import annotations

from splitbrain.contracts import testbed as topology
from splitbrain.contracts.shared_options import TestbedOptions
from splitbrain.substrates.sim.knobs import KnobOptions, SimOptions
from splitbrain.substrates.sim.python.options import PythonOptions
from splitbrain.substrates.sim.substrate import SimSubstrate

SUBSTRATES = {"sim": SimSubstrate}
OPTIONS = {
    **KnobOptions.declarations(),
    **SimOptions.declarations(),
    **PythonOptions.declarations(),
    **TestbedOptions.declarations(),
}
