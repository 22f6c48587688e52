"""The ``queue`` session for RabbitMQ. It uses one connection, and never retries a request."""

from __future__ import annotations

import asyncio
import logging
import ssl
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any, Final, TypeVar

import aiormq
import msgspec
from aiormq.abc import AbstractChannel
from aiormq.connection import TransportFactory
from aiormq.exceptions import (
    AMQPChannelError,
    AMQPConnectionError,
    ChannelInvalidStateError,
    DeliveryError,
    PublishError,
)
from yarl import URL

from splitbrain import Definite, Taken, Undecodable, Undetermined, decode_value, encode_value
from splitbrain.systems.common.sessions import routed
from splitbrain.systems.rabbitmq.settings import Version, release_of, version_of

_POLL_S: Final = 0.05


T = TypeVar("T")
HEARTBEAT_S: Final = 2
"""The broker closes a connection after twice this time without a heartbeat."""
_PERSISTENT: Final = 2
_DELIVERY_LIMIT_SINCE: Final = (4,)
"""From this version on, a quorum queue by default drops a message that was requeued 20 times."""


class Ledger:
    """Tracks the queues, and until when clients may still hold messages from them.

    The broker requeues an unacknowledged message only when it detects that the consumer is gone.
    Until then, the queue looks empty although it is not.

    Args:
        notices_s: the maximum time that the broker needs to detect that a client is gone.

    Attributes:
        queues: every queue that was ever declared.
    """

    def __init__(self, notices_s: float) -> None:
        self.queues: set[str] = set()
        self._notices_s = notices_s
        self._takes_in_flight: Counter[str] = Counter()
        self._requeued_by_s: dict[str, float] = {}

    @contextmanager
    def taking(self, queue: str) -> Iterator[None]:
        """Track a dequeue or drain. After an error, the client may still hold a message."""
        self._takes_in_flight[queue] += 1
        try:
            yield
        except BaseException as error:
            if not (isinstance(error, Definite) and error.code == "empty"):
                now = asyncio.get_running_loop().time()
                self._requeued_by_s[queue] = now + self._notices_s
            raise
        finally:
            self._takes_in_flight[queue] -= 1

    async def given_back(self, queue: str) -> None:
        """Wait until no client holds messages from the queue."""
        loop = asyncio.get_running_loop()
        while True:
            remaining_s = self._requeued_by_s.get(queue, 0.0) - loop.time()
            if remaining_s <= 0 and not self._takes_in_flight[queue]:
                return
            await asyncio.sleep(max(remaining_s, _POLL_S))


def outcome(error: BaseException) -> Definite | Undetermined:
    """Convert a failed call to ``Definite`` or ``Undetermined``.

    A message that the broker *returns* was not routed to any queue. After a *nack*, the outcome is
    unknown. The broker sends a nack when the queue's process has exited, and a mirror may then have
    the message.

    >>> outcome(AMQPConnectionError("Server connection reset"))
    Undetermined('connection-lost: Server connection reset')
    """
    detail = " ".join(str(error).split())
    if isinstance(error, PublishError):
        return Definite("no-queue", detail)
    if isinstance(error, DeliveryError):
        return Undetermined("nacked", detail)
    if isinstance(error, AMQPChannelError):
        return Undetermined("refused", detail)
    if isinstance(error, AMQPConnectionError | ChannelInvalidStateError | OSError):
        return Undetermined("connection-lost", detail)
    return Undetermined("unknown-error", f"{type(error).__name__}: {detail}")


# Silence the driver's log, because failed operations already record the reason.
logging.getLogger("aiormq").addHandler(logging.NullHandler())


class Broker(msgspec.Struct, frozen=True, kw_only=True):
    """The connection settings for one broker.

    Attributes:
        timeout_s: the timeout for one response.
        arguments: the arguments with which queues are declared.
    """

    host: str = ""
    port: int = 0
    user: str
    password: str
    vhost: str = "/"
    tls: ssl.SSLContext | None = None
    timeout_s: float
    arguments: Mapping[str, Any] = {}


