"""The ``tikv`` system: an existing cluster (``--endpoints``), tested with splitbrain's own client.

Except on Kubernetes, splitbrain injects no faults into the cluster. You can cause faults
yourself while the test runs. The stores do not expose their internal records, and replicas are not
compared. Invariants that depend on these are listed as not checked.

    splitbrain run bank --system tikv --endpoints 10.0.0.1:2379,10.0.0.2:2379
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from splitbrain.contracts.declarations import Driver, Timeouts
from splitbrain.contracts.deployment import Deployment
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.system import SystemUnderTest
from splitbrain.contracts.variation import OnlyIf, Variations
from splitbrain.env.random import Random
from splitbrain.errors import RequestError
from splitbrain.harness.setup import LoopPacer
from splitbrain.systems.endpoints import Endpoint
from splitbrain.systems.tikv.options import TikvOptions

if TYPE_CHECKING:
    from splitbrain.systems.tikv.sessions import TikvSessions

_OP_TIMEOUT_S = 5.0
_DISCOVERY_S = 5.0


def endpoints_of(spec: TestSpec) -> tuple[str, ...]:
    """Return the addresses of PD.

    Raises:
        RequestError: there is no address, or an address is invalid.
    """
    from splitbrain.cluster.connection import is_address

    addresses = Endpoint.addresses(spec, remedy="pass only HOST:PORT")
    for address in addresses:
        if not is_address(address):
            raise RequestError(
                f"invalid address {address!r} in --endpoints: expected HOST:PORT"
            )
    if not addresses:
        raise RequestError(
            "--system tikv requires the addresses of the cluster's placement driver (PD), "
            "but none were given. Add --endpoints HOST:PORT,...",
            setting="system",
        )
    return addresses


class TikvDeployment(Deployment):
    _sessions: TikvSessions | None = None

    async def check_servers(self) -> None:
        """Discover the cluster through PD."""
        from splitbrain.cluster.connection import discover
        from splitbrain.env.grpc_channels import Tls
        from splitbrain.systems.tikv.sessions import TikvSessions

        spec, pacer = self.spec, LoopPacer(self.testbed)
        options, tls = TikvOptions.of(spec), None
        if options.ca is not None:
            tls = Tls(ca=options.ca, cert=options.cert or "", key=options.key or "")
        cluster = await discover(endpoints_of(spec), pacer, _DISCOVERY_S, tls)
        random = Random(spec.seed).child("system")
        self._sessions = TikvSessions(spec, random, pacer, cluster, self.timeout_s)
        await self._sessions.ready()

    async def create_namespace(self) -> None:
        """Do nothing, because the sessions add their own prefix."""

    async def drop_namespace(self) -> None:
        """Leave the keys in place."""

    async def open_session(self, node: str, vocabulary: str) -> Any:
        assert self._sessions is not None
        return await (self._sessions.txn if vocabulary == "txn" else self._sessions.kv)(node)

    async def server_version(self, node: str) -> str:
        assert self._sessions is not None
        return ", ".join(dict.fromkeys(await self._sessions.server_versions()))

    async def close(self) -> None:
        if self._sessions is not None:
            await self._sessions.stop()


class TikvSystem(SystemUnderTest):
    """An existing TiKV cluster (--endpoints), tested without faults."""

    name = "tikv"
    vocabularies = frozenset({"kv", "txn"})
    election_s = 10.0
    """TiKV's default Raft election timeout."""
    driver = Driver(timestamps=True, proxied=False)
    options = TikvOptions
    Deployment = TikvDeployment
    variations = Variations(
        client_options={
            "lock-ttl-ms": OnlyIf(lambda spec: spec.vocabulary == "txn", 100, 500),
        },
    )

    def timeouts(self, spec: TestSpec) -> Timeouts:
        return Timeouts(election_s=self.election_s, operation_s=_OP_TIMEOUT_S)

    def validate(self, spec: TestSpec) -> None:
        endpoints_of(spec)
        options = TikvOptions.of(spec)
        if options.ca is None and (options.cert, options.key) != (None, None):
            raise RequestError(
                "the 'cert' and 'key' options require the 'ca' option. Set it to the certificate "
                "file of the CA that signed the servers' certificates"
            )


SYSTEMS = {"tikv": TikvSystem}
