"""The servers in ``--endpoints``: their logins, and the checks before a test writes to them."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from functools import partial
from typing import Final

from redis.asyncio import Connection

from splitbrain import Definite, Endpoint, HostError, RequestError, TestSpec, Undetermined
from splitbrain.systems.common.sessions import NO_RESPONSE, closing, secret_of
from splitbrain.systems.common.side_effects import HEADROOM_BYTES, side_effect_error
from splitbrain.systems.redis.connection import ReconnectingConnection, connected, info_of

_SCHEMES: Final = {"redis": 6379, "rediss": 6379}
_PASSWORD: Final = "REDISCLI_AUTH"  # noqa: S105 - the variable that redis-cli reads
_REMEDIES: Final = {
    **dict.fromkeys(NO_RESPONSE, "Check that it is running and that the address is correct."),
    "no-login": f"Set the password in {_PASSWORD}, and put the user in the URL.",
    "read-only": "The server is a replica. Use the address of the primary.",
    "other-node": "The server is part of a cluster. Use --system redis-cluster.",
    "not-a-cluster": "Use --system redis for a server that is not in cluster mode.",
    "no-cluster": "Check the state of the cluster with CLUSTER INFO.",
}
"""Advice for the user, by error code."""


def servers_of(spec: TestSpec) -> tuple[Endpoint, ...]:
    """Return the servers of ``--endpoints``, or nothing if the test starts its own.

    Raises:
        RequestError: a URL is invalid, or has an invalid database or TLS file.
    """
    endpoints = Endpoint.parse_all(spec, _SCHEMES)
    for endpoint in endpoints:
        if not (endpoint.path or "0").isdecimal():
            raise RequestError(
                f"invalid database {endpoint.path!r} in --endpoints "
                f"{endpoint.address}/{endpoint.path}: expected a database number, such as 0",
                setting="endpoints",
            )
        if endpoint.scheme == "rediss":
            endpoint.tls_context()
    return endpoints


async def connect_as(endpoint: Endpoint, address: str) -> Connection:
    """Connect to ``address`` with the user, the database and the TLS files of an endpoint."""
    files = {"ssl_ca_certs": "cafile", "ssl_certfile": "certfile", "ssl_keyfile": "keyfile"}
    tls = {name: endpoint.options.get(option) for name, option in files.items()}
    return await connected(
        address,
        username=endpoint.user,
        password=secret_of(_PASSWORD),
        database=int(endpoint.path or 0),
        tls=tls if endpoint.scheme == "rediss" else None,
    )


@contextlib.contextmanager
def explaining(endpoint: Endpoint) -> Iterator[None]:
    """Convert a client's error to a HostError with advice."""
    try:
        yield
    except (Definite, Undetermined) as error:
        problem = f"cannot use the server at {endpoint.address}: {error.detail.rstrip('.')}."
        remedy = _REMEDIES.get(error.code)
        raise HostError(f"{problem} {remedy}" if remedy else problem) from None


async def info_at(endpoint: Endpoint, address: str, section: str, timeout_s: float) -> bytes:
    """Return a section of INFO, which is empty if the user may not read it."""
    connect = partial(connect_as, endpoint, address)
    async with closing(ReconnectingConnection(connect, timeout_s)) as connection:
        [reply] = await connection.ask_all([("INFO", section)])
    return reply if isinstance(reply, bytes) else b""


async def memory_risk(endpoint: Endpoint, address: str, timeout_s: float) -> str | None:
    """Describe the risk if the server is almost full. Return None if it does not disclose that."""
    info = info_of(await info_at(endpoint, address, "memory", timeout_s))
    if "used_memory" not in info:
        return None
    limit, used = int(info.get("maxmemory", 0)), int(info["used_memory"])
    if 0 < limit < used + HEADROOM_BYTES:
        return (
            f"it uses {used:,} of {limit:,} bytes, so the test's keys could make it evict "
            "other keys or reject writes. Raise maxmemory"
        )
    return ""


async def reject_full_server(endpoint: Endpoint, address: str, timeout_s: float) -> None:
    risk = await memory_risk(endpoint, address, timeout_s)
    if risk is None:
        risk = "its free memory is unknown. Allow the user to run INFO"
    if risk:
        raise side_effect_error(address, risk)
