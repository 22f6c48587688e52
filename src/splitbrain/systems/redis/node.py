"""The programs of a node: a server and, if there are several nodes, a sentinel.

Both rewrite their configuration after a failover, so it is kept in the data directory. This module
generates the initial configuration, which already lists all servers and sentinels.
"""

from __future__ import annotations

import hashlib
from collections.abc import Mapping, Sequence
from typing import Any, Final

import msgspec

from splitbrain import split_address

PRIMARY: Final = "splitbrain"
"""The name under which the sentinels monitor the primary."""

_START: Final = """
set -e
server=${SPLITBRAIN_SERVER_PROGRAM:-$3}
version=$("$server" --version)
case $version in *" v="[0-4].*)
    echo "${version%% sha=*} is too old: splitbrain requires 5.0 or later"
    exit 1
esac
cd "$1"
for first in "$2"/*.conf; do
    name=${first##*/}
    if [ ! -e "$name" ]; then cp "$first" "$name.new"; mv "$name.new" "$name"; fi
done
if [ "$SPLITBRAIN_POWER" = 1 ]; then sync ./*.conf .; fi  # or a power loss may empty them
if [ -e sentinel.conf ]; then ("$server" sentinel.conf --sentinel || :; kill $$) & fi
exec "$server" redis.conf
"""
"""A shell script, because not every image has Python. If the sentinel exits, the server is stopped."""


class NodeAddresses(msgspec.Struct, frozen=True, kw_only=True):
    """The host:port addresses of one node's server and sentinel."""

    server: str
    sentinel: str = ""


def argv(program: str, data_dir: str, config_dir: str) -> tuple[str, ...]:
    return ("sh", "-c", _START, "sh", data_dir, config_dir, program)


def files(
    name: str,
    places: Mapping[str, NodeAddresses],
    settings: Mapping[str, Any],
    *,
    password: str,
    failover_s: float,
) -> Mapping[str, bytes]:
    """Return the configuration files of a node's programs.

    Args:
        name: the name of the node.
        places: the addresses of all nodes. The first node is the initial primary.
        settings: the server's settings, by their Redis names.
        password: the password of the server and the sentinel.
        failover_s: how long the primary may be down before a failover.
    """
    if len(places) == 1:
        return server_files(places[name].server, settings, password=password)
    first, *_ = places
    host, port = split_address(places[name].server)
    server = {
        **settings,
        "masterauth": password,
        "replica-announce-ip": host,
        "replica-announce-port": port,
        "repl-diskless-sync-delay": 0,  # do not wait for further replicas
    }
    if name != first:
        server["replicaof"] = " ".join(map(str, split_address(places[first].server)))
    return {
        **server_files(places[name].server, server, password=password),
        "sentinel.conf": _text(_sentinel(name, places, password, failover_s)),
    }


def server_files(
    address: str, settings: Mapping[str, Any], *, password: str
) -> Mapping[str, bytes]:
    """Return the configuration file of a server that listens at ``address``."""
    defaults = {**_listener_settings(address, password), "appendonly": "yes", "save": '""'}
    return {"redis.conf": _text({**defaults, **settings}.items())}


def _sentinel(
    name: str, places: Mapping[str, NodeAddresses], password: str, failover_s: float
) -> Sequence[tuple[str, object]]:
    first, *others = places
    host, port = split_address(places[name].sentinel)
    majority = len(places) // 2 + 1
    down_after_ms = round(1000 * failover_s)

    def primary_setting(directive: str, *values: object) -> tuple[str, object]:
        return "sentinel", " ".join(map(str, (directive, PRIMARY, *values)))

    return (
        *_listener_settings(places[name].sentinel, password).items(),
        ("sentinel", f"myid {sentinel_id(name)}"),
        ("sentinel", f"announce-ip {host}"),
        ("sentinel", f"announce-port {port}"),
        primary_setting("monitor", *split_address(places[first].server), majority),
        primary_setting("auth-pass", password),
        primary_setting("down-after-milliseconds", down_after_ms),
        primary_setting("failover-timeout", 4 * down_after_ms),
        *(
            primary_setting("known-replica", *split_address(places[other].server))
            for other in others
        ),
        *(
            primary_setting(
                "known-sentinel", *split_address(addresses.sentinel), sentinel_id(other)
            )
            for other, addresses in places.items()
            if other != name
        ),
    )


def _listener_settings(address: str, password: str) -> dict[str, object]:
    host, port = split_address(address)
    return {"bind": host, "port": port, "requirepass": password, "dir": "."}


def sentinel_id(name: str) -> str:
    """Return the id of the node's sentinel, which must be 40 hexadecimal digits."""
    return hashlib.sha1(name.encode(), usedforsecurity=False).hexdigest()


def _text(lines: Any) -> bytes:
    return "".join(f"{name} {value}\n" for name, value in lines).encode()
