"""Tests a ZooKeeper ensemble, using the kazoo driver.

A copy of this file works as a plugin. Change the system's name in ``name``, in ``presets`` and in
``SYSTEMS``.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import re
import socket
import time
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

from msgspec.structs import replace

from splitbrain import (
    OTHER_VERSION,
    Definite,
    Deployment,
    Driver,
    DriverOptions,
    Evidence,
    Fault,
    FaultModel,
    Links,
    Node,
    Options,
    Program,
    RequestError,
    Server,
    Setting,
    SystemUnderTest,
    TestSpec,
    Timeouts,
    Undetermined,
    Variations,
    Versioned,
    decode_value,
    encode_value,
    may_have_fault,
    option,
    outcome,
    protocols,
    reads_own_node,
    split_address,
    undetermined_after_retry,
)

_LAUNCH: Final = """cd "$2" && { [ -s myid ] || echo "$1" >myid; } || exit
PATH="$PATH:/usr/share/zookeeper/bin" exec zkServer.sh start-foreground "$3/zoo.cfg" """
_JVM_FLAGS: Final = "-Xmx128m -XX:+UseSerialGC -XX:TieredStopAtLevel=1 -Xbootclasspath/a:"
_LOG_CLASSES: Final = "/usr/share/java/slf4j-api.jar:/usr/share/java/slf4j-simple.jar"
_TICK_MS: Final = 500
_CONNECT_POLL_S: Final = 0.1
_INITIAL_SYNC_MS: Final = 10_000
_SETTINGS: Final = {
    "tickTime": _TICK_MS,
    "syncLimit": 4,
    "cnxTimeout": 1000,
    "maxSessionTimeout": 10_000,
    "maxClientCnxns": 0,
    "preAllocSize": 1024,
    "admin.enableServer": "false",
    "4lw.commands.whitelist": "srvr,conf",
}
_STALE_KINDS: Final = ("stale-", "value-went-back", "version-order")
_STATUS_TIMEOUT_S: Final = 3.0
"""A server that is still starting may never close the connection of a status request."""

# Silence the driver's log, because failed operations already record the reason.
logging.getLogger("kazoo").addHandler(logging.NullHandler())


class ZooKeeperOptions(Options, owner="zookeeper"):
    confirm_reads: bool | None = option(
        None,
        "Whether each ZooKeeper read is followed by a transaction that changes nothing, to prove "
        "that the leader has a quorum. By default, it is if the servers get faults other than kills.",
    )


def _confirms_reads(spec: TestSpec) -> bool:
    wanted = ZooKeeperOptions.of(spec).confirm_reads
    if wanted is None:
        wanted = bool(set(spec.fault_names) - {"kill", *spec.client_faults})
    return wanted and not reads_own_node(spec)


class Session(Versioned):
    """Stores each key in a znode.

    Deleting a key empties its znode, because a new znode would restart its version numbers. The
    session uses kazoo's asynchronous requests, which kazoo does not retry. With ``retries``, it
    passes them to kazoo's retry helper, as applications do with ``KazooClient.retry``.
    """

    def __init__(
        self,
        address: str,
        timeout_s: float,
        *,
        synced: bool = True,
        retries: bool = False,
        confirms_reads: bool = False,
        follower_proves_quorum: bool = False,
    ) -> None:
        from kazoo.client import KazooClient

        self._timeout_s, self._synced, self._retries = timeout_s, synced, retries
        self._zk = KazooClient(
            address,
            timeout=timeout_s,
            connection_retry={"max_tries": -1 if retries else 1},
            command_retry={"max_tries": -1, "deadline": 2 * timeout_s},
        )
        self._address = address
        self._confirms_reads = confirms_reads
        self._follower_proves_quorum = follower_proves_quorum
        self._connection_changes = 0
        self._is_follower_by_connection: dict[int, bool] = {}
        self._zk.add_listener(self._count_connection_change)

    def _count_connection_change(self, state: str) -> None:
        self._connection_changes += 1

    def _connect(self) -> None:
        """Reconnect if necessary. kazoo's ``start`` would idle after a failed attempt."""
        deadline_s = time.monotonic() + self._timeout_s
        connected = self._zk.start_async()
        while not connected.wait(_CONNECT_POLL_S):
            if time.monotonic() > deadline_s:
                self.close()
                raise TimeoutError("cannot connect to the server")
            if self._zk._connection.connection_stopped.is_set():
                self.close()
                connected = self._zk.start_async()

    def _call(self, send: Callable[..., Any], *arguments: Any) -> Any:
        def attempt() -> Any:
            return send(*arguments).get(timeout=self._timeout_s)

        return self._zk.retry(attempt) if self._retries else attempt()

    def read(self, key: str) -> tuple[Any, int]:
        from kazoo.exceptions import NoNodeError

        data, version = None, 0  # an absent znode reads like a new, empty one
        with outcome(Definite):
            self._connect()
            connection = self._connection_changes
            needs_commit = self._confirms_reads and not self._sync_proves_quorum(connection)
            if self._synced:
                self._call(self._zk.sync_async, key)
            with contextlib.suppress(NoNodeError):
                data, stat = self._call(self._zk.get_async, key)
                version = stat.version
            # An earlier commit would bring the server up to date, and hide a broken sync.
            if needs_commit:
                self._call(self._commit_nothing)
            # A server closes its connections whenever its role or its leader changes.
            if self._confirms_reads and self._connection_changes != connection:
                raise ConnectionError("the connection was lost during the read")
            return decode_value(data or None, key), version

    def _sync_proves_quorum(self, connection: int) -> bool:
        """Whether the server is a follower that forms a quorum with the leader that answers it."""
        if not self._follower_proves_quorum:
            return False
        if connection not in self._is_follower_by_connection:
            # kazoo's ``command`` leaves its socket open after an error.
            with socket.create_connection(split_address(self._address), self._timeout_s) as own:
                own.sendall(b"srvr")
                is_follower = b"Mode: follower" in own.recv(8192)
            self._is_follower_by_connection = {connection: is_follower}
        return self._is_follower_by_connection[connection]

    def _commit_nothing(self) -> Any:
        transaction = self._zk.transaction()
        transaction.check("/", -1)  # any version
        return transaction.commit_async()

    def write(self, key: str, value: Any, version: int | None = None) -> None:
        with outcome(Definite):
            self._connect()
            self._call(self._zk.ensure_path_async, key)
        data = b"" if value is None else encode_value(value)
        attempt_count = 0

        def send() -> Any:
            nonlocal attempt_count
            attempt_count += 1
            return self._zk.set_async(key, data, -1 if version is None else version)

        try:
            with outcome(Undetermined, refusals={"BadVersionError": OTHER_VERSION}):
                self._call(send)
        except Definite as failure:
            if attempt_count > 1:
                raise undetermined_after_retry(failure) from failure
            raise

    def close(self) -> None:
        self._zk.stop()
        self._zk.close()


