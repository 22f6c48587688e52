"""The options of RabbitMQ, and checks of a broker's version and settings against them.

The version is available over AMQP. Reading the settings requires an Erlang process on the broker's
node.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, Final, Literal

from splitbrain import HostError, Node, Options, TestSpec, option, split_address

Version = tuple[int, ...]

_QUORUM_QUEUES: Final = (3, 8)
_NO_MIRRORS: Final = (4,)
_NO_PARTITION_HANDLING: Final = (4, 2)
"""From this version on, new clusters store their metadata in Khepri, which requires a majority."""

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
io:format("net_ticktime=~w~n", [Ask(net_kernel, get_net_ticktime, [])]),
[io:format("raft.~w=~w~n", [K, V]) || {K, V} <- Ask(application, get_all_env, [ra]), is_integer(V)],
halt().
"""


class RabbitOptions(Options, owner="rabbitmq"):
    queue_type: Literal["quorum", "classic"] = option(
        "quorum",
        "Type of the queues. Classic queues are mirrored if splitbrain starts the cluster.",
    )
    partition_handling: Literal["pause_minority", "autoheal", "ignore"] = option(
        "pause_minority",
        "The cluster_partition_handling setting of the brokers that splitbrain starts.",
    )
    net_ticktime_s: int = option(
        2,
        "Seconds after which the brokers that splitbrain starts consider an unresponsive "
        "node to be down.",
        between=(1, 600),
    )


def release_of(properties: Mapping[str, Any]) -> str:
    """Return the full version from a connection's server properties, or ""."""
    version = properties.get("version", "")
    return version.decode() if isinstance(version, bytes) else str(version)


def version_of(properties: Mapping[str, Any]) -> Version:
    """Return the major and minor version from a connection's server properties, or ().

    >>> version_of({"product": "RabbitMQ", "version": "4.1.0-rc.1"})
    (4, 1)
    """
    text = release_of(properties)
    numbers = text.split(".")[:2]
    return tuple(map(int, numbers)) if all(number.isdecimal() for number in numbers) else ()


def logged_version(log: str) -> Version:
    """Return the major and minor version from a broker's log, or ().

    >>> logged_version("2026-01-02 [info] <0.1.0>  Starting RabbitMQ 4.0.5 on Erlang 26.2")
    (4, 0)
    """
    line = re.search(r"Starting RabbitMQ (\d+)\.(\d+)", log)
    return tuple(map(int, line.groups())) if line else ()


def reject_unsupported_version(
    place: str, version: Version, option: Mapping[str, Any], *, started: bool
) -> None:
    """Reject a broker whose version does not support the test's options.

    Args:
        place: the name of the broker, for use in the message.
        version: the broker's version. An empty (unknown) version is accepted.
        option: the test's options.
        started: whether the test started the broker, in which case it mirrors classic queues.

    Raises:
        HostError: the version does not support an option.
    """
    if not version:
        return
    options = RabbitOptions.of(option)
    kind, handling = options.queue_type, options.partition_handling
    if kind == "quorum" and version < _QUORUM_QUEUES:
        problem = "has no quorum queues. Use --option queue-type=classic."
    elif started and kind == "classic" and version >= _NO_MIRRORS:
        problem = "has no mirrored queues. Remove queue-type=classic, or install RabbitMQ 3."
    elif started and handling != "pause_minority" and version >= _NO_PARTITION_HANDLING:
        problem = (
            f"ignores partition-handling={handling}. Remove that option, or install RabbitMQ 3."
        )
    else:
        return
    raise HostError(f"{place} runs RabbitMQ {'.'.join(map(str, version))}, which {problem}")


async def settings_of(node: Node, *, name: str, port: str) -> Mapping[str, str]:
    """Query a broker's partition handling, tick time and Raft settings, and whether it mirrors queues.

    Args:
        node: the broker's node, which has the Erlang cookie in its data directory.
        name: the broker's Erlang node name.
        port: the port for communication between brokers.

    Raises:
        HostError: the broker does not respond.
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
        raise HostError(f"cannot read the settings of {name}: {detail}")
    return dict(line.split("=", 1) for line in lines)


def member_name(node: str, address: str, spec: TestSpec) -> str:
    """Return a node's Erlang name. On ``local``, each node has its own loopback address."""
    host, port = split_address(address)
    if spec.traits.shares_ip_address:
        host = f"127.{port >> 8}.{port & 255}.1"
    return f"{node}@{host}"


def initial_settings(spec: TestSpec) -> Mapping[str, str]:
    options = RabbitOptions.of(spec)
    mirrored = "true" if options.queue_type == "classic" else "false"
    return {"partition-handling": options.partition_handling, "mirrored": mirrored}
