"""Tests MongoDB: a replica set, a sharded cluster, or existing servers.

system.py      the system, its fault model and its routine operations
settings.py    options, the guarantees that follow from them, and known bugs
servers.py     the processes of a node, and the versions that can run
cluster.py     forms and changes replica sets and shards
driver.py      connections, and error classification
session.py     keys and transactions
saved_data.py  resets a running server

Only the last four import pymongo, which is optional.
"""

from splitbrain.systems.mongodb.system import MongoDBSystem

SYSTEMS = {"mongodb": MongoDBSystem}
