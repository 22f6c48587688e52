"""The members in ``--endpoints``: their logins, and the checks before a test writes to them.

All members must belong to one cluster. Otherwise a write to one would be missing on another, and
the test would report a false anomaly.
"""

from __future__ import annotations

import asyncio
import contextlib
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

_PORT: Final = 2379
_QUOTA: Final = "etcd_server_quota_backend_bytes"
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
        HostError: the members belong to different clusters, or a member is too old, could
            be harmed, does not respond or rejects the login.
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
            await _reject_risks(endpoint, timeout_s)


async def _reject_risks(endpoint: Endpoint, timeout_s: float) -> None:
    metrics = await _metrics_at(endpoint, timeout_s)
    if _QUOTA not in metrics:
        risk = "its free space is unknown, because it does not serve /metrics at this address"
    else:
        risk = _quota_risk(metrics) or _compaction_risk(metrics)
    if risk:
        raise side_effect_error(endpoint.address, risk)


async def almost_full_members(spec: TestSpec, timeout_s: float) -> dict[str, str]:
    members = members_of(spec)
    metrics = await asyncio.gather(*(_metrics_at(each, timeout_s) for each in members))
    risks = zip(members, map(_quota_risk, metrics), strict=True)
    return {member.address: risk for member, risk in risks if risk}


async def _metrics_at(endpoint: Endpoint, timeout_s: float) -> dict[str, str]:
    """Return nothing if the member is down, or its port serves only gRPC."""
    tls = endpoint.tls_context() if endpoint.scheme == "https" else None
    with contextlib.suppress(OSError, HTTPException):
        via = await proxied(endpoint.address)
        return await asyncio.to_thread(metrics_of, endpoint.address, timeout_s, tls, via)
    return {}


def _quota_risk(metrics: dict[str, str]) -> str:
    quota = float(metrics.get(_QUOTA, 0))
    size = float(metrics.get("etcd_mvcc_db_total_size_in_bytes", 0))
    if 0 < quota < size + HEADROOM_BYTES:
        return (
            f"it uses {size:,.0f} of {quota:,.0f} bytes, and a cluster that exceeds its quota "
            "rejects writes until its alarm is disarmed. Compact and defragment the member"
        )
    return ""


def _compaction_risk(metrics: dict[str, str]) -> str:
    """A member does not report its mode of compaction, so any compaction counts."""
    if float(metrics.get("etcd_debugging_mvcc_compact_revision", 0)) > 0:
        return (
            "its history has been compacted before. If it keeps a fixed number of revisions, the "
            "test's writes displace those of your keys. Use a cluster that nothing else uses"
        )
    return ""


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