class ZooKeeperDeployment(
    Deployment["ZooKeeperSystem"],
    protocols.Readiness,
    protocols.LeaderCheck,
    protocols.ServerVersion,
    protocols.AppliedSettings,
):
    def open_client(self, address: str, vocabulary: str) -> Session:
        synced = not reads_own_node(self.spec)
        retries = DriverOptions.of(self.spec).driver_retries
        return Session(
            address,
            self.timeout_s,
            synced=synced,
            retries=retries,
            confirms_reads=_confirms_reads(self.spec),
            follower_proves_quorum=len(self.spec.nodes) <= 3 and not self.spec.has_endpoints,
        )

    async def is_ready(self, node: str) -> bool:
        return b"Mode: " in await _server_status(self.address(node))

    async def is_leader(self, node: str) -> bool:
        return b"Mode: leader" in await _server_status(self.address(node))

    async def server_version(self, node: str) -> str:
        version = re.search(rb"version: ([\d.]+)", await _server_status(self.address(node)))
        return f"ZooKeeper {version[1].decode()}" if version else ""

    async def applied_settings(self, node: str) -> Sequence[Setting]:
        """Return the few settings that ``conf`` reports. It omits Java system properties."""
        text = await _server_status(self.testbed.client_address(node), b"conf")
        reported = dict(re.findall(r"(\w+)=(.*)", text.decode()))
        wanted = {**_SETTINGS, **self.system.variations.settings_for(self.spec)}
        return [
            Setting(name, wanted[name], reported[name]) for name in wanted if name in reported
        ]


