"""The substrate ``ssh``: each node runs on its own host, reached by SSH.

Besides the nodes, two programs run there: ``remote/supervisor`` and the agent for link faults.
"""

from splitbrain.substrates.ssh.hosts import SshOptions
from splitbrain.substrates.ssh.substrate import SshSubstrate

SUBSTRATES = {"ssh": SshSubstrate}
OPTIONS = SshOptions.declarations()
