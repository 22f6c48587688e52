"""An application without services, which consists of the command of the test's action."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from pathlib import Path

from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.testbed import Journal, RunInfo
from splitbrain.env.random import Random
from splitbrain.errors import RequestError
from splitbrain.substrates.proxy.client import Proxies
from splitbrain.substrates.real.testbed import RunFiles
from splitbrain.sweeps.applications.action_data import DATA, ActionData
from splitbrain.sweeps.applications.application import (
    Bypass,
    ProgramFiles,
    StopPolicy,
    SweptProcess,
    SweptServer,
)
from splitbrain.sweeps.applications.clock import SharedClock
from splitbrain.sweeps.applications.replicas import Replicas
from splitbrain.sweeps.calls import CLIENT
from splitbrain.sweeps.remarks import Remark
from splitbrain.systems.stack.running import Starter


class StandaloneApplication:
    """Implements ``SweptApplication``. It has no nodes, so no method gets the name of one."""

    proxies: Proxies
    action_files: Mapping[str, object] | None = None
    programs: tuple[str, ...] = ()
    servers: Mapping[str, SweptServer] = {}
    replicas: Mapping[str, Replicas] = {}
    ports: Collection[int] = ()
    protected = passive = given_data = frozenset[str]()
    _files: RunFiles
    _data: ActionData

    def __init__(self) -> None:
        self.clock = SharedClock("nothing works in the background")
        self.services: Mapping[str, tuple[str, ...]] = {}
        self.links: Mapping[str, tuple[str, str]] = ActionData.links
        self.spec = TestSpec(workload="register", system="command", substrate="local", nodes=())

    async def open(self, directory: Path, label: str, journal: Journal) -> None:
        run = RunInfo(
            spec=self.spec,
            directory=str(directory),
            label=label,
            random=Random(0),
            journal=journal,
            events=lambda _: None,
        )
        self._files = RunFiles(run)
        self._data = ActionData(self._files)
        self.proxies = await Proxies.start(run, self._files.log("proxies"))
        self.action_files = await self._data.open(self.proxies, ())

    async def start(self, starter: Starter, *, may_preload: bool) -> None:
        await self._data.reset()

    async def close(self) -> None:
        try:
            if hasattr(self, "proxies"):
                await self.proxies.close()
        finally:
            if hasattr(self, "_files"):
                self._files.remove(keep_data=False)

    async def read_files(self, node: str) -> ProgramFiles:
        assert node == CLIENT
        return await self._data.read()

    def value(self, placeholder: str) -> str:
        if placeholder != DATA:
            raise RequestError(
                f"{{{placeholder}}} names a service, but the sweep has none. Pass a stack with "
                f"--load, or write {{{{{placeholder}}}}} for a literal {{{placeholder}}}"
            )
        return self._data.directory

    def trace(self, *, is_enabled: bool) -> None:
        pass

    async def stop(self) -> None:
        pass

    def has_tracer(self) -> bool:
        return False

    def describe_wait(self) -> str:
        return ""

    def server_urls(self) -> Mapping[str, str]:
        return {}

    def environment(self) -> Mapping[str, str]:
        return {}

    async def is_busy(self, nodes: Collection[str]) -> bool:
        return False

    async def bypasses(self) -> Collection[Bypass]:
        return ()

    def remarks(self) -> Sequence[Remark]:
        return ()

    def node(self, name: str) -> SweptProcess:
        raise KeyError(name)

    def ready_s(self, node: str) -> float:
        raise KeyError(node)

    async def is_listening(self, node: str, *, is_migrating: bool = False) -> bool | None:
        raise KeyError(node)

    async def send_stop_signal(self, node: str) -> StopPolicy:
        raise KeyError(node)
