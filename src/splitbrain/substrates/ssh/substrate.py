"""The substrate ``ssh``: each node runs on its own host, reached by SSH."""

from __future__ import annotations

import asyncio
import functools
import importlib.util
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from splitbrain.contracts.fault import Fault
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.testbed import RunInfo
from splitbrain.errors import HostError
from splitbrain.substrates.real.node import LIMITS_NEED
from splitbrain.substrates.real.testbed import RealSubstrate, RealTestbed
from splitbrain.substrates.ssh.hosts import Entry, SshOptions

if TYPE_CHECKING:
    from splitbrain.substrates.ssh.access import Limitations

_PARAMIKO_NEED = "the package paramiko: pip install 'splitbrain[ssh]'"


def _has_paramiko() -> bool:
    try:
        import paramiko  # noqa: F401
    except ImportError:
        return False
    return True


class SshSubstrate(RealSubstrate):
    """Your own hosts, reached by SSH; link faults act on packets.

    Which faults are possible depends on the hosts of a test: ``impossible`` asks them.
    """

    name = "ssh"

    def __init__(self, *, asks: bool = True) -> None:
        self._asks_hosts = asks

    def unasked(self) -> SshSubstrate:
        """A substrate for dry runs: connects to no host, and assumes that every fault is possible."""
        return SshSubstrate(asks=False)

    @property
    def missing_here(self) -> Mapping[Fault, str]:
        """The other faults, and how to make each possible."""
        if not _has_paramiko():
            return dict.fromkeys(Fault, _PARAMIKO_NEED)
        return dict.fromkeys((Fault.CPU, Fault.OOM), LIMITS_NEED)

    def impossible(self, spec: TestSpec) -> Mapping[Fault, str]:
        """The faults that are not possible on these hosts, as their agents report; cached.

        Raises:
            RequestError: an option of the substrate is malformed.
            HostError: a host cannot be reached, or another run uses it.
        """
        hosts = SshOptions.from_spec(spec).hosts_of(spec.nodes)
        return _host_limitations(hosts).missing if self._asks_hosts and _has_paramiko() else {}

    def why_no_mounts(self, spec: TestSpec) -> str | None:
        """Why programs cannot have disks with faults on these hosts; None if they can."""
        if not self._asks_hosts or not _has_paramiko():
            return None
        if importlib.util.find_spec("mfusepy") is None:
            return "the package mfusepy is missing: pip install 'splitbrain[power]'"
        return (
            _host_limitations(SshOptions.from_spec(spec).hosts_of(spec.nodes)).no_mounts or None
        )

    async def _testbed(self, run: RunInfo) -> RealTestbed[Any]:
        options = SshOptions.from_spec(run.spec)
        if not _has_paramiko():
            raise HostError(f"--on ssh needs {_PARAMIKO_NEED}")
        from splitbrain.substrates.ssh.testbed import SshTestbed

        return SshTestbed(run, options)


@functools.cache
def _host_limitations(hosts: tuple[Entry, ...]) -> Limitations:
    from splitbrain.substrates.ssh.access import limitations

    return asyncio.run(limitations(hosts))
