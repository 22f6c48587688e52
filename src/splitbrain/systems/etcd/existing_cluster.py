"""A cluster that runs before and after the test, given by ``--endpoints``."""

from __future__ import annotations

from typing import Final

import grpc

import splitbrain.systems.etcd.etcd_pb2 as pb
from splitbrain.contracts.spec import TestSpec
from splitbrain.env.grpc_channels import Tls
from splitbrain.errors import Definite, HostError, RequestError, Undetermined
from splitbrain.systems.endpoints import Endpoint, endpoints_of, secret_of
from splitbrain.systems.etcd.member import Access, Member
from splitbrain.systems.etcd.session import KvSession, end_of
from splitbrain.systems.etcd.sessions import Sessions, status_of
from splitbrain.systems.existing_system import ExistingSystem

_PORT: Final = 2379
_USER: Final = "ETCDCTL_USER"
"""Of ``etcdctl``: a name, or NAME:PASSWORD."""


class Cluster(Sessions, ExistingSystem):
    """See ``contracts.system.RunningSystem``."""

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
        """Log in at every member, and check that all belong to one cluster.

        Raises:
            HostError: they do not; or a member is too old, does not answer or refuses the login.
        """
        await super().ready()
        if len(self._clusters) > 1:
            raise HostError(
                f"--endpoints: {' and '.join(self._clusters.values())} are members of "
                "different clusters; give the members of one cluster"
            )

    async def _connect(self, endpoint: Endpoint) -> KvSession:
        member = self._member_at(endpoint)
        try:
            status = await status_of(member, endpoint.address)
            await member.ask(pb.RangeRequest(key=self.prefix.encode()))
        except (HostError, Definite, Undetermined) as error:
            await member.close()
            if isinstance(error, Definite) and error.code == "no-login":
                raise HostError(
                    f"{endpoint.address}: {error.detail}; name the user in the URL, "
                    f"http://USER@{endpoint.address}, and give the password by ETCD_PASSWORD"
                ) from None
            raise
        self._clusters[status.header.cluster_id] = endpoint.address
        return KvSession(member, serializable=False)

    async def _clear(self, endpoint: Endpoint, prefix: str) -> None:
        member = self._member_at(endpoint)
        try:
            first, last = prefix.encode(), end_of(prefix)
            await member.ask(pb.DeleteRangeRequest(key=first, range_end=last))
        finally:
            await member.close()


def members_of(spec: TestSpec) -> tuple[Endpoint, ...]:
    """The members of ``--endpoints``; none if the test starts its own."""
    return endpoints_of(spec, {"http": _PORT, "https": _PORT})


def access_of(endpoint: Endpoint, timeout_s: float) -> Access:
    """How to connect to a member, with the password from the environment.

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
            f"--endpoints {endpoint.address}: certfile and keyfile go with cafile, the "
            "certificate of the authority that signed the members'"
        )
    return grpc.ssl_channel_credentials()
