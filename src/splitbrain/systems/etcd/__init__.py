"""etcd: a cluster that the test starts, or an existing one.

system.py    the system: its fault model, and how to start it
settings.py  its options, and the known bugs of its versions
cluster.py   the cluster under test, which opens the sessions
member.py    a connection to one member, and its errors
session.py   keys, transactions and locks
etcd.proto   the subset of etcd's messages that splitbrain uses
"""

from splitbrain.systems.etcd.settings import EtcdOptions
from splitbrain.systems.etcd.system import Etcd

SYSTEMS = {"etcd": Etcd}
OPTIONS = EtcdOptions.declarations()
