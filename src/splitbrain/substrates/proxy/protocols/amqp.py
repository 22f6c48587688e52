"""AMQP 0-9-1, as in RabbitMQ. A call is one method, together with its message."""

from __future__ import annotations

import re
from collections import OrderedDict, deque
from collections.abc import Iterable
from dataclasses import dataclass
from typing import NamedTuple, TypeVar

from splitbrain.substrates.proxy.details import CallDetails
from splitbrain.substrates.proxy.protocols.amqp_frames import (
    ACK_FRAME_BYTES,
    HEARTBEAT_FRAME,
    AmqpMethod,
    MethodReader,
)
from splitbrain.substrates.proxy.protocols.base import LOST_ACK, Outcome, ParsedCall
from splitbrain.substrates.proxy.protocols.excerpts import ByteExcerpt
from splitbrain.substrates.proxy.protocols.signatures import (
    group,
    mask_key,
    shorten,
    vocabulary,
)
from splitbrain.substrates.proxy.protocols.stream import ByteStream, Reading

T = TypeVar("T")

PROTOCOL_HEADERS = (b"AMQP\0\0\x09\x01", b"AMQP\x01\x01\0\x09")
"""The second one is that of AMQP 0-9, which RabbitMQ treats in the same way."""

_PLUMBING = vocabulary("""
    connection.start connection.startok connection.secure connection.secureok connection.tune
    connection.tuneok connection.open connection.openok connection.close connection.closeok
    connection.blocked connection.unblocked connection.updatesecret connection.updatesecretok
    channel.open channel.openok channel.flow channel.flowok channel.close channel.closeok
    basic.qos basic.qosok confirm.select confirm.selectok tx.select tx.selectok
    tx.rollback tx.rollbackok
""")
_SETTLEMENTS = ("basic.ack", "basic.nack", "basic.reject")
_GENERATED_NAME = re.compile(rb"amq\.gen-|amq\.rabbitmq\.reply-to\.|amq_")
_TRANSACTION_WRITES_MAX = 100
_UNSETTLED_BYTES_MAX = 512
"""How much of a delivered message is kept, as the content of its acknowledgement."""


class _Consumer(NamedTuple):
    queue: str
    acknowledges: bool


class _Delivery(NamedTuple):
    queue: str
    message: bytes


@dataclass(slots=True)
class _Request:
    """A synchronous method that awaits its response."""

    method: AmqpMethod
    call: ParsedCall
    queue: str


class Amqp:
    def __init__(self) -> None:
        self._channels: dict[int, _Channel] = {}

    def unanswered(self) -> Iterable[ParsedCall]:
        return [call for channel in self._channels.values() for call in channel.unanswered()]

    def requests(self, client: ByteStream) -> Reading[None]:
        yield from client.skip(len(PROTOCOL_HEADERS[0]))
        reader = MethodReader(client)
        while True:
            method = yield from reader.read()
            channel = self._channel(method.channel)
            if method.name == "channel.open" and channel.is_closed:
                self._channels[method.channel] = _Channel()
            elif call := channel.request(method):
                client.mark(call)

    def replies(self, server: ByteStream) -> Reading[None]:
        reader = MethodReader(server)
        while True:
            method = yield from reader.read()
            if method.name in ("connection.close", "connection.closeok"):
                calls = []
                for channel in self._channels.values():
                    calls += channel.close(method)
                self._channels.clear()
            else:
                calls = self._channel(method.channel).reply(method)
            for call in calls:
                server.mark(call)

    def _channel(self, number: int) -> _Channel:
        if number not in self._channels:
            self._channels[number] = _Channel()
        return self._channels[number]


