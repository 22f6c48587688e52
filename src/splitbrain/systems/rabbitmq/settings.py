"""The options of RabbitMQ, the version and settings of a broker, and which of them fit together.

AMQP returns the version.  The settings need an Erlang process on the node of a broker.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, Final, Literal

from splitbrain.contracts.option import Options, option
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.testbed import Node
from splitbrain.errors import HostError
from splitbrain.substrates.addresses import split_address

Version = tuple[int, ...]

_QUORUM_QUEUES: Final = (3, 8)
_NO_MIRRORS: Final = (4,)
_NO_PARTITION_HANDLING: Final = (4, 2)
"""Since then new clusters keep their metadata in Khepri, which needs a majority."""

_RPC_TIMEOUT_S: Final = 15.0
_SETTINGS_SCRIPT: Final = """
[Name] = init:get_plain_arguments(),
Ask = fun(M, F, A) -> rpc:call(list_to_atom(Name), M, F, A) end,
Handling = case Ask(rabbit_khepri, is_enabled, []) of
    true -> none;
    _ -> {ok, Value} = Ask(application, get_env, [rabbit, cluster_partition_handling]), Value
end,
Policies = [proplists:get_value(definition, Policy) || Policy <- Ask(rabbit_policy, list, [])],
Mirrored = lists:any(fun(Policy) -> proplists:is_defined(<<"ha-mode">>, Policy) end, Policies),
io:format("partition-handling=~w~nmirrored=~w~n", [Handling, Mirrored]),
halt().
"""


class RabbitOptions(Options, owner="rabbitmq"):
    queue_type: Literal["quorum", "classic"] = option(
        "quorum",
        "Type of the queues. Classic queues are mirrored if the test starts the cluster.",
    )
    partition_handling: Literal["pause_minority", "autoheal", "ignore"] = option(
        "pause_minority",
        "The setting cluster_partition_handling of brokers that the test starts.",
    )
    net_ticktime_s: int = option(
        2,
        "Seconds after which brokers that the test starts consider a silent node to be down.",
        between=(1, 600),
    )


def release_of(properties: Mapping[str, Any]) -> str:
    """The full version in the server properties of a login; empty if there is none."""
    version = properties.get("version", "")
    return version.decode() if isinstance(version, bytes) else str(version)


def version_of(properties: Mapping[str, Any]) -> Version:
    """The version in the server properties of a login; empty if there is none.

    >>> version_of({"product": "RabbitMQ", "version": "4.1.0-rc.1"})
    (4, 1)
    """
    text = release_of(properties)
    numbers = text.split(".")[:2]
    return tuple(map(int, numbers)) if all(number.isdecimal() for number in numbers) else ()


def logged_version(log: str) -> Version:
    """The version in a broker's log; empty if there is none.

    >>> logged_version("2026-01-02 [info] <0.1.0>  Starting RabbitMQ 4.0.5 on Erlang 26.2")
    (4, 0)
    """
    line = re.search(r"Starting RabbitMQ (\d+)\.(\d+)", log)
    return tuple(map(int, line.groups())) if line else ()


def refuse_version(
    place: str, version: Version, option: Mapping[str, Any], *, started: bool
) -> None:
    """Refuse a broker whose version does not support the test's options.

    Args:
        place: the broker, for the message.
        version: of the broker; empty: unknown, which is accepted.
        option: the options of the test's spec.
        started: by the test, which then mirrors classic queues.

    Raises:
        HostError: it does not.
    """
    if not version:
        return
    options = RabbitOptions.of(option)
    kind, handling = options.queue_type, options.partition_handling
    if kind == "quorum" and version < _QUORUM_QUEUES:
        problem = "has no quorum queues; choose --option queue-type=classic"
    elif started and kind == "classic" and version >= _NO_MIRRORS:
        problem = "has no mirrored queues; leave out queue-type=classic, or install RabbitMQ 3"
    elif started and handling != "pause_minority" and version >= _NO_PARTITION_HANDLING:
        problem = f"ignores partition-handling={handling}; leave it out, or install RabbitMQ 3"
    else:
        return
    raise HostError(f"{place} runs RabbitMQ {'.'.join(map(str, version))}, which {problem}")


async def settings_of(node: Node, *, name: str, port: str) -> Mapping[str, str]:
    """How a running broker handles partitions, and whether a policy mirrors its classic queues.

    Args:
        node: where it runs, with its cookie in the data directory.
        name: of the broker, as Erlang knows it.
        port: for the communication between brokers.

    Raises:
        HostError: it does not answer.
    """
    launch = ("sh", "-c", 'HOME=$0 ERL_CRASH_DUMP_SECONDS=0 exec erl "$@"', node.data_dir)
    flags = (
        "-noinput -hidden -name splitbrain@127.0.0.1 -dist_listen false "
        f"-start_epmd false -erl_epmd_port {port}"
    )
    argv = (*launch, *flags.split(), "-eval", _SETTINGS_SCRIPT, "-extra", name)
    result = await node.exec(argv, timeout_s=_RPC_TIMEOUT_S)
    lines = result.out.decode().splitlines()
    if result.code or not lines:
        detail = " ".join((result.out + result.err).decode(errors="replace").split())
        raise HostError(f"{name} does not report its settings: {detail}")
    return dict(line.split("=", 1) for line in lines)


def member_name(node: str, address: str, spec: TestSpec) -> str:
    """The name by which brokers know a node; on ``local`` each has a loopback address of its own."""
    host, port = split_address(address)
    if spec.substrate == "local":
        host = f"127.{port >> 8}.{port & 255}.1"
    return f"{node}@{host}"
