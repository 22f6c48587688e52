"""The ``ssh`` substrate, which runs each node on a separate host over SSH.

Two helper programs run on each host alongside the node: ``remote/supervisor`` and the agent that
injects link faults.
"""

from splitbrain.substrates.ssh.hosts import SshOptions
from splitbrain.substrates.ssh.substrate import SshSubstrate

SUBSTRATES = {"ssh": SshSubstrate}
OPTIONS = SshOptions.declarations()
