"""An example plugin that tests Redis both as a key-value store and as a queue.

splitbrain run queue --load examples/my_queue/my_queue.py --system my-queue --nodes 1 --nemesis kill
"""

import json

import redis

import splitbrain as sb


class Client:
    """A connection with the methods of both the ``kv`` and the ``queue`` vocabulary.

    Errors from the driver are not caught, so splitbrain records their outcome as unknown.
    """

    def __init__(self, address, timeout_s):
        url = f"redis://{address}"
        self.redis = redis.Redis.from_url(url, socket_timeout=timeout_s, retry=None)

    def get(self, key):
        return json.loads(self.redis.get(key) or "null")

    def put(self, key, value):
        self.redis.set(key, json.dumps(value))

    def enqueue(self, queue, element):
        self.redis.rpush(queue, json.dumps(element))

    def dequeue(self, queue):
        element = self.redis.lpop(queue)
        if element is None:
            raise sb.Definite("empty")
        return json.loads(element)

    def drain(self, queue):
        """Remove and return all remaining elements, in one transaction."""
        elements, _ = self.redis.pipeline().lrange(queue, 0, -1).delete(queue).execute()
        return [json.loads(element) for element in elements]


class MyQueue(sb.SystemUnderTest):
    """A single Redis server that fsyncs each change before it responds."""

    name = "my-queue"
    client = Client
    server = sb.Server(requires={"redis-server": "redis-server"})  # program: Debian package
    vocabularies = frozenset({"kv", "queue"})

    def program(self, spec, node, links):
        host, _, port = node.address.partition(":")
        argv = ["redis-server", "--bind", host, "--port", port, "--dir", node.data_dir]
        argv += ["--appendonly", "yes", "--appendfsync", "always"]
        return sb.Program(name="redis", argv=tuple(argv))


SYSTEMS = {"my-queue": MyQueue}
