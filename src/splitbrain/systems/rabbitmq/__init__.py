"""Tests RabbitMQ, either as a cluster that splitbrain starts or as existing brokers.

system.py      the system, its fault model and its command line
settings.py    options, and the version and settings of a broker
session.py     queue operations and error classification
deployment.py  a started cluster, and existing brokers
saved_data.py  resets a running broker, with the help of splitbrain_saved.erl
"""

from splitbrain.systems.rabbitmq.system import RabbitMQSystem

SYSTEMS = {"rabbitmq": RabbitMQSystem}
