"""The ``rabbitmq`` system."""

from __future__ import annotations

import base64
import hashlib
import json
import secrets
from collections.abc import Mapping, Sequence
from typing import Any, Final

from splitbrain.contracts.fault import Fault, Limit
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.system import RunningSystem
from splitbrain.contracts.testbed import Links, Node, Program, Testbed
from splitbrain.contracts.variation import Preset, Values
from splitbrain.env import Pacer
from splitbrain.env.random import Random
from splitbrain.substrates.addresses import split_address
from splitbrain.systems.endpoints import endpoints_of, has_endpoints
from splitbrain.systems.existing_system import (
    DatabaseSystem,
    reject_faults,
    reject_server_options,
)
from splitbrain.systems.program import need_driver
from splitbrain.systems.rabbitmq.settings import RabbitOptions, member_name, settings_of
from splitbrain.systems.read_back import Setting

_SCHEMES: Final = {"amqp": 5672, "amqps": 5671}
_USER: Final = "splitbrain"
_LAUNCH: Final = """
set -e
umask 077
cookie="$HOME/.erlang.cookie"
[ -f "$cookie" ] || { printf %s "$SPLITBRAIN_COOKIE" >"$cookie"; chmod 400 "$cookie"; }
debian=/usr/lib/rabbitmq/bin
server=${SPLITBRAIN_SERVER_PROGRAM:-$debian/rabbitmq-server}
case $(readlink -f "$server") in */rabbitmq-script-wrapper) server=$debian/rabbitmq-server; esac
[ -x "$server" ] || server=rabbitmq-server
exec "$server"
"""
"""Runs the server's own script, because Debian's wrapper switches to the service's user and paths."""

_HANDLING_EFFECTS: Final = {
    "autoheal": "restarts the smaller side, which loses its messages",
    "ignore": "leaves messages on one side that the other does not have",
    "pause_minority": (
        "pauses the smaller side only after it detects the partition (net-ticktime-s)"
    ),
}
"""What each value of partition-handling does in a partition."""

_REJOIN_S: Final = 2.5
_MARGIN_S: Final = 1.0


