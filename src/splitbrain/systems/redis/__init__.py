"""Redis, Valkey, and databases with their protocol: servers that the test starts, or existing ones.

system.py        the systems: options, fault model, how to start them
node.py          what a node runs, and its first configuration
running.py       those servers, and which of them clients use
existing_servers.py  servers that run already
line.py          connections
settings.py      reads the settings of a server
causes.py        which of them explain a lost write
session.py       the vocabulary kv: each operation is one command
transactions.py  the vocabulary txn, by WATCH, MULTI and EXEC
outcome.py       which errors mean that a command has certainly failed
"""

from splitbrain.systems.redis.system import OPTIONS, Redis, Valkey

SYSTEMS = {"redis": Redis, "valkey": Valkey}
