"""RabbitMQ: a cluster that the test starts, or existing brokers.

system.py     the system: fault model, and what a node runs
options.py    its options, and the names of its nodes
running.py    the test's own cluster, and brokers that run already
session.py    the operations on queues
settings.py   reads the version and settings of a broker
outcome.py    which errors mean that an operation has certainly failed
ledger.py     the queues, and their unacknowledged messages, of all clients
"""

from splitbrain.systems.rabbitmq.settings import OPTIONS
from splitbrain.systems.rabbitmq.system import RabbitMQ

SYSTEMS = {"rabbitmq": RabbitMQ}
