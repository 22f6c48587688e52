"""Redis, Valkey, and databases that use their protocol.

system.py      the systems: options, fault model, how to start them, and causes of lost writes
node.py        what a node runs, and its initial configuration
connection.py  commands and their errors, sentinels, and the settings of a server
session.py     the vocabularies ``kv`` and ``txn``
running.py     servers that the test has started, and existing ones
"""

from splitbrain.systems.redis.system import Redis, RedisOptions, Valkey

SYSTEMS = {"redis": Redis, "valkey": Valkey}
OPTIONS = RedisOptions.declarations()
