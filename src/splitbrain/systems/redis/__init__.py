"""Tests Redis, Valkey and protocol-compatible databases.

system.py      the systems, their options and fault model, and explanations of lost writes
node.py        the script that a node runs, and its initial configuration
connection.py  commands, error classification, sentinels and server settings
session.py     the ``kv`` and ``txn`` sessions
running.py     servers that the test started, and existing servers
"""

from splitbrain.systems.redis.system import RedisSystem, ValkeySystem

SYSTEMS = {"redis": RedisSystem, "valkey": ValkeySystem}
