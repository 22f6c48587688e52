"""The system ``tikv``: a cluster that runs already, given by ``--endpoints``, with our client.

splitbrain does not control its processes, so it injects no faults: cause them yourself while the test
runs.  The stores do not show their records, and replicas are not compared: the invariants that need
these are listed as not checked.

    splitbrain run bank --system tikv --endpoints 10.0.0.1:2379,10.0.0.2:2379
"""

from __future__ import annotations

from splitbrain.contracts.shared_options import RunOptions
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.system import RunningSystem, System
from splitbrain.contracts.testbed import Testbed
from splitbrain.env import Pacer
from splitbrain.env.random import Random
from splitbrain.errors import RequestError
from splitbrain.systems.endpoints import addresses_in
from splitbrain.systems.existing_system import refuse_faults
from splitbrain.systems.tikv.options import TikvOptions

_OP_TIMEOUT_S = 5.0
_DISCOVERY_S = 5.0


OPTIONS = TikvOptions.declarations()


def endpoints_of(spec: TestSpec) -> tuple[str, ...]:
    """The addresses of PD.

    Raises:
        RequestError: there are none, or one is invalid.
    """
    from splitbrain.cluster.connection import is_address

    addresses = addresses_in(RunOptions.of(spec).endpoints or "")
    for address in addresses:
        if not is_address(address):
            raise RequestError(f"--endpoints {address!r}: write it as HOST:PORT")
    if not addresses:
        raise RequestError("--system tikv needs --endpoints HOST:PORT,...: addresses of its PD")
    return addresses


class Tikv(System):
    """A TiKV cluster that runs already, given by --endpoints; no faults."""

    name = "tikv"
    takes_endpoints = True
    vocabularies = frozenset({"kv", "txn"})
    election_s = 10.0
    """TiKV's raft-election-timeout as shipped."""

    def default_op_timeout_s(self, spec: TestSpec) -> float:
        return _OP_TIMEOUT_S

    def validate(self, spec: TestSpec) -> None:
        """Refuse tests that need control over the cluster.

        Raises:
            RequestError: no addresses, or another substrate than ``local``.
            Unsupported: faults.
        """
        endpoints_of(spec)
        options = TikvOptions.of(spec)
        if options.ca is None and (options.cert, options.key) != (None, None):
            raise RequestError(
                "options cert and key go with ca, the certificate of the "
                "authority that signed them"
            )
        refuse_faults(spec)

    async def start(
        self, spec: TestSpec, testbed: Testbed, random: Random, pacer: Pacer
    ) -> RunningSystem:
        """Find the cluster.

        Raises:
            HostError: no PD answers.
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
