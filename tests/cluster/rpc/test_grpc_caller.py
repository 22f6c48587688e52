"""Errors of failed calls. Above all, ConnectionError must mean that nothing was sent."""

from __future__ import annotations

import asyncio
import socket
import time
from typing import Any

import grpc
import grpc.aio
import pytest

from splitbrain.cluster import messages as m
from splitbrain.cluster.rpc.grpc_caller import GrpcCaller

from .fake_http2 import PREFACE, FakeHttp2, cut

PUT = m.RawPut(key=b"k", value=b"v")


async def call_error(caller: GrpcCaller, timeout_s: float = 1.0) -> Exception:
    try:
        answer = await caller.call("n1", PUT, timeout_s=timeout_s)
    except (OSError, EOFError) as error:
        return error
    raise AssertionError(f"the call unexpectedly succeeded: {answer}")


def test_a_refused_connection_is_a_connection_error(kit: Any) -> None:
    async def main() -> None:
        caller = GrpcCaller({"n1": f"127.0.0.1:{kit.find_port()}"}, ("n1",))
        async with kit.closing(caller):
            for _ in range(20):
                assert isinstance(
                    await call_error(caller, 3600), ConnectionError
                )  # not a timeout

    asyncio.run(main())


def test_a_silent_listener_is_a_connection_error(kit: Any) -> None:
    """The HTTP/2 connection is never established, so nothing can have been sent."""
    with socket.create_server(("127.0.0.1", 0)) as listener:

        async def main() -> None:
            caller = GrpcCaller({"n1": f"127.0.0.1:{listener.getsockname()[1]}"}, ("n1",))
            async with kit.closing(caller):
                assert isinstance(await call_error(caller, 0.3), ConnectionError)

        asyncio.run(main())
        connection, _ = listener.accept()
        with connection:
            received = connection.recv(1 << 16)
        assert received.startswith(PREFACE)
        assert b"RawPut" not in received


def test_close_after_receiving_the_request_is_an_eof_error(kit: Any) -> None:
    """This case is dangerous because gRPC reports UNAVAILABLE, as for a refused connection."""

    async def main() -> None:
        for then in (lambda transport: transport.close(), cut):
            server = await FakeHttp2(then).start()
            caller = GrpcCaller({"n1": server.address}, ("n1",))
            async with kit.closing(caller, server):
                for number in range(1, 6):
                    error = await call_error(caller)
                    if server.requests == number:
                        assert isinstance(error, EOFError), error
                    else:  # the call used the already closed connection
                        assert isinstance(error, ConnectionError | EOFError)
                        break
                assert server.requests >= 1

    asyncio.run(main())


def test_no_request_is_ever_sent_twice(kit: Any) -> None:
    """Every request that reached the server matches a call that did not raise ConnectionError."""

    async def main() -> None:
        server = await FakeHttp2(cut).start()
        caller = GrpcCaller({"n1": server.address}, ("n1",))
        maybe_sent = 0
        async with kit.closing(caller, server):
            for _ in range(25):
                maybe_sent += not isinstance(await call_error(caller), ConnectionError)
                await asyncio.sleep(0.02)
        assert 1 <= server.requests <= maybe_sent

    asyncio.run(main())


def test_missing_response_is_a_timeout(kit: Any) -> None:
    async def main() -> None:
        server = await FakeHttp2(lambda _: None).start()
        caller = GrpcCaller({"n1": server.address}, ("n1",))
        async with kit.closing(caller, server):
            start_s = time.monotonic()
            assert isinstance(await call_error(caller, 0.3), TimeoutError)
            assert time.monotonic() - start_s > 0.25
            assert server.requests == 1

    asyncio.run(main())


def test_close_fails_pending_calls_with_an_eof_error_and_cancels_no_task(kit: Any) -> None:
    async def main() -> None:
        request_arrived = asyncio.Event()

        server = await FakeHttp2(lambda _: request_arrived.set()).start()
        caller = GrpcCaller({"n1": server.address}, ("n1",))
        async with kit.closing(caller, server):
            call = asyncio.create_task(caller.call("n1", PUT, timeout_s=5.0))
            await request_arrived.wait()
            await caller.close()
            with pytest.raises(EOFError, match="the stream was closed"):
                await call
            request_arrived.clear()
            call = asyncio.create_task(caller.call("n1", PUT, timeout_s=5.0))
            await request_arrived.wait()
            call.cancel()
            with pytest.raises(asyncio.CancelledError):
                await call

    asyncio.run(main())


def test_keepalive_closes_an_unresponsive_connection(kit: Any) -> None:
    """If the peer is gone, a long call fails before its deadline with an unknown outcome."""

    async def main() -> None:
        server = await FakeHttp2(lambda _: None).start()
        caller = GrpcCaller({"n1": server.address}, ("n1",))
        async with kit.closing(caller, server):
            assert isinstance(await call_error(caller, 30.0), EOFError)

    asyncio.run(main())


@pytest.mark.parametrize(
    ("code", "kind"),
    [
        (grpc.StatusCode.UNIMPLEMENTED, ConnectionError),
        (grpc.StatusCode.UNAVAILABLE, EOFError),
        (grpc.StatusCode.CANCELLED, EOFError),
        (grpc.StatusCode.UNKNOWN, EOFError),
        (grpc.StatusCode.RESOURCE_EXHAUSTED, EOFError),
        (grpc.StatusCode.DEADLINE_EXCEEDED, TimeoutError),
    ],
)
def test_a_status_becomes_the_right_exception(
    kit: Any, code: grpc.StatusCode, kind: type[Exception]
) -> None:
    async def main() -> None:
        async def refuse(requests: Any, context: Any) -> Any:
            # If the stream ends while the client still writes, gRPC replaces the status with INTERNAL.
            await anext(requests)
            await context.abort(code, "failed to connect to all addresses")
            yield

        server: Any = grpc.aio.server()
        handlers = {"BatchCommands": grpc.stream_stream_rpc_method_handler(refuse)}
        handler = grpc.method_handlers_generic_handler("tikvpb.Tikv", handlers)
        server.add_generic_rpc_handlers((handler,))
        port = server.add_insecure_port("127.0.0.1:0")
        await server.start()
        caller = GrpcCaller({"n1": f"127.0.0.1:{port}"}, ("n1",))
        assert isinstance(await call_error(caller), kind)
        await caller.close()
        await server.stop(None)

    asyncio.run(main())


def test_restarted_node_is_used_again(kit: Any) -> None:
    async def main() -> None:
        addresses = {"n1": f"127.0.0.1:{kit.find_port()}"}
        caller = GrpcCaller(addresses, ("n1",))
        first = kit.toy("n1", addresses, answer=lambda _: m.RawPutReply())
        await first.start()
        await caller.call("n1", PUT, timeout_s=1.0)
        await first.close()
        start_s = time.monotonic()
        while time.monotonic() - start_s < 2.0:
            assert isinstance(await call_error(caller), ConnectionError | EOFError)
            await asyncio.sleep(0.02)
        restarted = kit.toy("n1", addresses, answer=lambda _: m.RawPutReply())
        async with kit.closing(restarted, caller):
            await restarted.start()
            while True:
                try:
                    assert await caller.call("n1", PUT, timeout_s=30.0) == m.RawPutReply()
                    break
                except ConnectionError:
                    await asyncio.sleep(0.01)

    asyncio.run(main())