class RabbitMQ(DatabaseSystem):
    """A RabbitMQ cluster that splitbrain starts, or existing brokers (--endpoints)."""

    name = "rabbitmq"
    vocabularies = frozenset({"queue"})
    ports = ("dist", "epmd")
    same_addresses = True
    needs: Mapping[str, str] = {"rabbitmq-server": "rabbitmq-server"}
    data_files = ("mnesia/*/quorum/*/*.wal",)
    hunt_presets: Mapping[str, Preset] = {
        "snapshots": {"rabbitmq.raft.wal_max_size_bytes": 32000},
        "small-batches": {"rabbitmq.raft.wal_max_batch_size": 1},
    }
    hunt_settings: Mapping[str, Values] = {
        "raft.wal_max_size_bytes": (32_000, 256_000),
        "raft.wal_max_batch_size": (1, 4),
        "raft.segment_max_entries": (8, 128),
        "raft.snapshot_chunk_size": (256,),
    }

    def __init__(self) -> None:
        self._password = secrets.token_urlsafe(16)
        self._cookie = secrets.token_hex(16)

    def hunt_node_counts(self, spec: TestSpec) -> Sequence[int]:
        """Rarely use five brokers, which take long to start."""
        return 3, 3, 3, 3, 3, 5

    def election_timeout_s(self, spec: TestSpec) -> float:
        """Return the time to detect a partition plus the time for a broker to rejoin."""
        return _detection_s(spec) + _REJOIN_S

    def default_op_timeout_s(self, spec: TestSpec) -> float:
        return 2 * _detection_s(spec)

    def level(self, spec: TestSpec) -> str:
        """Return ``at-least-once``, because a lost acknowledgement causes a redelivery."""
        return "at-least-once"

    def withstands(self, spec: TestSpec) -> Mapping[Fault, Limit]:
        """Return the faults that lose no confirmed message. Partitions do so for mirrored queues."""
        if RabbitOptions.of(spec).queue_type != "classic":
            return self.fault_model
        return {Fault.KILL: Limit(nodes="minority"), Fault.CLIENT_LINKS: Limit()}

    def explain(
        self, spec: TestSpec, kind: str, settings: Mapping[str, str] | None = None
    ) -> str:
        """Explain lost messages by the way in which the brokers handle partitions."""
        if settings is None:  # old runs did not record the settings
            settings = {} if has_endpoints(spec) else _initial_settings(spec)
        handling = settings.get("partition-handling", "")
        if kind != "lost-element" or handling not in _HANDLING_EFFECTS:
            return ""
        if RabbitOptions.of(spec).queue_type == "classic":
            cause = (
                "during a partition, each side promotes a mirror of the queue and confirms "
                "messages"
            )
            explains = settings["mirrored"] == "true"
        else:
            cause = "a queue that is declared during a partition exists on only one side"
            explains = handling != "pause_minority"
        return (
            f"{cause}; partition-handling={handling} {_HANDLING_EFFECTS[handling]}"
            if explains
            else ""
        )

    def connection_url(self, addresses: Sequence[str]) -> str:
        return f"amqp://{_USER}:{self._password}@{addresses[0]}/"

    def validate(self, spec: TestSpec) -> None:
        """Reject an invalid test before anything is started.

        Raises:
            RequestError: an address is invalid or contains a password.
            NotInstalled: the driver or the broker is missing.
            Unsupported: a requested fault cannot be injected.
        """
        need_driver("aiormq", "rabbitmq")
        self._reject_unused_settings(spec)
        if endpoints_of(spec, _SCHEMES):
            reject_server_options(self._for_builtins(spec), ("partition-handling",))
            reject_faults(spec)
            return
        super().validate(spec)

    def program(self, spec: TestSpec, node: Node, links: Links) -> Program:
        """Return the node's command and configuration.

        All nodes use the same distribution port, so that they need no port mapper (epmd). On
        ``local``, each node therefore has its own loopback address. RabbitMQ still starts a port
        mapper after a minute. Each node gives it a private port, because the default one may be in
        use.
        """
        addresses = {node.name: node.address, **links}
        members = {name: member_name(name, addresses[name], spec) for name in spec.nodes}
        first_address = {node.name: node.ports["dist"], **links.at("dist")}[spec.nodes[0]]
        member, port = members[node.name], split_address(first_address)[1]
        host = member.rpartition("@")[2]
        options = RabbitOptions.of(spec)
        settings = {
            "listeners.tcp.1": node.address,
            "loopback_users": "none",
            "cluster_partition_handling": options.partition_handling,
            "cluster_formation.peer_discovery_backend": "classic_config",
            **{
                f"cluster_formation.classic_config.nodes.{number}": member
                for number, member in enumerate(members.values(), 1)
            },
            "load_definitions": f"{node.config_dir}/definitions.json",
            "disk_free_limit.absolute": "1MB",
            "log.console": "true",
            "log.file": "false",
            **self.settings_for(spec),
        }
        data = node.data_dir
        return Program(
            name="rabbitmq",
            argv=("sh", "-c", _LAUNCH),
            environment={
                "HOME": data,
                "SPLITBRAIN_COOKIE": self._cookie,
                "RABBITMQ_NODENAME": member,
                "RABBITMQ_USE_LONGNAME": "true",
                "ERL_EPMD_PORT": str(split_address(node.ports["epmd"])[1]),
                "ERL_EPMD_ADDRESS": host,
                "RABBITMQ_CONF_ENV_FILE": "/dev/null",
                "RABBITMQ_CONFIG_FILE": f"{node.config_dir}/rabbitmq.conf",
                "RABBITMQ_ENABLED_PLUGINS_FILE": f"{node.config_dir}/plugins",
                "RABBITMQ_MNESIA_BASE": f"{data}/mnesia",
                "RABBITMQ_LOG_BASE": f"{data}/log",
                "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": (
                    f"-name {member} -start_epmd false -erl_epmd_port {port} "
                    f"-kernel net_ticktime {options.net_ticktime_s} "
                    f"inet_dist_use_interface {{{host.replace('.', ',')}}} "
                    "+sbwt none +sbwtdcpu none +sbwtdio none"
                ),
            },
            files={
                "rabbitmq.conf": "".join(
                    f"{setting} = {value}\n" for setting, value in settings.items()
                ).encode(),
                "plugins": b"[].",
                "definitions.json": json.dumps(self._definitions(options)).encode(),
            },
        )

    async def _read_back_settings(
        self, spec: TestSpec, testbed: Testbed, node: str
    ) -> Sequence[Setting]:
        """Query only the first node, because each query starts an Erlang VM."""
        if node != spec.nodes[0]:
            return ()
        first, essential = testbed.node(node), _initial_settings(spec)
        port = str(split_address(first.ports["dist"])[1])
        reported = await settings_of(
            first, name=member_name(node, first.address, spec), port=port
        )
        wanted: dict[str, object] = {**essential, **self.settings_for(spec)}
        wanted["net_ticktime"] = RabbitOptions.of(spec).net_ticktime_s
        if (wanted["partition-handling"], reported["partition-handling"]) == (
            "pause_minority",
            "none",
        ):
            del wanted["partition-handling"]  # Khepri always requires a majority
        return [
            Setting(name, wanted[name], reported.get(name), name in essential)
            for name in wanted
        ]

    def _definitions(self, options: RabbitOptions) -> Mapping[str, Any]:
        """Return the initial definitions: the test's user, and the policy that mirrors queues."""
        salt = b"salt"
        digest = hashlib.sha256(salt + self._password.encode()).digest()
        mirrored = {
            "name": "mirrored",
            "vhost": "/",
            "pattern": "",
            "apply-to": "queues",
            "definition": {"ha-mode": "all", "ha-sync-mode": "automatic"},
        }
        return {
            "vhosts": [{"name": "/"}],
            "users": [
                {
                    "name": _USER,
                    "password_hash": base64.b64encode(salt + digest).decode(),
                    "hashing_algorithm": "rabbit_password_hashing_sha256",
                    "tags": "",
                }
            ],
            "permissions": [
                {"user": _USER, "vhost": "/", "configure": ".*", "write": ".*", "read": ".*"}
            ],
            "policies": [mirrored] if options.queue_type == "classic" else [],
        }

    async def start(
        self, spec: TestSpec, testbed: Testbed, random: Random, pacer: Pacer
    ) -> RunningSystem:
        from splitbrain.systems.rabbitmq.running import Cluster, ExistingBrokers
        from splitbrain.systems.rabbitmq.session import HEARTBEAT_S, Broker, Ledger

        options = RabbitOptions.of(spec)
        broker = Broker(
            user=_USER,
            password=self._password,
            timeout_s=self.op_timeout_s(spec),
            arguments={"x-queue-type": options.queue_type},
        )
        ledger = Ledger(2 * max(HEARTBEAT_S, options.net_ticktime_s) + _MARGIN_S)
        endpoints = endpoints_of(spec, _SCHEMES)
        if endpoints:
            return ExistingBrokers(spec, endpoints, broker, ledger)
        await self.launch(spec, testbed)
        handling = options.partition_handling
        heals = handling == "autoheal" or (
            handling == "pause_minority" and options.queue_type == "classic"
        )
        return Cluster(self, spec, testbed, broker, ledger, heals=heals)


def _detection_s(spec: TestSpec) -> float:
    """Return how long it takes until an unresponsive node is considered down."""
    return 1.25 * RabbitOptions.of(spec).net_ticktime_s


def _initial_settings(spec: TestSpec) -> Mapping[str, str]:
    options = RabbitOptions.of(spec)
    mirrored = "true" if options.queue_type == "classic" else "false"
    return {"partition-handling": options.partition_handling, "mirrored": mirrored}