class _Channel:
    """The state of one channel.

    Attributes:
        is_closed: whether the broker has closed it, and therefore discards the client's methods.
    """

    def __init__(self) -> None:
        self.is_closed = False
        self._requests: deque[_Request] = deque()
        self._published: int | None = None  # counts only if the broker confirms messages
        self._unconfirmed: OrderedDict[int, ParsedCall] = OrderedDict()
        self._returnable: dict[bytes, OrderedDict[int, None]] = {}  # unconfirmed, by content
        self._consumers: dict[bytes, _Consumer] = {}
        self._unsettled: OrderedDict[int, _Delivery] = OrderedDict()
        self._last_queue = "?"
        self._is_transactional = False
        self._uncommitted: dict[str, None] = {}
        self._uncommitted_values = ByteExcerpt()

    def unanswered(self) -> list[ParsedCall]:
        return [*self._unconfirmed.values(), *(request.call for request in self._requests)]

    def close(self, method: AmqpMethod) -> list[ParsedCall]:
        """Fail all unanswered calls. They may have been executed nevertheless."""
        calls = self.unanswered()
        for call in calls:
            _answer(call, "error", str(method.numbers.get("reply_code", "closed")))
        self.is_closed = True
        self._requests.clear()
        self._unconfirmed.clear()
        self._returnable.clear()
        self._unsettled.clear()
        return calls

    # --- the client's methods ---------------------------------------------------------------------

    def request(self, method: AmqpMethod) -> ParsedCall | None:
        if method.name == "confirm.select":
            if self._published is None:
                self._published = 0
        elif method.name in ("tx.select", "tx.rollback"):
            self._is_transactional = True
            if method.name == "tx.rollback":
                self._end_transaction()
        if method.name in _PLUMBING or method.name == "basic.cancelok":
            return None
        if method.name == "basic.publish":
            return self._publish(method)
        if method.name in _SETTLEMENTS:
            return self._settle(method)
        queue = self._queue_of(method)
        call = self._end_transaction() if method.name == "tx.commit" else _call(method, queue)
        call.has_reply = bool(method.responses) and not (method.has("nowait") or self.is_closed)
        if call.has_reply:
            self._requests.append(_Request(method, call, queue))
        elif method.name == "basic.consume":
            consumer = _Consumer(queue, not method.has("no_ack"))
            self._consumers[method.strings["consumer_tag"]] = consumer
        return call

    def _queue_of(self, method: AmqpMethod) -> str:
        """Return the masked name of the queue to which a method applies, if there is one."""
        name = method.strings.get("queue")
        if method.name == "queue.declare":
            self._last_queue = _mask(name) if name else "amq.gen-?"
            return self._last_queue
        if name is not None:
            return _mask(name) if name else self._last_queue
        if "consumer_tag" in method.strings:
            return self._consumer_of(method).queue
        return ""

    def _consumer_of(self, method: AmqpMethod) -> _Consumer:
        return self._consumers.get(method.strings["consumer_tag"], _Consumer("?", False))

    def _publish(self, method: AmqpMethod) -> ParsedCall:
        call = ParsedCall(
            "amqp", _signature("publish", *_route(method)), content=_routed_message(method)
        )
        call.details = _queue_details(method.strings["routing_key"])
        if self._published is None or self.is_closed:
            return self._one_way(call)
        self._published += 1
        self._unconfirmed[self._published] = call
        if method.has("mandatory"):
            numbers = self._returnable.setdefault(_routed_message(method), OrderedDict())
            numbers[self._published] = None
        return call

    def _settle(self, method: AmqpMethod) -> ParsedCall:
        """Name an acknowledgement or a rejection after the deliveries that it refers to."""
        deliveries = _take(self._unsettled, method).values()
        queues = sorted({delivery.queue for delivery in deliveries})
        signature = _signature(method.name, ", ".join(queues) or "?")
        content = ByteExcerpt(
            method.values + b"".join(delivery.message for delivery in deliveries)
        )
        call = ParsedCall("amqp", signature, content=content.value())
        # If the client uses multiple, its next acknowledgment would also cover this message.
        if method.name == "basic.ack" and deliveries and not method.has("multiple"):
            call.errors = (LOST_ACK,)
            call.substitute = _without_ack
        return self._one_way(call)

    def _one_way(self, call: ParsedCall) -> ParsedCall:
        call.has_reply = False
        if self._is_transactional:
            call.writes = call.may_write = False
            self._uncommitted_values.add(call.content or b"")
            if len(self._uncommitted) < _TRANSACTION_WRITES_MAX:
                self._uncommitted[call.signature] = None
        return call

    def _end_transaction(self) -> ParsedCall:
        """Start the next transaction, and return the call that would commit the present one."""
        writes = bool(self._uncommitted)
        content = self._uncommitted_values.value()
        signature = group("tx.commit", self._uncommitted)
        self._uncommitted = {}
        self._uncommitted_values = ByteExcerpt()
        return ParsedCall("amqp", signature, writes, may_write=writes, content=content)

    # --- the broker's methods ---------------------------------------------------------------------

    def reply(self, method: AmqpMethod) -> list[ParsedCall]:
        """Return the calls that a method answers, or the call that it is by itself."""
        if method.name in ("channel.close", "channel.closeok"):
            return self.close(method)
        if method.name in _PLUMBING:
            return []
        if method.name in ("basic.ack", "basic.nack"):
            return self._confirm(method)
        if method.name == "basic.return":
            return [self._return(method)]
        if method.name == "basic.deliver":
            return [self._deliver(method)]
        if self._requests and method.name in self._requests[0].method.responses:
            return [self._respond(self._requests.popleft(), method)]
        call = ParsedCall("amqp", _signature(method.name), writes=False, content=method.values)
        if method.name == "basic.cancel":
            call.signature = _signature("cancelled", self._consumer_of(method).queue)
            call.may_write = False
        return [_answer(call, "data", "")]

    def _confirm(self, method: AmqpMethod) -> list[ParsedCall]:
        confirmed = _take(self._unconfirmed, method)
        for number, call in confirmed.items():
            self._forget_returnable(number, call)
            if method.name == "basic.ack":
                _answer(call, "data", "ack")
            else:
                _answer(call, "error", "nack")
        return list(confirmed.values())

    def _return(self, method: AmqpMethod) -> ParsedCall:
        """Handle an unroutable message. Its confirmation follows, and changes nothing."""
        content = _routed_message(method)
        if numbers := self._returnable.get(content):
            number = next(iter(numbers))
            call = self._unconfirmed.pop(number)
            self._forget_returnable(number, call)
        else:
            signature = _signature("return", *_route(method))
            call = ParsedCall("amqp", signature, may_write=False, content=content)
        call.writes = False
        return _answer(call, "error", str(method.numbers["reply_code"]))

    def _forget_returnable(self, number: int, call: ParsedCall) -> None:
        content = call.content or b""
        if numbers := self._returnable.get(content):
            numbers.pop(number, None)
            if not numbers:
                del self._returnable[content]

    def _deliver(self, method: AmqpMethod) -> ParsedCall:
        consumer = self._consumer_of(method)
        content = _routed_message(method)
        removes = not consumer.acknowledges
        signature = _signature("deliver", consumer.queue)
        call = ParsedCall("amqp", signature, removes, may_write=removes, content=content)
        return self._receive(call, method, consumer)

    def _receive(self, call: ParsedCall, method: AmqpMethod, consumer: _Consumer) -> ParsedCall:
        message = _routed_message(method)
        if consumer.acknowledges:
            delivery = _Delivery(
                consumer.queue, ByteExcerpt(message, _UNSETTLED_BYTES_MAX).value()
            )
            self._unsettled[method.numbers["delivery_tag"]] = delivery
        return _answer(
            call, "data", "redelivered" if method.has("redelivered") else "", message
        )

    def _respond(self, request: _Request, response: AmqpMethod) -> ParsedCall:
        call = request.call
        consumer = _Consumer(request.queue, not request.method.has("no_ack"))
        if response.name == "basic.getok":
            return self._receive(call, response, consumer)
        if response.name == "basic.getempty":
            call.writes = call.may_write = False
            return _answer(call, "empty", "empty")
        if response.name == "basic.consumeok":
            self._consumers[response.strings["consumer_tag"]] = consumer
        elif response.name == "basic.cancelok":
            self._consumers.pop(response.strings["consumer_tag"], None)
        return _answer(call, "data", "ok", response.values)


