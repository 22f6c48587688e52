"""BatchCommands: the server side, the client side, and both together."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine
from typing import Any

import grpc
import grpc.aio
import pytest

from splitbrain.cluster import messages as m
from splitbrain.cluster.messages import txn
from splitbrain.cluster.rpc import kvrpcpb_pb2 as kvrpcpb
from splitbrain.cluster.rpc import tikv_service
from splitbrain.cluster.rpc import tikvpb_pb2 as tikvpb
from splitbrain.cluster.rpc.grpc_caller import GrpcCaller
from splitbrain.cluster.rpc.tikv_service import service, stream
from splitbrain.substrates.proxy import LinkState

PATH = "/tikvpb.Tikv/BatchCommands"
END: Any = vars(grpc.aio)["EOF"]
BatchRequest = tikvpb.BatchCommandsRequest
BatchResponse = tikvpb.BatchCommandsResponse


def raw_get(key: bytes, cluster_id: int = 0) -> Any:
    context = kvrpcpb.Context(cluster_id=cluster_id)
    return BatchRequest.Request(RawGet=kvrpcpb.RawGetRequest(context=context, key=key))


def value(data: bytes) -> Any:
    return BatchResponse.Response(RawGet=kvrpcpb.RawGetResponse(value=data))


def answers(*elements: tuple[int, Any]) -> Any:
    """Build a frame from (ID, response) pairs."""
    return BatchResponse(
        responses=[one for _, one in elements], request_ids=[one for one, _ in elements]
    )


# -- the store's side ----------------------------------------------------------------------------


class Client:
    """A client's stream to a store."""

    def __init__(self, call: Any) -> None:
        self.call = call
        self.frames = 0

    async def send(self, *elements: tuple[int, Any]) -> None:
        ids = [request_id for request_id, _ in elements]
        await self.call.write(
            BatchRequest(requests=[request for _, request in elements], request_ids=ids)
        )

    async def take(self, count: int) -> dict[int, Any]:
        """Return the next ``count`` responses by ID, in order of arrival."""
        responses: dict[int, Any] = {}
        while len(responses) < count:
            frame = await self.call.read()
            assert frame is not END, await self.call.code()
            self.frames += 1
            for request_id, element in zip(frame.request_ids, frame.responses, strict=True):
                assert request_id not in responses
                responses[request_id] = element
        return responses


def serve(
    kit: Any,
    body: Callable[[Client, Any], Coroutine[Any, Any, None]],
    answer: Callable[[Any], Any],
    **more: Any,
) -> None:
    async def main() -> None:
        addresses = {"n1": f"127.0.0.1:{kit.find_port()}"}
        node = kit.toy("n1", addresses, answer=answer, **more)
        async with kit.closing(node):
            await node.start()
            async with grpc.aio.insecure_channel(addresses["n1"]) as channel:
                method = channel.stream_stream(
                    PATH,
                    request_serializer=BatchRequest.SerializeToString,
                    response_deserializer=BatchResponse.FromString,
                )
                async with asyncio.timeout(10):
                    await body(Client(method()), node)

    asyncio.run(main())


def test_responses_carry_the_request_ids(kit: Any) -> None:
    async def body(client: Client, node: Any) -> None:
        pause = BatchRequest.Request(
            Empty=tikvpb.BatchCommandsEmptyRequest(test_id=5, delay_time=20)
        )
        await client.send((7, raw_get(b"k")), (9, BatchRequest.Request()), (300, pause))
        responses = await client.take(3)
        assert responses[7] == value(b"v")
        assert responses[9] == BatchResponse.Response()
        assert responses[300].Empty == tikvpb.BatchCommandsEmptyResponse(test_id=5)
        ((_, request),) = node.received
        assert request.key == b"k"
        await client.call.done_writing()
        assert await client.call.read() is END

    serve(kit, body, lambda _: m.RawGetReply(value=b"v"))