class _Transport(TransportFactory):
    """Opens the TCP connection, and keeps a reference so that it can be aborted immediately."""

    def __init__(self, broker: Broker) -> None:
        self._broker = broker
        self._writer: asyncio.StreamWriter | None = None

    async def create(
        self, url: URL, **kwargs: Any
    ) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        broker = self._broker
        host, port = await routed(broker.host, broker.port)
        reader, self._writer = await asyncio.open_connection(
            host, port, ssl=broker.tls, server_hostname=broker.host if broker.tls else None
        )
        return reader, self._writer

    def drop(self) -> None:
        if self._writer is not None:
            self._writer.transport.abort()


class Session:
    """Implements ``contracts.workload.Queues``.

    The broker requeues an unacknowledged message when the connection closes. A ``dequeue`` that
    fails before its acknowledgement has therefore removed nothing.

    Args:
        brokers: the client's own broker, followed by fallbacks for when it is unreachable.
        ledger: shared by all sessions.
        whole: returns whether the cluster has healed. No queue is drained before then.

    Attributes:
        version: the major and minor version of the current broker, or () if unknown.
        release: its full version, such as "3.10.8".
    """

    version: Version = ()
    release: str = ""

    def __init__(
        self,
        brokers: Sequence[Broker],
        ledger: Ledger,
        whole: Callable[[], Awaitable[bool]] | None = None,
    ) -> None:
        self._brokers = brokers
        self._has_healed = whole
        self._ledger = ledger
        self._transport = _Transport(brokers[0])
        self._timeout_s = brokers[0].timeout_s
        self._channel: AbstractChannel | None = None
        self._declared: set[str] = set()

    async def open(self) -> Session:
        """Log in to the first broker that accepts the connection.

        Raises:
            aiormq.AMQPError: the last broker rejected the login.
            OSError: the last broker is unreachable.
            TimeoutError: the last broker did not respond in time.
        """
        for broker in self._brokers:
            try:
                self._channel = await self._log_in(broker)
            except (aiormq.AMQPError, OSError, TimeoutError):
                if broker is self._brokers[-1]:
                    raise
            else:
                break
        return self

    async def _log_in(self, broker: Broker) -> AbstractChannel:
        self._transport = _Transport(broker)
        url = URL.build(
            scheme="amqps" if broker.tls else "amqp",
            host=broker.host,
            port=broker.port,
            user=broker.user,
            password=broker.password,
            path=f"/{broker.vhost}" if broker.vhost != "/" else "/",
            query={"heartbeat": str(HEARTBEAT_S)},
        )
        connection = aiormq.Connection(url, transport_factory=self._transport)
        try:
            async with asyncio.timeout(broker.timeout_s):
                await connection.connect()
                self.version = version_of(connection.server_properties)
                self.release = release_of(connection.server_properties)
                return await connection.channel()
        except BaseException:
            self._transport.drop()
            raise

    async def enqueue(self, queue: str, element: Any) -> None:
        """Publish a persistent message, and wait for the broker's confirmation."""
        channel = await self._channel_for(queue)
        await self._ask(
            channel.basic_publish(
                encode_value(element),
                routing_key=queue,
                mandatory=True,
                properties=aiormq.spec.Basic.Properties(delivery_mode=_PERSISTENT),
            )
        )

    async def dequeue(self, queue: str) -> Any:
        with self._ledger.taking(queue):
            channel = await self._channel_for(queue)
            delivery = await self._get(channel, queue)
            if delivery is None:
                raise Definite("empty")
            await self._acknowledge(channel, [delivery])
            return delivery[1]

    async def drain(self, queue: str) -> list[Any]:
        """Take all remaining messages, and acknowledge them together at the end."""
        if self._has_healed is not None and not await self._has_healed():
            raise Definite("not-whole", "the cluster has not yet recovered from a partition")
        await self._ledger.given_back(queue)
        with self._ledger.taking(queue):
            channel = await self._channel_for(queue)
            deliveries: list[tuple[int, Any]] = []
            now = asyncio.get_running_loop().time
            deadline = now() + 2 * self._timeout_s
            while (delivery := await self._get(channel, queue)) is not None:
                deliveries.append(delivery)
                if now() > deadline:
                    # Stop before the harness's time limit, which would lose the elements.
                    await self._acknowledge(channel, deliveries)
                    raise Taken("unfinished", [element for _, element in deliveries])
            await self._acknowledge(channel, deliveries)
            return [element for _, element in deliveries]

    async def declare(self, queue: str) -> None:
        await self._channel_for(queue)

    async def knows(self, queue: str) -> bool:
        """Return whether the queue exists, without creating it."""
        channel = await self._open_channel()
        try:
            await self._ask(channel.queue_declare(queue, passive=True))
        except Undetermined:
            return False
        return True

    async def delete(self, queue: str) -> None:
        """Delete the queue with all its messages."""
        channel = await self._open_channel()
        await self._ask(channel.queue_delete(queue))

    async def close(self) -> None:
        self._disconnect()

    async def _get(self, channel: AbstractChannel, queue: str) -> tuple[int, Any] | None:
        """Return the delivery tag and the element of one message, or None if the queue is empty."""
        message = await self._request_without_effect(channel.basic_get(queue))
        if message.delivery_tag is None:
            return None
        try:
            return message.delivery_tag, decode_value(message.body, queue)
        except Undecodable:
            self._disconnect()
            raise

    async def _acknowledge(
        self, channel: AbstractChannel, deliveries: list[tuple[int, Any]]
    ) -> None:
        """Acknowledge messages. Acknowledgements have no reply, so wait for another request's."""
        if not deliveries:
            return
        try:
            await self._ask(channel.basic_ack(deliveries[-1][0], multiple=True))
            await self._ask(channel.basic_qos(prefetch_count=0))
        except (Definite, Undetermined) as error:
            elements = [element for _, element in deliveries]
            raise Taken("unacknowledged", elements, str(error)) from None

    async def _channel_for(self, queue: str) -> AbstractChannel:
        """Return a channel on which the queue has been declared."""
        channel = await self._open_channel()
        if queue not in self._declared:
            arguments = dict(self._brokers[0].arguments)
            if (
                arguments.get("x-queue-type") == "quorum"
                and self.version >= _DELIVERY_LIMIT_SINCE
            ):
                arguments["x-delivery-limit"] = -1
            declaration = channel.queue_declare(queue, durable=True, arguments=arguments)
            await self._request_without_effect(declaration)
            self._declared.add(queue)
            self._ledger.queues.add(queue)
        return channel

    async def _open_channel(self) -> AbstractChannel:
        if self._channel is None or self._channel.is_closed:
            try:
                await self.open()
            except (aiormq.AMQPError, OSError, TimeoutError) as error:
                raise Definite("no-connection", " ".join(str(error).split())) from None
        assert self._channel is not None
        return self._channel

    async def _request_without_effect(self, call: Awaitable[T]) -> T:
        """Send a request that does not affect messages, so that a lost reply is a definite failure."""
        try:
            return await self._ask(call)
        except Undetermined as error:
            raise Definite(error.code, error.detail) from None

    async def _ask(self, call: Awaitable[T]) -> T:
        """Return the reply to a call, or close the connection if there is none.

        The driver cancels pending calls when it loses the connection. That must not look like a
        cancellation of the current task.
        """
        request = asyncio.ensure_future(call)
        try:
            await asyncio.wait([request], timeout=self._timeout_s)
            if not request.done():
                raise Undetermined("timeout", f"no response within {self._timeout_s:g} s")
            if request.cancelled():
                raise Undetermined("connection-lost")
            error = request.exception()
            if error is not None:
                raise outcome(error) from None
            return request.result()
        except BaseException:
            self._disconnect()
            request.cancel()
            raise

    def _disconnect(self) -> None:
        """Close the connection, so that the broker requeues unacknowledged messages."""
        self._declared.clear()
        self._channel = None
        self._transport.drop()
