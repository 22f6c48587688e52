"""The substrate ``local``: nodes are operating-system processes on this machine; no root, no Docker."""

from splitbrain.contracts import testbed as topology
from splitbrain.contracts.shared_options import TestbedOptions
from splitbrain.substrates.local.testbed import LocalOptions, LocalSubstrate

SUBSTRATES = {"local": LocalSubstrate}
OPTIONS = {**LocalOptions.declarations(), **TestbedOptions.declarations()}
