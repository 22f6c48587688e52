"""The ``local`` substrate, which runs nodes as local processes without root or Docker."""

from splitbrain.contracts import testbed as topology
from splitbrain.contracts.shared_options import TestbedOptions
from splitbrain.substrates.clocks.client import ClockOptions
from splitbrain.substrates.local.testbed import LocalOptions, LocalSubstrate

SUBSTRATES = {"local": LocalSubstrate}
OPTIONS = {
    **ClockOptions.declarations(),
    **LocalOptions.declarations(),
    **TestbedOptions.declarations(),
}
