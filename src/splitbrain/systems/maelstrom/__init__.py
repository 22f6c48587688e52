"""Nodes in any language, by the protocol of Maelstrom (github.com/jepsen-io/maelstrom).

system.py       the system: options, fault model, and how to start it
relay.py        the script that a node runs: the user's program, and its connections
switchboard.py  clients and services, which share one connection to each node
services.py     deliberately weak stores that nodes may use
"""

from splitbrain.systems.maelstrom.system import Maelstrom, MaelstromOptions

SYSTEMS = {"maelstrom": Maelstrom}
OPTIONS = MaelstromOptions.declarations()
