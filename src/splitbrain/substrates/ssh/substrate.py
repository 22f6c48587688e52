"""The ``ssh`` substrate, which runs each node on a separate host over SSH."""

from __future__ import annotations

import asyncio
import functools
import importlib.util
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, final

from splitbrain.contracts.fault import Fault
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.substrate_capabilities import FindsNodes, QueriesHosts
from splitbrain.contracts.testbed import RunInfo
from splitbrain.env.install_hints import missing_package
from splitbrain.errors import HostError
from splitbrain.substrates.clocks.client import Problems, impossible_faults
from splitbrain.substrates.real.node import LIMITS_UNSUPPORTED
from splitbrain.substrates.real.testbed import RealSubstrate, RealTestbed
from splitbrain.substrates.ssh.hosts import Entry, SshOptions, split_hosts

if TYPE_CHECKING:
    from splitbrain.substrates.ssh.access import Limitations


def _paramiko_missing() -> str:
    return missing_package("paramiko", "splitbrain[ssh]")


def _has_paramiko() -> bool:
    try:
        import paramiko  # noqa: F401
    except ImportError:
        return False
    return True


@final
class SshSubstrate(RealSubstrate, FindsNodes, QueriesHosts):
    """Runs nodes on your own hosts over SSH, and injects network faults at the packet level.

    The available faults depend on a test's hosts, which ``impossible`` queries.
    """

    name = "ssh"
    nodes_noun = "hosts"

    def __init__(self, *, asks: bool = True) -> None:
        self._queries_hosts = asks

    def unasked(self) -> SshSubstrate:
        """Return a substrate for dry runs, which never connects and assumes that all faults work."""
        return SshSubstrate(asks=False)

    def existing_nodes(self, options: Mapping[str, Any]) -> tuple[str, ...] | None:
        hosts = SshOptions.given(options).hosts
        if hosts is None:
            return None
        return tuple(entry.name for entry in split_hosts(hosts))

    @property
    def missing_here(self) -> Mapping[Fault, str]:
        """The faults that are unavailable regardless of the hosts, each with a remedy."""
        if not _has_paramiko():
            return dict.fromkeys(Fault, _paramiko_missing())
        return dict.fromkeys((Fault.CPU, Fault.OOM), LIMITS_UNSUPPORTED)

    def impossible(self, spec: TestSpec) -> Mapping[Fault, str]:
        """Return the faults that the test's hosts cannot inject. The result is cached.

        Raises:
            RequestError: a substrate option is invalid.
            HostError: a host is unreachable, or is being used by another run.
        """
        hosts = SshOptions.from_spec(spec).hosts_of(spec.nodes)
        return (
            _host_limitations(hosts).missing if self._queries_hosts and _has_paramiko() else {}
        )

    def why_no_mounts(self, spec: TestSpec) -> str | None:
        """Return the reason why lossy disks cannot be mounted on the hosts, or None if they can."""
        if not self._queries_hosts or not _has_paramiko():
            return None
        if importlib.util.find_spec("mfusepy") is None:
            return missing_package("mfusepy", "splitbrain[power]")
        return (
            _host_limitations(SshOptions.from_spec(spec).hosts_of(spec.nodes)).no_mounts or None
        )

    def impossible_clock_faults(self, spec: TestSpec) -> Mapping[Fault, str]:
        """Return the clock faults that are unavailable on at least one of the hosts."""
        if not self._queries_hosts or not _has_paramiko():
            return {}
        return {
            fault: f"host {host.destination}: {reason}"
            for host in SshOptions.from_spec(spec).hosts_of(spec.nodes)
            for fault, reason in impossible_faults(spec, _clock_problems(host)).items()
        }

    async def _testbed(self, run: RunInfo) -> RealTestbed[Any]:
        options = SshOptions.from_spec(run.spec)
        if not _has_paramiko():
            raise HostError(_paramiko_missing())
        from splitbrain.substrates.ssh.testbed import SshTestbed

        return SshTestbed(run, options)


@functools.cache
def _host_limitations(hosts: tuple[Entry, ...]) -> Limitations:
    from splitbrain.substrates.ssh.access import limitations

    return asyncio.run(limitations(hosts))


@functools.cache
def _clock_problems(host: Entry) -> Problems:
    from splitbrain.substrates.ssh.access import clock_problems

    return asyncio.run(clock_problems(host))
