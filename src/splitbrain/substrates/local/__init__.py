"""The substrate ``local``: nodes are operating-system processes on this machine; no root, no Docker."""

from splitbrain.contracts import topology
from splitbrain.substrates.local import testbed
from splitbrain.substrates.local.testbed import LocalSubstrate

SUBSTRATES = {"local": LocalSubstrate}
OPTIONS = {**testbed.OPTIONS, **topology.OPTIONS}
