"""The members in ``--endpoints``: their logins, and the checks before a test writes to them.

All members must belong to one cluster. Otherwise a write to one would be missing on another, and
the test would report a false anomaly.
"""

from __future__ import annotations

import asyncio
import logging
from http.client import HTTPException
from typing import Final

import grpc

import splitbrain.systems.etcd.etcd_pb2 as pb
from splitbrain import (
    Definite,
    Endpoint,
    Grpc,
    HostError,
    RequestError,
    TestSpec,
    Undetermined,
    proxied,
)
from splitbrain.systems.common.sessions import closing, secret_of, unusable_server
from splitbrain.systems.common.side_effects import (
    HEADROOM_BYTES,
    allows_side_effects,
    side_effect_error,
)
from splitbrain.systems.etcd.member import Access, Member
from splitbrain.systems.etcd.metrics import metrics_of
from splitbrain.systems.etcd.session import end_of
from splitbrain.systems.etcd.status import cluster_id, version_of

_logger = logging.getLogger(__name__)

_PORT: Final = 2379
_USER: Final = "ETCDCTL_USER"
"""The variable that ``etcdctl`` uses. Its value is NAME or NAME:PASSWORD."""


def members_of(spec: TestSpec) -> tuple[Endpoint, ...]:
    """Return the members in ``--endpoints``, or nothing if the test starts its own cluster."""
    return Endpoint.parse_all(spec, {"http": _PORT, "https": _PORT})


def access_of(endpoint: Endpoint, timeout_s: float) -> Access:
    """Return the connection settings for a member, with the password from the environment.

    Raises:
        RequestError: a TLS file is missing or invalid.
    """
    user, _, password = secret_of(_USER).partition(":")
    return Access(
        timeout_s=timeout_s,
        credentials=_credentials(endpoint) if endpoint.scheme == "https" else None,
        user=endpoint.user or user,
        password=secret_of("ETCD_PASSWORD", "ETCDCTL_PASSWORD") or password,
    )


def _credentials(endpoint: Endpoint) -> grpc.ChannelCredentials:
    ca, cert, key = (endpoint.options.get(f"{name}file", "") for name in ("ca", "cert", "key"))
    if ca:
        return Grpc.credentials(ca, cert, key)
    if cert or key:
        raise RequestError(
            f"--endpoints {endpoint.address}: the URL sets certfile or keyfile, but not "
            "cafile. Set cafile to the certificate of the CA that signed the members' "
            "certificates",
            setting="endpoints",
        )
    return grpc.ssl_channel_credentials()


async def check_members(spec: TestSpec, prefix: str, timeout_s: float) -> None:
    """Log in to every member, and check that they all belong to one cluster.

    Raises:
        HostError: the members belong to different clusters, or a member is too old, is
            almost full, does not respond or rejects the login.
    """
    clusters = {
        await _log_in(endpoint, prefix, timeout_s): endpoint.address
        for endpoint in members_of(spec)
    }
    if len(clusters) > 1:
        raise HostError(
            f"{' and '.join(clusters.values())} are members of different clusters. "
            "Pass only the members of one cluster to --endpoints."
        )
    if not allows_side_effects(spec):
        for endpoint in members_of(spec):
            await _reject_full_member(endpoint, timeout_s)


async def _reject_full_member(endpoint: Endpoint, timeout_s: float) -> None:
    tls = endpoint.tls_context() if endpoint.scheme == "https" else None
    via = await proxied(endpoint.address)
    try:
        metrics = await asyncio.to_thread(metrics_of, endpoint.address, timeout_s, tls, via)
    except (OSError, HTTPException) as error:  # the port may serve only gRPC
        if via != endpoint.address:
            _logger.warning(
                "splitbrain: warning: cannot check the quota of %s: %r", endpoint.address, error
            )
        return
    quota = float(metrics.get("etcd_server_quota_backend_bytes", 0))
    size = float(metrics.get("etcd_mvcc_db_total_size_in_bytes", 0))
    if 0 < quota < size + HEADROOM_BYTES:
        raise side_effect_error(
            endpoint.address,
            f"it uses {size:,.0f} of {quota:,.0f} bytes, and a cluster that exceeds its quota "
            "rejects writes until its alarm is disarmed. Compact and defragment the member",
        )


async def _log_in(endpoint: Endpoint, prefix: str, timeout_s: float) -> int:
    """Return the id of the member's cluster."""
    try:
        async with closing(Member(endpoint.address, access_of(endpoint, timeout_s))) as member:
            await version_of(member, endpoint.address)
            return await cluster_id(member, prefix)
    except (Definite, Undetermined) as error:
        if error.code == "no-login":
            raise HostError(
                f"cannot log in to {endpoint.address}: {error.detail}. Put the user in the URL "
                f"(http://USER@{endpoint.address}), and the password in ETCD_PASSWORD."
            ) from None
        raise unusable_server(endpoint.address, error) from error


async def delete_prefix(member: Member, prefix: str) -> None:
    await member.ask(pb.DeleteRangeRequest(key=prefix.encode(), range_end=end_of(prefix)))