def test_responses_are_sent_as_soon_as_they_are_ready(kit: Any) -> None:
    """The first request completes last, and later ones do not wait for it."""

    async def body(client: Client, node: Any) -> None:
        await client.send((1, raw_get(b"slow")), (2, raw_get(b"b")))
        await client.send((3, raw_get(b"c")))
        assert list(await client.take(2)) == [2, 3]
        sender = next(sender for sender, request in node.received if request.key == b"slow")
        node.transport.send(sender, m.RawGetReply(value=b"s"))
        assert await client.take(1) == {1: value(b"s")}

    def answer(request: Any) -> Any:
        return None if request.key == b"slow" else m.RawGetReply()

    serve(kit, body, answer)


def test_many_requests_get_one_response_each_in_few_frames(kit: Any) -> None:
    async def body(client: Client, node: Any) -> None:
        numbers = range(1, 1001)
        for first in numbers[::250]:
            await client.send(
                *((number, raw_get(b"%d" % number)) for number in numbers[first - 1 :][:250])
            )
        responses = await client.take(1000)
        for number in numbers:
            assert responses[number] == value(b"%d" % number)
        assert 1000 / tikv_service.FRAME_ELEMENTS <= client.frames < 500

    serve(kit, body, lambda request: m.RawGetReply(value=request.key))


def test_wrong_cluster_id_aborts_the_stream(kit: Any) -> None:
    async def body(client: Client, node: Any) -> None:
        await client.send((1, raw_get(b"k", cluster_id=7)))
        await client.send((2, raw_get(b"k", cluster_id=8)), (3, raw_get(b"k")))
        with pytest.raises(grpc.RpcError) as caught:
            await client.call.read()
        assert caught.value.code() is grpc.StatusCode.INVALID_ARGUMENT
        assert "cluster 8" in caught.value.details()
        await kit.wait_until(lambda: not node.transport._requests)

    serve(kit, body, lambda _: None)


def test_ids_must_match_the_requests(kit: Any) -> None:
    async def body(client: Client, _: Any) -> None:
        await client.call.write(BatchRequest(requests=[raw_get(b"k")]))
        with pytest.raises(grpc.RpcError) as caught:
            await client.call.read()
        assert caught.value.code() is grpc.StatusCode.INVALID_ARGUMENT

    serve(kit, body, lambda _: None)


def test_unsupported_requests_get_a_reason(kit: Any) -> None:
    async def body(client: Client, node: Any) -> None:
        get = BatchRequest.Request(Get=kvrpcpb.GetRequest(key=b"k"))
        put = BatchRequest.Request(RawPut=kvrpcpb.RawPutRequest(key=b"k", ttl=9))
        await client.send((1, get), (2, put))
        responses = await client.take(2)
        assert "does not support Get" in responses[1].Get.error.abort
        assert "time to live" in responses[2].RawPut.error
        assert node.received == []

    serve(kit, body, lambda _: None, serves=(m.RawPut,))


def test_client_disconnect_leaks_no_requests(kit: Any) -> None:
    async def body(client: Client, node: Any) -> None:
        await client.send((1, raw_get(b"a")), (2, raw_get(b"b")))
        await kit.wait_until(lambda: len(node.received) == 2)
        client.call.cancel()
        await kit.wait_until(lambda: not node.transport._requests)
        node.transport.send(node.received[0][0], m.RawGetReply())  # a late reply is ignored

    serve(kit, body, lambda _: None)


def test_oldest_pending_request_is_canceled_if_there_are_too_many(
    kit: Any, monkeypatch: Any
) -> None:
    monkeypatch.setattr(tikv_service, "IN_FLIGHT", 3)

    async def body(client: Client, node: Any) -> None:
        for number in range(1, 6):
            await client.send((number, raw_get(b"%d" % number)))
            await kit.wait_until(lambda count=number: len(node.received) == count)
        await kit.wait_until(lambda: len(node.transport._requests) == 3)
        for sender, _ in node.received:
            node.transport.send(sender, m.RawGetReply())
        assert set(await client.take(3)) == {3, 4, 5}

    serve(kit, body, lambda _: None)


