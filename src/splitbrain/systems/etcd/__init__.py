"""Tests etcd, either as a cluster that splitbrain starts or as an existing cluster.

system.py    the system, its fault model and its command line
settings.py  options, and the known bugs of etcd versions
config.py    the keys of the config file, and the settings that a member logs
cluster.py   the running cluster, which opens sessions
member.py    a connection to one member, and error classification
metrics.py   the metrics of a member
session.py   keys, transactions and locks
watch.py     watches
leases.py    leases and their keys
contents.py  the data of one member, for the comparison of replicas
operations.py  membership changes, leader transfers, compaction and defragmentation
etcd.proto   the subset of etcd's messages that splitbrain uses
"""

from splitbrain.systems.etcd.system import EtcdSystem

SYSTEMS = {"etcd": EtcdSystem}
