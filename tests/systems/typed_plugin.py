"""A correct plugin with type annotations. ``test_typing.py`` runs it, and plants mistakes in it."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable

import splitbrain as sb
from splitbrain import protocols


class Client:
    def __init__(self, data: dict[str, object]) -> None:
        self.data = data

    async def get(self, key: str) -> object:
        await asyncio.sleep(0.001)
        return self.data.get(key)

    async def put(self, key: str, value: object) -> None:
        self.data[key] = value


class Store(sb.SystemUnderTest):
    release = "1.2"
    faults = sb.FaultModel(())

    class Deployment(
        sb.Deployment["Store"],
        protocols.Launch,
        protocols.Sessions,
        protocols.Readiness,
        protocols.LeaderCheck,
        sb.protocols.ServerVersion,
        protocols.AppliedSettings,
    ):
        def __init__(self) -> None:
            self.data: dict[str, object] = {}

        async def launch(self, start: Callable[[Iterable[str]], Awaitable[None]]) -> None:
            pass

        async def open_session(self, node: str, vocabulary: str) -> Client:
            return Client(self.data)

        async def is_ready(self, node: str) -> bool:
            return True

        async def is_leader(self, name: str) -> bool:
            return name == "n1"

        async def server_version(self, node: str) -> str:
            return f"Store {self.system.release}"

        async def applied_settings(self, node: str) -> list[sb.Setting]:
            return []


class Blocking(sb.Deployment[Store], protocols.Readiness, protocols.Membership):
    """Ordinary methods can take the place of ``async`` ones."""

    def is_ready(self, node: str) -> bool:
        return self.system.election_s > 0

    def members(self, node: str) -> set[str]:
        return set()

    def remove_node(self, node: str, via: str) -> None:
        pass

    @sb.operation(start_first=True)
    def add_node(self, node: str, via: str) -> None:
        pass

    def close(self) -> None:
        pass


class ShopDeployment(sb.SqlDeployment["Shop"], protocols.Leaders):
    def leaders(self) -> list[str]:
        return [self.system.primary]


class Shop(sb.SqlDatabase):
    primary = "n1"
    Deployment = ShopDeployment


class Unchecked(sb.SqlDeployment):
    """A deployment without a type argument or protocols, as earlier releases had."""

    async def is_ready(self, node: str) -> bool:
        return await super().is_ready(self.system.anything)

    async def server_version(self, node: str) -> str:
        return await super().server_version(node)

    async def close(self) -> None:
        await asyncio.create_task(super().close())


class Annotated(sb.Deployment):
    system: Store


SYSTEMS = {"store": Store}
