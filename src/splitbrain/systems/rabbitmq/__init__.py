"""RabbitMQ: a cluster that the test starts, or existing brokers.

system.py    the system: its fault model, and what a node runs
settings.py  its options, and the version and settings of a broker
session.py   the operations on queues, and their errors
running.py   the test's own cluster, and existing brokers
"""

from splitbrain.systems.rabbitmq.settings import RabbitOptions
from splitbrain.systems.rabbitmq.system import RabbitMQ

SYSTEMS = {"rabbitmq": RabbitMQ}
OPTIONS = RabbitOptions.declarations()