def test_store_applies_backpressure_to_a_client_that_does_not_read(
    kit: Any, monkeypatch: Any
) -> None:
    monkeypatch.setattr(tikv_service, "IN_FLIGHT", 4)

    async def body(client: Client, node: Any) -> None:
        for number in range(60):
            await client.send((number, raw_get(b"k")))
            await asyncio.sleep(0.005)
        assert len(node.received) < 40
        assert len(await client.take(60)) == 60

    serve(kit, body, lambda _: m.RawGetReply(value=bytes(1 << 20)))


# -- the client's side ---------------------------------------------------------------------------


class Store:
    """A server whose BatchCommands method is ``serve``."""

    def __init__(self, serve: Callable[[AsyncIterator[Any], Any], AsyncIterator[Any]]) -> None:
        self._server: Any = grpc.aio.server()
        handlers = {"BatchCommands": stream(serve, BatchRequest)}
        self._server.add_generic_rpc_handlers((service("tikvpb.Tikv", handlers),))
        port = self._server.add_insecure_port("127.0.0.1:0")
        self.address = f"127.0.0.1:{port}"

    async def start(self) -> Store:
        await self._server.start()
        return self

    async def close(self) -> None:
        await self._server.stop(None)


def call_with(
    kit: Any,
    serve: Callable[[AsyncIterator[Any], Any], AsyncIterator[Any]],
    body: Callable[[Callable[..., Any]], Coroutine[Any, Any, None]],
) -> None:
    async def main() -> None:
        store = Store(serve)
        caller = GrpcCaller({"n1": store.address}, ("n1",))

        def call(request: Any, timeout_s: float = 5.0) -> Any:
            return asyncio.create_task(caller.call("n1", request, timeout_s=timeout_s))

        async with kit.closing(caller, store):
            await store.start()
            async with asyncio.timeout(10):
                await body(call)

    asyncio.run(main())


def pairs(frame: Any) -> list[tuple[int, bytes]]:
    """Return the (ID, key) of each RawGet in a frame."""
    keys = [request.RawGet.key for request in frame.requests]
    return list(zip(frame.request_ids, keys, strict=True))


def test_responses_are_matched_to_requests_in_any_order(kit: Any) -> None:
    """Responses arrive in reverse order, one per frame, mixed with unknown request IDs."""

    async def store(frames: AsyncIterator[Any], _: Any) -> AsyncIterator[Any]:
        waiting: list[tuple[int, bytes]] = []
        async for frame in frames:
            waiting += pairs(frame)
            if len(waiting) == 50:
                break
        for request_id, key in reversed(waiting):
            yield answers((request_id + 10_000, value(b"nobody's")))
            yield answers((request_id, value(key)))

    async def body(call: Any) -> None:
        calls = [call(m.RawGet(b"%d" % number)) for number in range(50)]
        answers = await asyncio.gather(*calls)
        assert [answer.value for answer in answers] == [b"%d" % number for number in range(50)]

    call_with(kit, store, body)


def test_requests_in_flight_are_undetermined_after_the_stream_aborts(kit: Any) -> None:
    """One request completes before the abort. The next call opens a new stream."""
    streams = 0

    async def store(frames: AsyncIterator[Any], context: Any) -> AsyncIterator[Any]:
        nonlocal streams
        streams += 1
        waiting: list[tuple[int, bytes]] = []
        async for frame in frames:
            waiting += pairs(frame)
            if streams > 1:
                yield answers(*((request_id, value(b"new")) for request_id, _ in waiting))
            elif len(waiting) == 3:
                yield answers((waiting[0][0], value(b"first")))
                await context.abort(grpc.StatusCode.UNAVAILABLE, "going down")

    async def body(call: Any) -> None:
        calls = [call(m.RawGet(b"%d" % number)) for number in range(3)]
        results = await asyncio.gather(*calls, return_exceptions=True)
        assert results.count(m.RawGetReply(value=b"first")) == 1
        errors = [end for end in results if isinstance(end, EOFError)]
        assert len(errors) == 2
        assert "going down" in str(errors[0])
        assert await call(m.RawGet(b"k")) == m.RawGetReply(value=b"new")
        assert streams == 2

    call_with(kit, store, body)


