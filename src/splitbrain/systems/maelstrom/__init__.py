"""Tests nodes in any language that use the Maelstrom protocol (github.com/jepsen-io/maelstrom).

system.py       the system, its options and its fault model
relay.py        the script that runs the user's program on a node and carries its messages
switchboard.py  clients and services, which share one connection to each node
services.py     deliberately weak stores that nodes may use
"""

from splitbrain.systems.maelstrom.system import MaelstromOptions, MaelstromSystem

SYSTEMS = {"maelstrom": MaelstromSystem}
OPTIONS = MaelstromOptions.declarations()
