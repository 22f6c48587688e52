"""etcd: a cluster that the test starts, or one that runs already.

system.py        the system: fault model, settings, how to start it
options.py       its options
running.py       members that the test has started
existing_cluster.py  a cluster that runs before and after the test
sessions.py      opens sessions, on either kind of cluster
member.py        a connection with one member, which sends each request once
outcome.py       which errors mean that a request has certainly failed
bugs.py          which bugs of a version explain an anomaly
session.py       keys
transactions.py  several keys at once
locks.py         etcd's own locks, and their leases
etcd.proto       the part of etcd's messages that we use
"""

from splitbrain.systems.etcd.settings import OPTIONS
from splitbrain.systems.etcd.system import Etcd

SYSTEMS = {"etcd": Etcd}
