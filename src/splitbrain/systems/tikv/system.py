"""The ``tikv`` system: an existing cluster (``--endpoints``), tested with splitbrain's own client.

splitbrain does not control the cluster's processes, so it injects no faults. You can cause faults
yourself while the test runs. The stores do not expose their internal records, and replicas are not
compared. Invariants that depend on these are listed as not checked.

    splitbrain run bank --system tikv --endpoints 10.0.0.1:2379,10.0.0.2:2379
"""

from __future__ import annotations

from collections.abc import Mapping

from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.system import RunningSystem, System
from splitbrain.contracts.testbed import Testbed
from splitbrain.contracts.variation import OnlyIf, Values
from splitbrain.env import Pacer
from splitbrain.env.random import Random
from splitbrain.errors import RequestError
from splitbrain.systems.endpoints import addresses_of
from splitbrain.systems.existing_system import reject_faults
from splitbrain.systems.tikv.options import TikvOptions

_OP_TIMEOUT_S = 5.0
_DISCOVERY_S = 5.0


OPTIONS = TikvOptions.declarations()


def endpoints_of(spec: TestSpec) -> tuple[str, ...]:
    """Return the addresses of PD.

    Raises:
        RequestError: there is no address, or an address is invalid.
    """
    from splitbrain.cluster.connection import is_address

    addresses = addresses_of(spec, remedy="pass only HOST:PORT")
    for address in addresses:
        if not is_address(address):
            raise RequestError(
                f"invalid address {address!r} in --endpoints: expected HOST:PORT"
            )
    if not addresses:
        raise RequestError(
            "--system tikv requires the addresses of the cluster's placement driver (PD), "
            "but none were given. Add --endpoints HOST:PORT,..."
        )
    return addresses


class Tikv(System):
    """An existing TiKV cluster (--endpoints), tested without faults."""

    name = "tikv"
    takes_endpoints = True
    vocabularies = frozenset({"kv", "txn"})
    election_s = 10.0
    """TiKV's default Raft election timeout."""
    hunt_client_options: Mapping[str, Values] = {
        "lock-ttl-ms": OnlyIf(lambda spec: spec.vocabulary == "txn", 100, 500),
    }

    def default_op_timeout_s(self, spec: TestSpec) -> float:
        return _OP_TIMEOUT_S

    def validate(self, spec: TestSpec) -> None:
        """Reject tests that require control of the cluster.

        Raises:
            RequestError: no address was given, or the substrate is not ``local``.
            Unsupported: the test requests faults.
        """
        endpoints_of(spec)
        options = TikvOptions.of(spec)
        if options.ca is None and (options.cert, options.key) != (None, None):
            raise RequestError(
                "the 'cert' and 'key' options require the 'ca' option. Set it to the certificate "
                "file of the CA that signed the servers' certificates"
            )
        reject_faults(spec)

    async def start(
        self, spec: TestSpec, testbed: Testbed, random: Random, pacer: Pacer
    ) -> RunningSystem:
        """Discover the cluster through PD.

        Raises:
            HostError: no PD member responds.
            RequestError: a TLS file is invalid.
        """
        from splitbrain.cluster.connection import discover
        from splitbrain.env.grpc_channels import Tls
        from splitbrain.systems.tikv.running import RunningTikv

        options, tls = TikvOptions.of(spec), None
        if options.ca is not None:
            tls = Tls(ca=options.ca, cert=options.cert or "", key=options.key or "")
        cluster = await discover(endpoints_of(spec), pacer, _DISCOVERY_S, tls)
        return RunningTikv(spec, random, pacer, cluster, self.op_timeout_s(spec))


SYSTEMS = {"tikv": Tikv}
