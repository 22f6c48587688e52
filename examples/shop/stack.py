"""Tests that the shop loses no order. See docs/guides/stacks.md."""

import json
import time
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

import splitbrain as sb


class Orders:
    """Presents each warehouse as a queue: to order is to enqueue, and to ship is to dequeue."""

    def __init__(self, address, timeout_s):
        self.address, self.timeout_s = address, timeout_s

    def post(self, path, failure=sb.Definite):
        with sb.outcome(failure, refusals={"ConnectionRefusedError": "refused"}):
            connection = HTTPConnection(self.address, timeout=self.timeout_s)
            connection.request("POST", path)
            with closing(connection), connection.getresponse() as response:
                if response.status != 200:
                    raise failure("unavailable", f"HTTP {response.status}")
                return json.load(response)

    def enqueue(self, warehouse, order):
        self.post(f"/order/{warehouse}/{order}", sb.Undetermined)

    def dequeue(self, warehouse):
        if not (orders := self.post(f"/list/{warehouse}")):
            raise sb.Definite("empty")

        def taken(_code, detail):
            return sb.Taken("unacknowledged", orders[:1], detail)

        self.post(f"/ship/{warehouse}/{orders[0]}", taken)
        return orders[0]

    def drain(self, warehouse):
        if self.post("/backlog"):  # splitbrain repeats a final read until it succeeds
            time.sleep(0.2)
            raise sb.Definite("backlog")
        return self.post(f"/list/{warehouse}")


def shop(worker):
    services = {
        "db": sb.Service("postgres", setup="{python} shop.py migrate"),
        "queue": sb.Service("redis", options={"appendfsync": "always"}),
        "web": sb.Service(command="{python} shop.py web {host} {port}", nodes=2, after=["db"]),
        "worker": sb.Service(command=worker, after=["db", "queue"]),
    }
    return sb.Stack(
        services,
        env={"DATABASE_URL": "{db}", "REDIS_URL": "{queue}"},
        client={"queue": Orders},
        level="at-least-once",
        directory=Path(__file__).parent,
    )


SYSTEMS = {
    "shop": shop("{python} shop.py worker"),
    "buggy-shop": shop("{python} shop.py worker --ack-early"),
}
