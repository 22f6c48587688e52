"""A gRPC server with every kind of method, whose messages are plain bytes."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import grpc


class Bank(grpc.GenericRpcHandler):
    """Attributes:
    started: the method and the ``tag`` metadata of each RPC that has reached the server.
    """

    port: int

    def __init__(self) -> None:
        self.started: list[tuple[str, str | None]] = []

    def service(self, details):
        name = details.method.rpartition("/")[2]
        self.started.append((name, dict(details.invocation_metadata).get("tag")))
        handlers = {
            "Watch": grpc.unary_stream_rpc_method_handler(_watch),
            "Upload": grpc.stream_unary_rpc_method_handler(_upload),
            "Chat": grpc.stream_stream_rpc_method_handler(_chat),
        }
        return handlers.get(name) or grpc.unary_unary_rpc_method_handler(_echo)


def _echo(request, context):
    metadata = dict(context.invocation_metadata())
    context.set_trailing_metadata([("tag", metadata.get("tag", ""))])
    if "abort" in metadata:
        context.abort(grpc.StatusCode[metadata["abort"]], "")
    if "code" in metadata:
        context.set_code(grpc.StatusCode[metadata["code"]])
    return request


def _watch(request, _context):
    for byte in request:
        yield bytes([byte])


def _upload(requests, _context):
    return b"%d" % sum(map(len, requests))


def _chat(requests, context):
    context.send_initial_metadata(())
    yield from requests


@contextlib.contextmanager
def serve_bank() -> Iterator[Bank]:
    bank = Bank()
    with ThreadPoolExecutor(8) as pool:
        server = grpc.server(pool, [bank])
        bank.port = server.add_insecure_port("127.0.0.1:0")
        server.start()
        try:
            yield bank
        finally:
            server.stop(0).wait()


def open_channel(port: int, *options: tuple[str, object]) -> grpc.Channel:
    return grpc.insecure_channel(f"127.0.0.1:{port}", [("grpc.enable_http_proxy", 0), *options])