def _without_ack(data: bytes, error: str) -> bytes:
    return HEARTBEAT_FRAME + data[ACK_FRAME_BYTES:] if error else data


def _call(method: AmqpMethod, queue: str) -> ParsedCall:
    """Describe a method that neither carries a message nor ends a transaction."""
    names = [
        method.strings.get(key) for key in ("destination", "source", "exchange", "routing_key")
    ]
    signature = _signature(method.name, queue, *(_mask(name) for name in names if name))
    call = ParsedCall("amqp", signature, content=method.values)
    call.details = _queue_details(method.strings.get("queue", b""))
    if method.name == "basic.get":
        call.writes = call.may_write = method.has("no_ack")
    elif method.name == "basic.consume":
        call.writes = False
        call.may_write = method.has("no_ack")
    elif method.name == "basic.cancel":
        call.writes = False  # but it may delete a queue that has auto_delete
    elif method.name in ("queue.declare", "exchange.declare"):
        call.may_write = not method.has("passive")
        call.writes = call.may_write and method.has("durable")
    return call


def _answer(call: ParsedCall, outcome: Outcome, status: str, result: bytes = b"") -> ParsedCall:
    call.outcome = outcome
    call.status = status
    call.result = result
    return call


def _take(items: OrderedDict[int, T], method: AmqpMethod) -> dict[int, T]:
    """Remove the items that a method's delivery tag covers. With ``multiple``, 0 covers all."""
    tag = method.numbers["delivery_tag"]
    if not method.has("multiple"):
        return {tag: items.pop(tag)} if tag in items else {}
    taken = {}
    while items and (tag == 0 or next(iter(items)) <= tag):
        number, item = items.popitem(last=False)
        taken[number] = item
    return taken


def _queue_details(name: bytes) -> CallDetails:
    """A name that the broker has generated belongs to a temporary queue."""
    return CallDetails(
        queue="" if _GENERATED_NAME.match(name) else name.decode(errors="replace")
    )


def _route(method: AmqpMethod) -> list[str]:
    names = method.strings["exchange"], method.strings["routing_key"]
    return [_mask(name) for name in names if name]


def _routed_message(method: AmqpMethod) -> bytes:
    return b"\0".join(
        (method.strings["exchange"], method.strings["routing_key"], method.message)
    )


def _signature(name: str, *subjects: str) -> str:
    return shorten(" ".join(filter(None, (name.removeprefix("basic."), *subjects))))


def _mask(name: bytes) -> str:
    generated = _GENERATED_NAME.match(name)
    return f"{generated[0].decode()}?" if generated else mask_key(name)
