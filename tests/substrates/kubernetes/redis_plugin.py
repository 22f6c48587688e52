"""A plugin for Redis, whose blocking methods connect to the given addresses."""

import json

import redis

import splitbrain as sb


def connect(address, timeout_s=5):
    return redis.Redis(*sb.split_address(address), socket_timeout=timeout_s, retry=None)


def is_primary(address):
    with connect(address) as server:
        return server.info("replication")["role"] == "master"


class Client:
    def __init__(self, address, timeout_s, table="table"):
        self._server, self._table = connect(address, timeout_s), table
        self._server.ping()

    def get(self, key):
        return json.loads(self._server.hget(self._table, key) or "null")

    def put(self, key, value):
        self._server.hset(self._table, key, json.dumps(value))

    def delete(self, key):
        self._server.hdel(self._table, key)

    def close(self):
        self._server.close()


class Hashes(sb.SystemUnderTest):
    client = Client

    class Deployment(sb.Deployment):
        def open_client(self, address, vocabulary):
            return Client(address, self.timeout_s, self.namespace)

        def is_leader(self, node):
            return is_primary(self.address(node))

        def create_namespace(self):
            with connect(self.address(self.spec.nodes[0])) as server:
                server.hset(self.namespace, "created", "true")

        def drop_namespace(self):
            with connect(self.address(self.spec.nodes[0])) as server:
                server.delete(self.namespace)


SYSTEMS = {"hashes": Hashes}
