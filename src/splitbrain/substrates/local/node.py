"""A node of ``local``: a process that listens on the loopback."""

from __future__ import annotations

from collections.abc import Mapping

from splitbrain.contracts.testbed import Program, RunInfo
from splitbrain.substrates.real.process import ProcessHost, ProcessInstance
from splitbrain.substrates.real.testbed import HOST, ReservedPort, RunFiles


class LocalHost(ProcessHost):
    """The host of one node.

    Args:
        ports: its reserved ports by name; that of the node's address has an empty name.
    """

    def __init__(
        self, name: str, ports: Mapping[str, ReservedPort], files: RunFiles, run: RunInfo
    ) -> None:
        addresses = {port: f"{HOST}:{reserved.number}" for port, reserved in ports.items()}
        super().__init__(name, files.paths(name, addresses.pop(""), addresses), run)
        self._ports = ports

    async def launch(self, program: Program, environment: Mapping[str, str]) -> ProcessInstance:
        """Start the program, unless another program uses its ports."""
        for port in self._ports.values():
            port.check_free(self.name)
        return await super().launch(program, environment)
