"""An etcd cluster during a run. The methods import gRPC only when they are called."""

from __future__ import annotations

import asyncio
import contextlib
import json
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from email.utils import parsedate_to_datetime
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import msgspec

from splitbrain import (
    Deployment,
    FaultWording,
    Links,
    Node,
    Program,
    Setting,
    StandardOptions,
    encode_value,
    maintenance,
    reads_own_node,
)
from splitbrain.systems.common.http import request
from splitbrain.systems.common.pods import ROLE_TIMEOUT_S
from splitbrain.systems.common.sessions import closing
from splitbrain.systems.common.side_effects import HasCapacity
from splitbrain.systems.etcd.config import logged_settings
from splitbrain.systems.etcd.settings import (
    CONFIG_FILE,
    PEER,
    EtcdOptions,
    numbers_of,
    peer_url,
)

if TYPE_CHECKING:
    from splitbrain.systems.etcd.member import Member

_STATUS_TIMEOUT_S: Final = 0.5
_HEAD_START_S: Final = 3.0
_DATE_TIMEOUT_S: Final = 1.0
_STARTUP_LINES: Final = 1000


class EtcdDeployment(Deployment, HasCapacity):
    routes_connections = True

    def __init__(self) -> None:
        from splitbrain.systems.etcd.existing import members_of

        self._endpoints = {endpoint.url: endpoint for endpoint in members_of(self.spec)}
        self._monitors: dict[str, Member] = {}

    def _connect(self, node: str, timeout_s: float = 0) -> Member:
        from splitbrain.systems.etcd.existing import access_of
        from splitbrain.systems.etcd.member import Access, Member

        timeout_s = timeout_s or self.timeout_s
        if endpoint := self._endpoints.get(self.address(node)):
            return Member(endpoint.address, access_of(endpoint, timeout_s))
        return Member(self.address(node), Access(timeout_s=timeout_s))

    async def launch(self, start: Callable[[Iterable[str]], Awaitable[None]]) -> None:
        """Give a head start to the member that the others contact first.

        A new member queries its peers in the order of their URLs, and waits a second for each one
        that is itself still querying. Members that all start at once would wait for each other.
        """
        if self.spec.uses_local_programs:
            first = min(self.testbed.nodes.values(), key=peer_url)
            await start([first.name])
            query = partial(request, first.ports[PEER], "/members", _HEAD_START_S)
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(_HEAD_START_S):
                    await self.wait_until(query)
        await start(self.testbed.nodes)

    async def wait_ready(self) -> None:
        """Wait until every member serves a linearizable read, which requires a leader."""
        from splitbrain.systems.etcd.status import cluster_id, status_of

        for node in self.testbed.nodes:
            member = self._monitors[node] = self._connect(node, _STATUS_TIMEOUT_S)
            await self.wait_until(partial(status_of, member, node))
            await self.wait_until(partial(cluster_id, member, "ready"))

    async def check_servers(self) -> None:
        from splitbrain.systems.etcd.existing import check_members

        await check_members(self.spec, self.namespace, self.timeout_s)

    async def almost_full_servers(self) -> dict[str, str]:
        from splitbrain.systems.etcd.existing import almost_full_members

        return await almost_full_members(self.spec, self.timeout_s)

    async def open_session(self, node: str, vocabulary: str) -> Any:
        from splitbrain.systems.etcd.leases import LeaseSession
        from splitbrain.systems.etcd.session import KvSession, LockSession, TxnSession
        from splitbrain.systems.etcd.watch import WatchSession
        from splitbrain.systems.etcd.whole import WholeTxnSession

        member = self._connect(node)
        options = StandardOptions.of(self.spec)
        if vocabulary == "txn" and reads_own_node(self.spec):
            return TxnSession(member, self.namespace)
        if vocabulary == "txn":
            return WholeTxnSession(member, self.namespace)
        if vocabulary == "watch":
            return WatchSession(member, EtcdOptions.of(self.spec))
        if vocabulary == "leased-keys":
            return LeaseSession(member)
        if vocabulary == "lock":
            return LockSession(member, timeout_s=self.timeout_s, lease_s=options.lease_s)
        if options.driver_retries:
            member.enable_retries()
        return KvSession(member, serializable=reads_own_node(self.spec))

    async def replica_contents(self, node: str) -> Mapping[str, object]:
        from splitbrain.systems.etcd.contents import contents_of

        async with closing(self._connect(node)) as member:
            return await contents_of(member)

    async def drop_namespace(self) -> None:
        from splitbrain.systems.etcd.existing import delete_prefix

        async with closing(self._connect(self.spec.nodes[0])) as member:
            await delete_prefix(member, self.namespace)

    async def close(self) -> None:
        for member in self._monitors.values():
            await member.close()
        if not self.namespace:  # the members belong to this test
            # After SIGTERM, the leader waits for seconds to hand over to a member that is gone.
            await asyncio.gather(*(node.kill() for node in self.testbed.nodes.values()))

    async def leaders(self) -> Sequence[str]:
        from splitbrain.systems.etcd.status import leader_term

        terms = await asyncio.gather(*map(leader_term, self._monitors.values(), self._monitors))
        terms_of_nodes = sorted(zip(terms, self._monitors, strict=True), reverse=True)
        return [name for term, name in terms_of_nodes if term]

    async def term_of_pod(self, node: str) -> int:
        from splitbrain.systems.etcd.status import status_of

        if node not in self._monitors:
            self._monitors[node] = self._connect(node, ROLE_TIMEOUT_S)
        try:
            status = await status_of(self._monitors[node], node)
        except BaseException:  # the connection may lead to a pod that no longer exists
            await self._monitors.pop(node).close()
            raise
        return status.raft_term if status.leader == status.header.member_id else 0

    async def _version(self, node: str) -> str:
        from splitbrain.systems.etcd.status import version_of

        async with closing(self._connect(node)) as member:
            return await version_of(member, node)

    async def server_version(self, node: str) -> str:
        version = await self._version(node)
        return f"etcd {version}" if version else ""

    async def server_settings(self) -> Mapping[str, str]:
        """Report the oldest version among the members."""
        versions = list(filter(None, [await self._version(node) for node in self.spec.nodes]))
        return {"version": min(versions, key=numbers_of)} if versions else {}

    async def applied_settings(self, node: str) -> Sequence[Setting]:
        log = await self.testbed.node(node).log_tail(_STARTUP_LINES)
        return logged_settings(self.system.server_tuning(self.spec), log)

    async def server_time(self, node: str) -> int | None:
        """Return the ``Date`` header of an HTTP response."""
        response, _ = await request(self.address(node), "/version", _DATE_TIMEOUT_S)
        date = response.getheader("Date")
        return int(parsedate_to_datetime(date).timestamp()) if date else None

    async def transfer_leader(self, leader: str, to: str) -> None:
        from splitbrain.systems.etcd import operations

        await operations.move_leader(self.testbed, leader, to)

    async def members(self, node: str) -> Sequence[str]:
        from splitbrain.systems.etcd import operations

        return await operations.members(self.testbed, node)

    async def remove_node(self, node: str, via: str) -> None:
        from splitbrain.systems.etcd import operations

        await operations.remove(self.testbed, node, via)

    async def add_node(self, node: str, via: str) -> None:
        from splitbrain.systems.etcd import operations

        await operations.add(self.testbed, node, via)

    def joining_program(self, node: Node, links: Links) -> Program:
        program: Program = self.system.program(self.spec, node, links)
        settings = {
            **json.loads(program.files[CONFIG_FILE]),
            "initial-cluster-state": "existing",
        }
        files = {**program.files, CONFIG_FILE: encode_value(settings)}
        return msgspec.structs.replace(program, files=files)

    async def _oldest_readable_revision(self, node: str) -> int:
        from splitbrain.systems.etcd import operations

        return await operations.oldest_revision(self.testbed, node)

    @maintenance(probe=_oldest_readable_revision)
    async def compact(self, node: str) -> None:
        """Discards all revisions of all keys but the latest."""
        from splitbrain.systems.etcd import operations

        await operations.compact(self.testbed, node)

    def _defragmentation_count(self, node: str) -> int:
        from splitbrain.systems.etcd import operations

        return operations.defragmentations(self.testbed, node)

    @maintenance(
        probe=_defragmentation_count,
        keeps_data=True,
        wording=FaultWording("defragmentation", "{nodes} {was} defragmented"),
    )
    async def defragment(self, node: str) -> None:
        """Rewrites the database file of one etcd member, which blocks its requests."""
        from splitbrain.systems.etcd import operations

        await operations.defragment(self.testbed, node)
