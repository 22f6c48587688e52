"""Options of RabbitMQ, and the names of its nodes."""

from __future__ import annotations

from splitbrain.contracts.option import Option
from splitbrain.contracts.spec import TestSpec

OPTIONS = {
    "queue-type": Option(
        words=(
            "rabbitmq: quorum queues, or classic queues, which are mirrored if the test "
            "starts the cluster"
        ),
        default="quorum",
        one_of=("quorum", "classic"),
    ),
    "partition-handling": Option(
        words="rabbitmq, started by the test: cluster_partition_handling",
        default="pause_minority",
        one_of=("pause_minority", "autoheal", "ignore"),
    ),
    "net-ticktime-s": Option(
        words=(
            "rabbitmq, started by the test: seconds after which a silent node is "
            "considered down"
        ),
        default=2,
        between=(1, 600),
        whole=True,
    ),
}


def member_name(node: str, address: str, spec: TestSpec) -> str:
    """The name by which brokers know a node; on ``local`` each has a loopback address of its own."""
    host, _, port = address.rpartition(":")
    if spec.substrate == "local":
        host = f"127.{int(port) >> 8}.{int(port) & 255}.1"
    return f"{node}@{host}"
