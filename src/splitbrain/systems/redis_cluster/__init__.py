"""Tests Redis Cluster and Valkey's cluster mode. The sessions are those of ``systems.redis``.

system.py      the systems, their options, fault model and routine operations
connection.py  the client's routing of commands to servers
running.py     a cluster that the test started, and an existing cluster
admin.py       forming the cluster, manual failover and slot migration
"""

from splitbrain.systems.redis_cluster.system import RedisClusterSystem, ValkeyClusterSystem

SYSTEMS = {"redis-cluster": RedisClusterSystem, "valkey-cluster": ValkeyClusterSystem}
