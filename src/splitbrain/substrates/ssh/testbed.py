"""The testbed of ``ssh``: one host for each node."""

from __future__ import annotations

import asyncio

from splitbrain.contracts.testbed import RunInfo
from splitbrain.errors import HostError
from splitbrain.substrates.addresses import PORT
from splitbrain.substrates.packets.testbed import PacketTestbed
from splitbrain.substrates.real.testbed import gather_all
from splitbrain.substrates.ssh.host import SshHost
from splitbrain.substrates.ssh.hosts import Entry, SshOptions
from splitbrain.substrates.ssh.install import Installer


class SshTestbed(PacketTestbed[SshHost]):
    """See ``contracts.testbed.Testbed``."""

    def __init__(self, run: RunInfo, options: SshOptions) -> None:
        super().__init__(run, keep_data=options.keep_data)
        self._options = options
        self._hosts: list[SshHost] = []

    async def _open(self) -> None:
        """Connect to all hosts, claim them, and make the links between them."""
        installer = Installer()

        async def connect(entry: Entry) -> None:
            self._hosts.append(
                await SshHost.open(
                    entry,
                    installer=installer,
                    run=self.run,
                    parent=self._options.remote_dir,
                    port=self._options.port or PORT,
                    files=self.files,
                )
            )

        entries = self._options.hosts_of(self.run.spec.nodes)
        await gather_all(connect(entry) for entry in entries)
        self._hosts.sort(key=lambda host: entries.index(host.entry))
        addresses = [host.ip for host in self._hosts]
        for host in self._hosts:
            if not host.ip or addresses.count(host.ip) > 1:
                what = f"the address {host.ip} of another node" if host.ip else "no IPv4"
                raise HostError(
                    f"host {host.entry.destination} has {what}: link faults go by address; set "
                    "address=IP in the hosts file to the address at which the others reach it"
                )
        for host in self._hosts:
            self.add(host)
        await gather_all(host.claim(self.files.log("agents")) for host in self._hosts)
        await gather_all(host.check_programs(self.run.needs) for host in self._hosts)
        facts = {host.name: host.access.facts for host in self._hosts}
        self.make_net(
            {name: host_facts.client for name, host_facts in facts.items()},
            # Hosts with the same boot id, such as containers, share a clock.
            same_clock=len({host_facts.boot for host_facts in facts.values()}) == 1,
            exempt_ports=sorted({host_facts.ssh_port for host_facts in facts.values()}),
        )
        await asyncio.gather(
            *(self.net.set_up_agent(it.name) for it in self._hosts if it.agent)
        )
        self._report_clocks()
        self.start_event_reader()

    def _report_clocks(self) -> None:
        """Write an event for each host: the difference between its monotonic clock and ours."""
        for host in self._hosts:
            self.run.events(
                {
                    "kind": "host-clock",
                    "time_ns": self.time_ns(),
                    "node": host.name,
                    "ahead_ns": host.supervisor.ahead_ns,
                    "doubt_ns": host.supervisor.clock_error_ns,
                }
            )

    async def _clean_hosts(self) -> None:
        try:
            if self._options.keep_data:
                await gather_all(
                    host.fetch_data(self.files.data(host.name)) for host in self._hosts
                )
            if self._event_task is not None:
                # How much the difference has changed shows how precise the times are.
                await gather_all(host.supervisor.compare_clocks() for host in self._hosts)
                self._report_clocks()
        finally:
            await gather_all(host.clean_up() for host in self._hosts)

    async def _disconnect(self) -> None:
        await gather_all(host.close() for host in self._hosts)
