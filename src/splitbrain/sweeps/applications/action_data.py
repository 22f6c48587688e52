"""The directory ``{data}`` of an action's command, and the link that makes its changes calls."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Iterable, Mapping
from typing import Final

from splitbrain.substrates.proxy import LinkSpec
from splitbrain.substrates.proxy.client import Proxies
from splitbrain.substrates.real.testbed import RunFiles
from splitbrain.sweeps.applications.application import ProgramFiles
from splitbrain.sweeps.applications.directories import read_directory
from splitbrain.sweeps.calls import CLIENT, FILES
from splitbrain.systems.stack.saved_data import clear_directory

DATA: Final = "data"
"""The placeholder of the directory."""
_LINK: Final = f"{CLIENT}->{FILES}"


class ActionData:
    """Belongs to one copy of the application, whose ``files`` remove it at the end."""

    links: Final = {_LINK: (CLIENT, FILES)}

    def __init__(self, files: RunFiles) -> None:
        self.directory = files.data(CLIENT)
        self._socket = f"{files.control(CLIENT)}.f"

    async def open(self, proxies: Proxies, shared: Iterable[str]) -> Mapping[str, object]:
        """Return the arguments for a tracer that also reports changes in the ``shared`` directories."""
        await asyncio.to_thread(os.makedirs, self.directory)
        await proxies.open(
            [LinkSpec(name=_LINK, port=0, files=self._socket, has_logs=False)], 0
        )
        roots = dict.fromkeys(map(os.path.realpath, (self.directory, *shared)), "")
        return {"address": self._socket, "roots": roots, "ignored": []}

    async def reset(self) -> None:
        await asyncio.to_thread(clear_directory, self.directory)

    async def read(self) -> ProgramFiles:
        return ProgramFiles(await asyncio.to_thread(read_directory, self.directory), DATA)