def test_requests_in_flight_are_undetermined_after_a_clean_close(kit: Any) -> None:
    async def store(frames: AsyncIterator[Any], _: Any) -> AsyncIterator[Any]:
        async for _ in frames:
            return
        yield BatchResponse()

    async def body(call: Any) -> None:
        with pytest.raises(EOFError):
            await call(m.RawPut(b"k", b"v"))

    call_with(kit, store, body)


def test_late_response_is_dropped(kit: Any) -> None:
    late_ids: list[int] = []

    async def store(frames: AsyncIterator[Any], _: Any) -> AsyncIterator[Any]:
        async for frame in frames:
            for request_id, key in pairs(frame):
                if key == b"late":
                    late_ids.append(request_id)
                else:
                    yield answers((late_ids[0], value(b"late")), (request_id, value(b"now")))

    async def body(call: Any) -> None:
        with pytest.raises(TimeoutError):
            await call(m.RawGet(b"late"), 0.2)
        assert await call(m.RawGet(b"k")) == m.RawGetReply(value=b"now")

    call_with(kit, store, body)


def test_response_to_another_command_is_an_eof_error(kit: Any) -> None:
    async def store(frames: AsyncIterator[Any], _: Any) -> AsyncIterator[Any]:
        async for frame in frames:
            for request_id in frame.request_ids:
                yield answers((request_id, BatchResponse.Response()))

    async def body(call: Any) -> None:
        with pytest.raises(EOFError, match="RawPut"):
            await call(m.RawPut(b"k", b"v"))

    call_with(kit, store, body)


# -- both sides ----------------------------------------------------------------------------------


def test_client_and_store_interoperate(kit: Any) -> None:
    """This includes methods that are never batched, and a connection reset during a call."""
    replies = {
        m.RawCas: m.RawCasReply(succeed=True, previous=b"x"),
        txn.Commit: txn.CommitReply(commit_ts=9),
        m.RawPut: None,
        m.RawGet: m.RawGetReply(value=b"v"),
    }

    async def main() -> None:
        addresses = {"n1": f"127.0.0.1:{kit.find_port()}"}
        node = kit.toy("n1", addresses, answer=lambda request: replies[type(request)])
        proxy = kit.proxy(addresses["n1"])
        await node.start()
        await proxy.start()
        caller = GrpcCaller({"n1": proxy.address}, ("n1",))
        async with kit.closing(caller, proxy, node), asyncio.timeout(20):
            cas = m.RawCas(b"k", None, b"v")
            commit = txn.Commit((b"k",), 1, 9)
            for request in (cas, commit, m.RawGet(b"k")):
                reply = await caller.call("n1", request, timeout_s=2)
                assert reply == replies[type(request)]
            put = asyncio.create_task(caller.call("n1", m.RawPut(b"k", b"v"), timeout_s=5))
            await kit.wait_until(lambda: len(node.received) == 4)
            proxy.set(LinkState(reset=True))
            with pytest.raises(EOFError):
                await put
            with pytest.raises((ConnectionError, EOFError)):
                await caller.call("n1", m.RawGet(b"k"), timeout_s=0.3)
            proxy.set(LinkState())
            while True:
                try:
                    await caller.call("n1", m.RawGet(b"k"), timeout_s=2)
                    return
                except (ConnectionError, EOFError):
                    await asyncio.sleep(0.05)

    asyncio.run(main())
