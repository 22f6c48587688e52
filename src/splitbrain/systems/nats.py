"""Tests NATS JetStream as a queue, using the nats-py driver.

A copy of this file works as a plugin. Change the system's name in ``name`` and in ``SYSTEMS``. A
plugin's options are named ``SYSTEM.OPTION``, so also add that prefix to the ``options`` in
``variations``.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import logging
import re
import time
from collections.abc import Callable, Mapping, Sequence
from http.client import HTTPConnection
from typing import Any, Final, Literal

from splitbrain import (
    GO_DURATION_UNITS,
    QUERY_TIMEOUT_S,
    Definite,
    Deployment,
    Driver,
    Evidence,
    Fault,
    FaultModel,
    Installation,
    Links,
    Node,
    NotInstalled,
    OnlyIf,
    Options,
    Program,
    Server,
    Setting,
    SystemUnderTest,
    Taken,
    TestSpec,
    Undetermined,
    Variations,
    decode_value,
    encode_value,
    may_have_fault,
    option,
    outcome,
    protocols,
    split_address,
)

_SYNC_INTERVAL_SINCE: Final = (2, 10)
_ACK_WAIT_S: Final = 2.0  # an unacknowledged element is redelivered after this time
# Silence the driver's log, because failed operations already record the reason.
logging.getLogger("nats").addHandler(logging.NullHandler())


class NatsOptions(Options, owner="nats"):
    storage: Literal["file", "memory"] = option("file", "Where NATS stores its streams.")
    stream_retention: Literal["limits", "workqueue"] = option(
        "limits",
        "The retention policy of the NATS stream. With workqueue, the server deletes each "
        "message when it is acknowledged.",
    )
    sync_interval: str | None = option(
        None,
        "How often NATS syncs messages to disk: 'always' (after every write), or an interval "
        "such as 10s. The server's default is 2 minutes. Requires NATS 2.10 or later.",
    )


class Session:
    """Implements ``contracts.workload.Queues``. Each queue is a subject with a pull consumer."""

    def __init__(self, address: str, timeout_s: float, **stream: Any) -> None:
        self._address, self._timeout_s, self._stream = address, timeout_s, stream
        self._nats: Any = None
        self._declared: set[str] = set()

    async def enqueue(self, queue: str, element: Any) -> None:
        await self._publish(queue, element)

    async def _publish(self, queue: str, element: Any) -> int:
        await self._prepare(queue)
        with outcome(Undetermined, refusals={"NoStreamResponseError": "no-leader"}):
            return int((await self._js.publish(f"queues.{queue}", encode_value(element))).seq)

    async def dequeue(self, queue: str) -> Any:
        await self._prepare(queue)
        subject, request = f"$JS.API.CONSUMER.MSG.NEXT.queues.{queue}", b'{"no_wait": true}'
        with outcome(Definite):  # a late message is never acknowledged, so it is redelivered
            # Use an old-style request, because a message keeps its original subject.
            message = await self._nats.request(
                subject, request, self._timeout_s, old_style=True
            )
        if status := (message.headers or {}).get("Status"):
            raise Definite("empty" if status == "404" else "refused", f"status {status}")
        element = decode_value(message.data, queue)
        with outcome(lambda code, detail: Taken(code, [element], detail)):
            await message.ack_sync(self._timeout_s)
        if element is None:
            self._saw_marker = True
            raise Definite(
                "empty",
                "the queue is empty: the client received splitbrain's end-of-queue marker "
                "instead of an element",
            )
        return element

    async def drain(self, queue: str) -> list[Any]:
        """Publish a marker, then take every message before it and every unacknowledged message.

        A server that lost messages in a power loss may never deliver the marker, because its
        consumer is already past the marker's sequence number. In that case, the queue counts as
        empty after a period without pending messages.
        """
        elements: list[Any] = []
        pending_count, self._saw_marker, start_s = 1, False, time.monotonic()
        deadline_s, last_pending_s = start_s + 2 * self._timeout_s, start_s
        try:
            marker = await self._publish(queue, None)
            while pending_count or not self._saw_marker:
                # Cancelling could interrupt an acknowledgement
                if time.monotonic() > deadline_s:
                    raise TimeoutError
                with contextlib.suppress(Definite):
                    elements.append(await self.dequeue(queue))
                consumer = await self._js.consumer_info("queues", queue)
                pending_count = consumer.num_pending + consumer.num_ack_pending
                if pending_count or consumer.delivered.stream_seq < marker:
                    last_pending_s = time.monotonic()
                elif time.monotonic() > last_pending_s + self._timeout_s:
                    break
        except Exception as error:  # noqa: BLE001  # report the dequeued elements after any error
            elements += getattr(error, "elements", ())
            raise Taken("unfinished", elements, repr(error)) from None
        return elements

    async def _prepare(self, queue: str) -> None:
        """Reconnect if necessary, and declare the queue.

        The timeout is needed because the driver waits forever if the server is killed during login.
        """
        with outcome(Definite):
            async with asyncio.timeout(self._timeout_s):
                if self._nats is None or not self._nats.is_connected:
                    self._nats = await _connect(self._address)
                    self._js = self._nats.jetstream(timeout=self._timeout_s)
                    # An in-memory stream is lost when its servers restart
                    self._declared.clear()
                if queue in self._declared:
                    return
                await self._js.add_stream(name="queues", subjects=["queues.*"], **self._stream)
                consumer = {"filter_subject": f"queues.{queue}", "ack_wait": _ACK_WAIT_S}
                await self._js.add_consumer("queues", durable_name=queue, **consumer)
                self._declared.add(queue)

    async def close(self) -> None:
        if self._nats is not None:
            await self._nats.close()


async def _connect(address: str) -> Any:
    """Connect with reconnection disabled, because the driver would resend old requests."""
    import nats

    return await nats.connect(f"nats://{address}", allow_reconnect=False)


def _varz(address: str) -> Any:
    connection = HTTPConnection(address, timeout=QUERY_TIMEOUT_S)
    with contextlib.closing(connection), outcome(Definite):
        connection.request("GET", "/varz")
        return json.load(connection.getresponse())


def _quoted(text: str) -> str:
    """Quote a string for the configuration file."""
    escaped = re.sub(r'["\\\0-\x1f]', lambda match: rf"\x{ord(match[0]):02x}", text)
    return f'"{escaped}"'


def _since(*version: int) -> Callable[[TestSpec], bool]:
    """Return a condition that holds if the server is known to have at least this version."""

    def holds(spec: TestSpec) -> bool:
        program = Installation(spec).find("nats-server")
        if program is None or not spec.uses_local_programs:
            return False
        _, installed = Installation.version(program)
        return installed >= version

    return holds


class NatsDeployment(
    Deployment["NatsSystem"],
    protocols.Readiness,
    protocols.ServerVersion,
    protocols.AppliedSettings,
):
    def open_client(self, address: str, vocabulary: str) -> Session:
        options = NatsOptions.of(self.spec)
        return Session(
            address,
            self.timeout_s,
            storage=options.storage,
            retention=options.stream_retention,
            num_replicas=min(len(self.spec.nodes), 5),
        )

    async def is_ready(self, node: str) -> bool:
        with outcome(Definite):
            async with await _connect(self.address(node)) as connection:
                await connection.jetstream(timeout=1).account_info()
        return True

    async def server_version(self, node: str) -> str:
        """Return the version from the INFO message that the server sends on each connection."""
        reader, writer = await asyncio.open_connection(*split_address(self.address(node)))
        try:
            version = re.search(rb'"version":"([^"]+)"', await reader.readline())
        finally:
            writer.close()
        return f"NATS {version[1].decode()}" if version else ""

    async def applied_settings(self, node: str) -> Sequence[Setting]:
        """Return the intervals that ``/varz`` reports, in nanoseconds."""
        if "monitor" not in self.system.server.ports:
            return ()
        varz = await asyncio.to_thread(_varz, self.testbed.client_address(node, port="monitor"))
        reported = varz | varz.get("jetstream", {}).get("config", {})
        wanted, settings = self.system.variations.settings_for(self.spec), []
        if (interval := NatsOptions.of(self.spec).sync_interval) == "always":
            settings.append(Setting("sync_always", True, reported.get("sync_always", False)))
        elif interval:
            wanted["sync_interval"] = interval
        return settings + [
            Setting(name, wanted[name], f"{reported[name]}ns", units=GO_DURATION_UNITS)
            for name in wanted
            if name in reported
        ]


class NatsSystem(SystemUnderTest):
    """A NATS JetStream cluster that splitbrain starts."""

    name = "nats"
    client = Session
    vocabularies = frozenset({"queue"})
    election_s = 2.0
    server = Server(
        requires={"nats-server": "nats-server"},
        ports=("routes", "monitor"),
        same_addresses=True,
        data_files=("**/*.blk",),
        native=True,
    )
    driver = Driver(requires={"nats": "splitbrain[nats]"})
    options = NatsOptions
    Deployment = NatsDeployment
    variations = Variations(
        options={
            "sync-interval": OnlyIf(_since(*_SYNC_INTERVAL_SINCE), "always"),
            "stream-retention": ("workqueue",),
        },
        settings={
            "ping_interval": ("1s",),
            "write_deadline": ("1s",),
            "jetstream.max_outstanding_catchup": OnlyIf(_since(2, 9), "1KB", "16KB"),
            "jetstream.key": OnlyIf(_since(2, 3), "splitbrain"),  # encrypts the files
        },
    )

    def consistency(self, spec: TestSpec) -> str:
        return "at-least-once"

    def faults(self, spec: TestSpec) -> FaultModel:
        """Return the tolerated faults, which include power loss with ``sync-interval=always``."""
        synced = NatsOptions.of(spec).sync_interval == "always"
        return FaultModel([*FaultModel.DEFAULT, Fault.POWER]) if synced else FaultModel()

    def validate(self, spec: TestSpec) -> None:
        """Raise NotInstalled if the server is too old for ``sync-interval``."""
        program = Installation(spec).find("nats-server")
        has_interval = NatsOptions.of(spec).sync_interval is not None
        if has_interval and program and spec.uses_local_programs:
            _, version = Installation.version(program)
            if version < _SYNC_INTERVAL_SINCE:
                raise NotInstalled(
                    "option sync-interval requires NATS 2.10 or later, but this machine has "
                    f"{'.'.join(map(str, version))}. Put a newer nats-server first on the "
                    "PATH."
                )

    def explain(
        self,
        spec: TestSpec,
        kind: str,
        settings: Mapping[str, str] | None = None,
        *,
        evidence: Evidence | None = None,
    ) -> str:
        if kind == "node-crash":
            return ""
        evidence = evidence or Evidence()
        options = NatsOptions.of(spec)
        if options.storage == "memory" and evidence.may_follow(
            "kill", "power", "oom", "restart", "upgrade"
        ):
            return (
                "with storage=memory, messages are lost when a majority of the replicas restart"
            )
        interval = options.sync_interval or "2m"
        if (
            interval != "always"
            and may_have_fault(spec, "power")
            and evidence.may_follow("power")
        ):
            return f"acknowledged messages are synced only every {interval} (sync-interval)"
        return ""

    def program(self, spec: TestSpec, node: Node, links: Links) -> Program:
        lines = [f"server_name: {node.name}", f'listen: "{node.address}"']
        if "monitor" in node.ports:  # a plugin may declare its own ports
            lines.append(f'http: "{node.ports["monitor"]}"')
        jetstream = [f"store_dir: {_quoted(node.data_dir)}"]
        if (interval := NatsOptions.of(spec).sync_interval) is not None:
            jetstream.append(f"sync_interval: {_quoted(interval)}")
        for name, value in self.variations.settings_for(spec).items():
            block, _, key = name.rpartition(".")
            text = value if value.removesuffix("KB").isdecimal() else _quoted(value)
            (jetstream if block else lines).append(f"{key}: {text}")
        lines.append(f"jetstream {{ {', '.join(jetstream)} }}")
        if routes := [f'"nats-route://{address}"' for address in links.at("routes").values()]:
            listen = f'listen: "{node.ports["routes"]}"'
            lines.append(f"cluster {{ name: test, {listen}, routes: [{', '.join(routes)}] }}")
        argv = ("nats-server", "-c", f"{node.config_dir}/nats.conf")
        return Program(name="nats", argv=argv, files={"nats.conf": "\n".join(lines).encode()})

    def connection_url(self, addresses: Sequence[str]) -> str:
        return f"nats://{addresses[0]}"


SYSTEMS = {"nats": NatsSystem}
