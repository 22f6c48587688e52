"""The running etcd cluster, either started by the test or given with ``--endpoints``."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Mapping, Sequence
from functools import partial
from http.client import HTTPException
from typing import Any, Final

import grpc

import splitbrain.systems.etcd.etcd_pb2 as pb
from splitbrain.contracts.clients import DriverOptions
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.testbed import Inhabited, Testbed
from splitbrain.contracts.workload import Transactions
from splitbrain.env.grpc_channels import Tls
from splitbrain.errors import Definite, HostError, RequestError, Undetermined
from splitbrain.substrates.addresses import split_address
from splitbrain.systems.endpoints import Endpoint, endpoints_of, secret_of, tls_of
from splitbrain.systems.etcd.member import Access, Member
from splitbrain.systems.etcd.metrics import metrics_of
from splitbrain.systems.etcd.session import KvSession, LockSession, TxnSession, end_of
from splitbrain.systems.etcd.settings import PEER, EtcdOptions, numbers_of, peer_url
from splitbrain.systems.etcd.watch import WatchSession
from splitbrain.systems.existing_system import ExistingSystem, reads_own_node
from splitbrain.systems.program import (
    ON_THIS_MACHINE,
    Prefixed,
    ProgramSystem,
    Running,
    program_on,
)
from splitbrain.systems.sessions import closing
from splitbrain.systems.side_effects import (
    HEADROOM_BYTES,
    allows_side_effects,
    side_effect_error,
)

_MIN_VERSION: Final = (3, 3)
"""The first version that can compare ranges. Without that, a transaction would miss new keys."""


_PORT: Final = 2379
_USER: Final = "ETCDCTL_USER"
"""The variable that ``etcdctl`` uses. Its value is NAME or NAME:PASSWORD."""


_STATUS_TIMEOUT_S: Final = 0.5
_HEAD_START_S: Final = 3.0


class Sessions:
    """Opens sessions, each with its own connection to the member of its node.

    Attributes:
        prefix: prepended to every key.
        op_timeout_s: the timeout for one request.
    """

    test: TestSpec
    prefix: str
    op_timeout_s: float

    def member(self, node: str) -> Member:
        """Open a new connection to the node's member."""
        raise NotImplementedError

    async def settings(self) -> Mapping[str, str]:
        """Report the oldest version among the members."""
        versions = await self._versions()
        return {"version": min(versions, key=numbers_of)} if versions else {}

    async def server_versions(self) -> Sequence[str]:
        return [f"etcd {version}" for version in await self._versions()]

    async def version_on(self, node: str) -> str | None:
        async with closing(self.member(node)) as member:
            return f"etcd {(await status_of(member, node)).version}"

    async def _versions(self) -> list[str]:
        members = {node: self.member(node) for node in self.test.nodes}
        try:
            versions = [await _version_of(member, node) for node, member in members.items()]
        finally:
            for member in members.values():
                await member.close()
        return list(filter(None, versions))

    async def kv(self, node: str) -> Any:
        member = self.member(node)
        if DriverOptions.of(self.test).driver_retries:
            member.enable_retries()
        session = KvSession(member, serializable=reads_own_node(self.test))
        return Prefixed(session, self.prefix)

    async def txn(self, node: str) -> Transactions:
        return TxnSession(self.member(node), self.prefix)

    async def watch(self, node: str) -> Any:
        return Prefixed(WatchSession(self.member(node), EtcdOptions.of(self.test)), self.prefix)

    async def lock(self, node: str) -> Any:
        lease_s = EtcdOptions.of(self.test).lease_s
        session = LockSession(self.member(node), timeout_s=self.op_timeout_s, lease_s=lease_s)
        return Prefixed(session, self.prefix)


async def status_of(member: Member, place: str) -> pb.StatusResponse:
    """Return the status of a member.

    Raises:
        HostError: the member's version is too old.
        Definite: the member is unreachable.
        Undetermined: the request timed out, or the connection was lost.
    """
    status: pb.StatusResponse = await member.ask(pb.StatusRequest(), leaderless=True)
    if numbers_of(status.version) < _MIN_VERSION:
        min_version = ".".join(map(str, _MIN_VERSION))
        raise HostError(
            f"{place} runs etcd {status.version}, but splitbrain requires {min_version} or "
            "later"
        )
    return status


async def _version_of(member: Member, place: str) -> str:
    """Return a member's version, or "" if its release reports it only to the root role."""
    try:
        return (await status_of(member, place)).version
    except (Definite, Undetermined) as error:
        if error.detail.endswith("permission denied"):
            return ""
        raise


async def start_first_member(system: ProgramSystem, spec: TestSpec, testbed: Testbed) -> None:
    """Start the member that the others contact first, and wait briefly until it responds.

    A new member queries its peers in the order of their URLs, and waits a second for each one that
    is itself still querying. Members that all start at once would therefore wait for each other.
    """
    if spec.substrate not in ON_THIS_MACHINE:
        return
    node = min(testbed.nodes.values(), key=peer_url)
    await node.start(program_on(system, spec, testbed, node.name))

    async def responds() -> bytes:
        reader, writer = await asyncio.open_connection(*split_address(node.ports[PEER]))
        with contextlib.closing(writer):
            writer.write(b"GET /members HTTP/1.1\r\nHost: etcd\r\n\r\n")
            return await reader.readline()

    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(_HEAD_START_S):
            await Running(system, spec, testbed).wait_until(responds)


