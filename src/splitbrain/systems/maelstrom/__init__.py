"""Nodes in any language, by the protocol of Maelstrom (github.com/jepsen-io/maelstrom).

system.py        what splitbrain asks of any system
relay.py         what a node runs: the user's program, and its connections
switchboard.py   clients and services, which share one connection to each node
services.py      stores that nodes may use, weak on purpose
session.py       requests of clients
neighbours.py    the topologies that broadcasting nodes are sent
"""

from splitbrain.systems.maelstrom.system import OPTIONS, Maelstrom

SYSTEMS = {"maelstrom": Maelstrom}
