"""The test of ``outbox``."""

import outbox
import pika


def test_publish():
    with pika.BlockingConnection() as broker:
        channel = broker.channel()
        channel.queue_delete("outbox")
        channel.queue_declare("outbox")
        outbox.publish(b"hello")
        assert channel.queue_declare("outbox").method.message_count == 1
