"""The substrate ``netns``: nodes are processes of this machine, each in a network of its own."""

from splitbrain.substrates.netns.testbed import OPTIONS, NetnsSubstrate

SUBSTRATES = {"netns": NetnsSubstrate}
