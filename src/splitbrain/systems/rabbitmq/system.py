"""The ``rabbitmq`` system."""

from __future__ import annotations

import base64
import hashlib
import json
import secrets
from collections.abc import Mapping, Sequence
from typing import Any, Final

from splitbrain import (
    Driver,
    Endpoint,
    Fault,
    FaultModel,
    Limit,
    Links,
    Node,
    Program,
    Server,
    SystemUnderTest,
    TestSpec,
    Timeouts,
    Variations,
    split_address,
)
from splitbrain.systems.common.options import reject_server_options
from splitbrain.systems.common.pods import OPERATOR_TIMEOUTS, has_existing_replicas
from splitbrain.systems.rabbitmq.deployment import SCHEMES, USER, RabbitMQDeployment
from splitbrain.systems.rabbitmq.settings import (
    RabbitOptions,
    initial_settings,
    member_name,
)

_LAUNCH: Final = """
set -e
umask 077
cookie="$HOME/.erlang.cookie"
[ -f "$cookie" ] || { printf %s "$SPLITBRAIN_COOKIE" >"$cookie"; chmod 400 "$cookie"; }
debian=/usr/lib/rabbitmq/bin
server=${SPLITBRAIN_SERVER_PROGRAM:-$(command -v rabbitmq-server || echo "$debian/rabbitmq-server")}
target=$(readlink -f "$server" || true)
case $target in
*/rabbitmq-script-wrapper) server=${target%/*}/rabbitmq-server ;;
/usr/sbin/* | /usr/bin/*) [ ! -d "$debian" ] || server=$debian/rabbitmq-server ;;
esac
exec "$server"
"""
"""Runs the server's own script, as a package's wrapper switches to the service's user and paths."""

_HANDLING_EFFECTS: Final = {
    "autoheal": "restarts the smaller side, which loses its messages",
    "ignore": "leaves messages on one side that the other does not have",
    "pause_minority": (
        "pauses the smaller side only after it detects the partition (net-ticktime-s)"
    ),
}
"""What each value of partition-handling does in a partition."""

_REJOIN_S: Final = 2.5


class RabbitMQSystem(SystemUnderTest):
    """A RabbitMQ cluster that splitbrain starts, or existing brokers (--endpoints)."""

    name = "rabbitmq"
    vocabularies = frozenset({"queue"})
    server = Server(
        requires={"rabbitmq-server": "rabbitmq-server"},
        ports=("dist", "epmd"),
        same_addresses=True,
        data_files=("mnesia/*/quorum/*/*.wal",),
        native=True,
    )
    driver = Driver(requires={"aiormq": "splitbrain[rabbitmq]"}, schemes=tuple(SCHEMES))
    options = RabbitOptions
    Deployment = RabbitMQDeployment
    variations = Variations(
        presets={
            "snapshots": {"rabbitmq.raft.wal_max_size_bytes": 32000},
            "small-batches": {"rabbitmq.raft.wal_max_batch_size": 1},
        },
        settings={
            "raft.wal_max_size_bytes": (32_000, 256_000),
            "raft.wal_max_batch_size": (1, 4),
            "raft.segment_max_entries": (8, 128),
            "raft.snapshot_chunk_size": (256,),
        },
        nodes=(3, 3, 3, 3, 3, 5),  # five brokers take long to start
    )

    def __init__(self) -> None:
        self.password = secrets.token_urlsafe(16)
        self._cookie = secrets.token_hex(16)

    def timeouts(self, spec: TestSpec) -> Timeouts:
        if has_existing_replicas(spec):
            return OPERATOR_TIMEOUTS
        detection_s = _detection_s(spec)
        return Timeouts(election_s=detection_s + _REJOIN_S, operation_s=2 * detection_s)

    def validate(self, spec: TestSpec) -> None:
        Endpoint.parse_all(spec, SCHEMES)
        reject_server_options(spec, ("partition-handling",))

    def consistency(self, spec: TestSpec) -> str:
        """Return ``at-least-once``, because a lost acknowledgement causes a redelivery."""
        return "at-least-once"

    def faults(self, spec: TestSpec) -> FaultModel:
        """Return the faults that lose no confirmed message. Partitions do so for mirrored queues."""
        if RabbitOptions.of(spec).queue_type != "classic":
            return FaultModel()
        return FaultModel({Fault.KILL: Limit(nodes="minority"), Fault.CLIENT_LINKS: Limit()})

    def explain(
        self, spec: TestSpec, kind: str, settings: Mapping[str, str] | None = None
    ) -> str:
        """Explain lost messages by the way in which the brokers handle partitions."""
        if settings is None:  # old runs did not record the settings
            settings = {} if spec.has_endpoints else initial_settings(spec)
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
        return f"amqp://{USER}:{self.password}@{addresses[0]}/"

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
            **self.variations.settings_for(spec),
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

    def _definitions(self, options: RabbitOptions) -> Mapping[str, Any]:
        """Return the initial definitions: the test's user, and the policy that mirrors queues."""
        salt = b"salt"
        digest = hashlib.sha256(salt + self.password.encode()).digest()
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
                    "name": USER,
                    "password_hash": base64.b64encode(salt + digest).decode(),
                    "hashing_algorithm": "rabbit_password_hashing_sha256",
                    "tags": "",
                }
            ],
            "permissions": [
                {"user": USER, "vhost": "/", "configure": ".*", "write": ".*", "read": ".*"}
            ],
            "policies": [mirrored] if options.queue_type == "classic" else [],
        }


def _detection_s(spec: TestSpec) -> float:
    """Return how long it takes until an unresponsive node is considered down."""
    return 1.25 * RabbitOptions.of(spec).net_ticktime_s
