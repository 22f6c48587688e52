"""The stack and the test that all task queues share. Every timer has its default.

A job charges an order at a bank, which ignores a repeated idempotency key. The variable
``YARDSTICK_VARIANT`` plants a bug: with ``duplicate``, each execution has a new key. With ``loss``, a
job that has begun once is skipped, so an interrupted one is never finished.
"""

import os
import sys
import time
from collections.abc import Callable, Sequence
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import TYPE_CHECKING
from urllib.request import Request, urlopen

if TYPE_CHECKING:
    import pytest

    import splitbrain as sb

VARIANT = os.environ["YARDSTICK_VARIANT"]


def _post(path: str, key: str) -> bytes:
    request = Request(os.environ["BANK"] + path, b"", {"Idempotency-Key": key})
    with urlopen(request, timeout=30) as response:
        return bytes(response.read())


def charge(order: str) -> None:
    if VARIANT == "loss" and _post("/beginnings", order) == b"known":
        return
    _post("/charges", str(time.time_ns()) if VARIANT == "duplicate" else order)


def sweeping(
    worker: str, server: "sb.Service | None" = None, exclude: Sequence[str] = ()
) -> "pytest.MarkDecorator":
    """The command ``worker`` finds its server at ``QUEUE``. That is Redis by default."""
    import pytest

    import splitbrain as sb

    bank = f"{{python}} {__file__} {{port}}"
    services = {
        "queue": server or sb.Service("redis"),
        "bank": sb.Service(command=bank, faults=False, passive=True),
        "worker": sb.Service(command=worker, nodes=int(os.environ.get("WORKERS", "1"))),
    }
    stack = sb.Stack(services, env={"QUEUE": "{queue}", "BANK": "{bank}"})
    return pytest.mark.sweep(stack, exclude=exclude)


def require_one_charge(
    sweep: "sb.Sweep",
    enqueue: Callable[[], object],
    is_kept: Callable[[], bool] = lambda: False,
) -> None:
    """``is_kept`` returns whether the queue has given the job up, but keeps it for an operator."""
    order = sweep.act(enqueue)

    @sweep.eventually
    def charged_once() -> None:
        with urlopen(sweep.url("bank") + "/charges") as response:
            charges = int(response.read())
        assert charges == 1 or (charges == 0 and (not order.ok or is_kept()))


class _Bank(BaseHTTPRequestHandler):
    keys: dict[str, set[str]] = {"/charges": set(), "/beginnings": set()}  # noqa: RUF012

    def do_POST(self) -> None:
        key = self.headers["Idempotency-Key"]
        is_known = key in self.keys[self.path]
        self.keys[self.path].add(key)
        self._respond(b"known" if is_known else b"new")

    def do_GET(self) -> None:
        self._respond(b"%d" % len(self.keys[self.path]))

    def _respond(self, body: bytes) -> None:
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


if __name__ == "__main__":
    ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), _Bank).serve_forever()
