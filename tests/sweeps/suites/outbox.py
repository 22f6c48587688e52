"""A project that uses RabbitMQ. A comment marks the line at which a sweep must find a bug."""

import contextlib

import pika


def publish(body):
    for _ in range(2):
        with (
            contextlib.suppress(pika.exceptions.AMQPError),
            pika.BlockingConnection() as broker,
        ):
            channel = broker.channel()
            channel.confirm_delivery()
            channel.basic_publish("", "outbox", body)  # failed
            return