class ZooKeeperSystem(SystemUnderTest):
    """A ZooKeeper ensemble that splitbrain starts."""

    name = "zookeeper"
    client = Session
    election_s = 2.0
    server = Server(
        requires={"/usr/share/zookeeper/bin/zkServer.sh": "zookeeper"},
        ports=("quorum", "election"),
        same_addresses=True,
        data_files=("**/log.*",),
        native=True,
    )
    driver = Driver(requires={"kazoo": "splitbrain[zookeeper]"}, retries=("kv",), sticky=True)
    options = ZooKeeperOptions
    Deployment = ZooKeeperDeployment
    variations = Variations(
        # ZooKeeper turns unknown keys into Java system properties, so every version accepts these.
        presets={
            "always": {"zookeeper.tickTime": 250},
            "snapshots": {"zookeeper.snapCount": 10},
            "small-batches": {"zookeeper.maxBatchSize": 1},
        },
        settings={
            "tickTime": (100, 250),
            "snapCount": (2, 10, 100),
            "preAllocSize": (8, 64),  # kilobytes
            "txnLogSizeLimitInKb": (16,),
            "snapshotSizeFactor": (-1, 1000),  # never or always catch up from the log on disk
            "snapshot.compression.method": ("gz",),
            "autopurge.purgeInterval": (1,),  # also purges at every start
            "maxBatchSize": (1, 5),
            "flushDelay": (5, 20),
            "globalOutstandingLimit": (10,),
            "commitProcessor.numWorkerThreads": (0, 1),
            "learner.asyncSending": (True,),
        },
    )

    def faults(self, spec: TestSpec) -> FaultModel:
        """A read that is not confirmed can be stale whenever a replaced leader keeps running."""
        if reads_own_node(spec) or ZooKeeperOptions.of(spec).confirm_reads is False:
            return FaultModel(
                (Fault.KILL, Fault.CLIENT_LINKS, Fault.DISK_SLOW), also=("clock",)
            )
        return FaultModel(also=("clock",))

    def validate(self, spec: TestSpec) -> None:
        super().validate(spec)
        if ZooKeeperOptions.of(spec).confirm_reads and reads_own_node(spec):
            raise RequestError(
                "option confirm-reads=true does not work with read-from=eventual, which skips "
                "sync; remove one of the options",
                option="confirm-reads",
            )

    def timeouts(self, spec: TestSpec) -> Timeouts:
        tick_ms = self.variations.milliseconds(spec, "tickTime", _TICK_MS)
        return replace(super().timeouts(spec), election_s=self.election_s * tick_ms / _TICK_MS)

    def explain(
        self,
        spec: TestSpec,
        kind: str,
        settings: Mapping[str, str] | None = None,
        *,
        evidence: Evidence | None = None,
    ) -> str:
        """Explain stale reads. No option permits a lost write or a crash."""
        if not kind.startswith(_STALE_KINDS):
            return ""
        if reads_own_node(spec):
            return (
                "a server serves reads from its local state unless the client calls sync first"
            )
        if _confirms_reads(spec):
            return ""
        evidence = evidence or Evidence()
        faults = "partition", "pause"
        if may_have_fault(spec, *faults) and evidence.may_follow(*faults, on_leader=True):
            return (
                "a partitioned or paused leader still acknowledges sync until it steps down "
                "(syncLimit)"
            )
        return ""

    def program(self, spec: TestSpec, node: Node, links: Links) -> Program:
        host, port = split_address(node.address)
        init_ticks = max(
            4, _INITIAL_SYNC_MS // self.variations.milliseconds(spec, "tickTime", _TICK_MS)
        )
        settings = {**_SETTINGS, "initLimit": init_ticks, **self.variations.settings_for(spec)}
        lines = [f"{name}={value}" for name, value in settings.items()]
        # Java and zkServer.sh disagree on how to escape a path, and "." crashes the server.
        lines.append("dataDir=./.")
        lines += [f"clientPort={port}", f"clientPortAddress={host}"]
        quorum, election = (
            {node.name: node.ports[port_name], **links.at(port_name)}
            for port_name in self.server.ports
        )
        for server_id, name in enumerate(spec.nodes, 1):
            lines.append(
                f"server.{server_id}={quorum[name]}:{split_address(election[name])[1]}"
            )
        own_id = str(spec.nodes.index(node.name) + 1)
        return Program(
            name="zookeeper",
            argv=("sh", "-c", _LAUNCH, "sh", own_id, node.data_dir, node.config_dir),
            environment={"JVMFLAGS": _JVM_FLAGS + _LOG_CLASSES},
            files={"zoo.cfg": "\n".join(lines).encode()},
        )

    def connection_url(self, addresses: Sequence[str]) -> str:
        return ",".join(addresses)


async def _server_status(address: str, command: bytes = b"srvr") -> bytes:
    reader, writer = await asyncio.open_connection(*split_address(address))
    writer.write(command)
    try:
        async with asyncio.timeout(_STATUS_TIMEOUT_S):
            return await reader.read()
    finally:
        writer.close()


SYSTEMS = {"zookeeper": ZooKeeperSystem}