class Started(Sessions, Running):
    """A cluster that the test started."""

    def __init__(self, system: ProgramSystem, spec: TestSpec, testbed: Testbed) -> None:
        super().__init__(system, spec, testbed)
        self.test = spec
        self.prefix = testbed.key_prefix if isinstance(testbed, Inhabited) else ""
        self.op_timeout_s = system.op_timeout_s(spec)
        self._members = {
            name: self._member_at(name, _STATUS_TIMEOUT_S) for name in testbed.nodes
        }

    def member(self, node: str) -> Member:
        return self._member_at(node, self.op_timeout_s)

    def _member_at(self, node: str, timeout_s: float) -> Member:
        return Member(self._testbed.client_address(node), Access(timeout_s=timeout_s))

    async def ready(self) -> None:
        """Wait until every member serves a linearizable read, which requires a leader."""
        for node, member in self._members.items():
            await self.wait_until(partial(status_of, member, node))
            await self.wait_until(partial(member.ask, pb.RangeRequest(key=b"ready")))
        await self._verify_settings()

    async def primaries(self) -> Sequence[str]:
        terms = await asyncio.gather(*(self._leader_term(name) for name in self._members))
        terms_of_nodes = sorted(zip(terms, self._members, strict=True), reverse=True)
        return [name for term, name in terms_of_nodes if term]

    async def _leader_term(self, node: str) -> int:
        """Return the member's term if it is the leader, or 0 if it is not or does not respond."""
        try:
            status = await status_of(self._members[node], node)
        except (Definite, Undetermined):
            return 0
        return status.raft_term if status.leader == status.header.member_id else 0

    async def stop(self) -> None:
        for member in self._members.values():
            await member.close()
        if isinstance(self._testbed, Inhabited):
            await super().stop()
        else:
            # After SIGTERM, the leader waits for seconds to hand over to a member that is gone.
            await asyncio.gather(*(node.kill() for node in self._testbed.nodes.values()))


class Cluster(Sessions, ExistingSystem):
    """An existing cluster."""

    def __init__(self, spec: TestSpec, op_timeout_s: float) -> None:
        super().__init__(spec, members_of(spec), self._connect, self._clear)
        self.test = spec
        self.op_timeout_s = op_timeout_s
        self._clusters: dict[int, str] = {}

    def member(self, node: str) -> Member:
        return self._member_at(self.endpoints[node])

    def _member_at(self, endpoint: Endpoint) -> Member:
        return Member(endpoint.address, access_of(endpoint, self.op_timeout_s))

    async def ready(self) -> None:
        """Log in to every member, and check that they all belong to one cluster.

        Raises:
            HostError: the members belong to different clusters, or a member is too old, is
                almost full, does not respond or rejects the login.
        """
        await super().ready()
        if len(self._clusters) > 1:
            raise HostError(
                f"{' and '.join(self._clusters.values())} are members of different clusters. "
                "Pass only the members of one cluster to --endpoints."
            )
        if not allows_side_effects(self.test):
            for endpoint in self._servers():
                await self._reject_full_member(endpoint)

    async def _reject_full_member(self, endpoint: Endpoint) -> None:
        tls = tls_of(endpoint) if endpoint.scheme == "https" else None
        try:
            metrics = await asyncio.to_thread(
                metrics_of, endpoint.address, self.op_timeout_s, tls
            )
        except (OSError, HTTPException):  # the port may serve only gRPC
            return
        quota = float(metrics.get("etcd_server_quota_backend_bytes", 0))
        size = float(metrics.get("etcd_mvcc_db_total_size_in_bytes", 0))
        if 0 < quota < size + HEADROOM_BYTES:
            raise side_effect_error(
                endpoint.address,
                f"it uses {size:,.0f} of {quota:,.0f} bytes, and a cluster that exceeds its quota "
                "rejects writes until its alarm is disarmed. Compact and defragment the member",
            )

    async def _connect(self, endpoint: Endpoint) -> KvSession:
        member = self._member_at(endpoint)
        try:
            await _version_of(member, endpoint.address)
            response = await member.ask(pb.RangeRequest(key=self.prefix.encode()))
        except (HostError, Definite, Undetermined) as error:
            await member.close()
            if isinstance(error, Definite) and error.code == "no-login":
                raise HostError(
                    f"cannot log in to {endpoint.address}: {error.detail}. Put the user in "
                    f"the URL (http://USER@{endpoint.address}), and the password in "
                    "ETCD_PASSWORD."
                ) from None
            raise
        self._clusters[response.header.cluster_id] = endpoint.address
        return KvSession(member, serializable=False)

    async def _clear(self, endpoint: Endpoint, prefix: str) -> None:
        async with closing(self._member_at(endpoint)) as member:
            first, last = prefix.encode(), end_of(prefix)
            await member.ask(pb.DeleteRangeRequest(key=first, range_end=last))


def members_of(spec: TestSpec) -> tuple[Endpoint, ...]:
    """Return the members in ``--endpoints``, or nothing if the test starts its own cluster."""
    return endpoints_of(spec, {"http": _PORT, "https": _PORT})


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
        return Tls(ca=ca, cert=cert, key=key).credentials()
    if cert or key:
        raise RequestError(
            f"--endpoints {endpoint.address}: the URL sets certfile or keyfile, but not "
            "cafile. Set cafile to the certificate of the CA that signed the members' "
            "certificates"
        )
    return grpc.ssl_channel_credentials()
