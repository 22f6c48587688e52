"""Forms a cluster, fails over to a replica, and migrates slots between shards.

A shard is identified by its *anchor*, the first slot of its initial range. Anchors never migrate, so
they identify a shard across failovers, and no primary runs out of slots and becomes a replica.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from typing import Any, Final

import msgspec
from redis.crc import REDIS_CLUSTER_HASH_SLOTS, key_slot

from splitbrain import Definite, Node, Stream, Undetermined, end_tasks, split_address
from splitbrain.systems.common.sessions import closing
from splitbrain.systems.redis.connection import ReconnectingConnection, info_of

_POLL_S: Final = 0.05
_FAILOVER_TIMEOUT_S: Final = 5.5
"""The servers abandon a manual failover after 5 s."""
_MIGRATION_TIMEOUT_S: Final = 3.0
_GOSSIP_TIMEOUT_S: Final = 2.0
_MIGRATE_TIMEOUT_MS: Final = "1000"
_DWELL_S: Final = 0.1
"""How long each phase of a migration lasts. Without a delay, clients would rarely receive ASK."""
_SLOTS_PER_MIGRATION: Final = 4


class Member(msgspec.Struct, frozen=True, kw_only=True):
    """One line of CLUSTER NODES.

    Attributes:
        primary_id: the id of the server that this one replicates, or "-".
        is_migrating: whether a slot is importing or migrating. A server reports only its own.
    """

    id: str
    address: str
    flags: frozenset[str]
    primary_id: str
    epoch: int
    slots: tuple[range, ...]
    is_migrating: bool

    @classmethod
    def parse(cls, line: str) -> Member:
        """Parse a line.

        >>> member = Member.parse("a1 10.0.0.2:1@2 myself,master - 0 0 7 connected 0-9 12 [12->-b2]")
        >>> member.address, member.epoch, member.slots, member.is_migrating
        ('10.0.0.2:1', 7, (range(0, 10), range(12, 13)), True)
        """
        id_, address, flags, primary_id, _, _, epoch, _, *slots = line.split()
        bounds = [each.split("-") for each in slots if not each.startswith("[")]
        return cls(
            id=id_,
            address=address.partition("@")[0],
            flags=frozenset(flags.split(",")),
            primary_id=primary_id,
            epoch=int(epoch),
            slots=tuple(range(int(each[0]), int(each[-1]) + 1) for each in bounds),
            is_migrating=len(bounds) < len(slots),
        )

    def owns(self, slot: int) -> bool:
        return any(slot in slots for slots in self.slots)


View = Mapping[str, Member]
"""The members that one server reports, by node name."""


class Admin:
    """Administers a cluster whose first ``shard_count`` nodes are the initial primaries.

    Args:
        connection: returns a new connection to a node's server.
        query: sends a command to a node, and returns the reply, or None after any error.

    Attributes:
        failing_over: held during a manual failover.
    """

    def __init__(
        self,
        nodes: Mapping[str, Node],
        shard_count: int,
        connection: Callable[[str], ReconnectingConnection],
        query: Callable[..., Awaitable[Any]],
        password: str,
        *,
        node_timeout_s: float,
    ) -> None:
        self._node_timeout_s = node_timeout_s
        self._election_retry_s = max(4 * node_timeout_s, 4.0)
        self._next_election_s: dict[str, float] = {}
        self.failing_over = asyncio.Lock()
        self._nodes = nodes
        self._names = {node.address: name for name, node in nodes.items()}
        self._anchors = [
            REDIS_CLUSTER_HASH_SLOTS * shard // shard_count for shard in range(shard_count)
        ]
        self._connection = connection
        self._query = query
        self._password = password
        self._migration: asyncio.Task[None] | None = None
        self._is_migrating = False
        """Whether ``migrate`` is running. Its migration may continue after it has returned."""
        self._has_new_slot_map = False
        self._last_shards: dict[str, dict[int, int]] = {}
        self._moved_count = 0

    async def _ask(self, node: str, *arguments: str | bytes | int) -> Any:
        async with closing(self._connection(node)) as connection:
            return await connection.ask(
                *(str(each) if isinstance(each, int) else each for each in arguments)
            )

    async def view(self, node: str) -> View:
        """Return the node's view of the cluster, which is empty if the node does not respond."""
        reply = await self._query(node, "CLUSTER", "NODES") or b""
        return {
            self._names[member.address]: member
            for member in map(Member.parse, reply.decode().splitlines())
            if member.address in self._names and "handshake" not in member.flags
        }

    async def views(self) -> Mapping[str, View]:
        """Return the view of each node that responds."""
        views = await asyncio.gather(*map(self.view, self._nodes))
        return {
            node: view for node, view in zip(self._nodes, views, strict=True) if node in view
        }

    async def form(self) -> None:
        """Assign the slots, introduce the servers, and assign the replicas round-robin.

        Raises:
            Definite: the cluster is not complete yet. Call this method again.
        """
        names, ends = list(self._nodes), [*self._anchors[1:], REDIS_CLUSTER_HASH_SLOTS]
        views = await self.views()
        if len(views) < len(names):
            raise Definite("no-connection", "a server does not respond")
        for number, (name, anchor, end) in enumerate(
            zip(names, self._anchors, ends, strict=False)
        ):
            if not views[name][name].slots:
                await self._ask(name, "CLUSTER", "ADDSLOTSRANGE", anchor, end - 1)
            if not views[name][name].epoch:
                await self._ask(name, "CLUSTER", "SET-CONFIG-EPOCH", number + 1)
        for number, name in enumerate(names):
            for other in names[:number]:
                if other not in views[name]:
                    _, bus_port = split_address(self._nodes[other].ports["bus"])
                    await self._ask(name, "CLUSTER", "MEET", *self._address(other), bus_port)
        if any(len(view) < len(names) for view in views.values()):
            raise Definite("no-cluster", "the servers have not all connected to each other")
        for number, name in list(enumerate(names))[len(self._anchors) :]:
            primary = views[name][names[number % len(self._anchors)]]
            await self._ask(name, "CLUSTER", "REPLICATE", primary.id)

    def _address(self, node: str) -> tuple[str, int]:
        return split_address(self._nodes[node].address)

    async def _primaries(self) -> View:
        """Return the primary of each shard as it reports itself, in the order of the anchors.

        Raises:
            Definite: a shard has no single primary, or the primaries disagree about each other.
        """
        views = await self.views()
        primaries = {}
        for anchor in self._anchors:
            owners = [name for name, view in views.items() if view[name].owns(anchor)]
            if len(owners) != 1:
                raise Definite("no-primary", f"{len(owners)} servers claim slot {anchor}")
            primaries[owners[0]] = views[owners[0]][owners[0]]
        for observer in primaries:
            for name, primary in primaries.items():
                seen = views[observer].get(name)
                if not seen or seen.epoch != primary.epoch or seen.flags & {"fail", "fail?"}:
                    raise Definite("no-primary", f"{observer} is not up to date with {name}")
        return primaries

    def _reject_during_migration(self) -> None:
        if self._is_migrating or (self._migration is not None and not self._migration.done()):
            raise Definite("busy", "an earlier slot migration has not finished")

    async def _await_gossip(self) -> None:
        """Give all servers, including the replicas, time to learn the result of the last migration.

        Before Redis 7.2, a server that has missed it credits the slots to their former owner. When
        that one's epoch rises, the server sends an update that makes the new owner delete the keys.
        """

        async def servers_agree() -> bool:
            slot_maps = {
                frozenset((member.id, member.slots) for member in view.values())
                for view in (await self.views()).values()
            }
            return len(slot_maps) <= 1

        if self._has_new_slot_map:
            self._has_new_slot_map = False
            with contextlib.suppress(TimeoutError):  # a fault may keep them from agreeing
                async with asyncio.timeout(_GOSSIP_TIMEOUT_S):
                    await _eventually(servers_agree, _GOSSIP_TIMEOUT_S)

    async def _await_listing(self, replica: str, primary: str, primaries: View) -> None:
        """Wait until all primaries list the replica as such, which takes time after a failover.

        Until then, its primary ignores a manual failover, and the others deny their votes.

        Raises:
            Definite: they do not list it within the node timeout.
        """

        async def is_listed() -> bool:
            views = await asyncio.gather(*map(self.view, primaries))
            return all(
                replica in view and view[replica].primary_id == primaries[primary].id
                for view in views
            )

        if not await _eventually(is_listed, self._node_timeout_s):
            raise Definite("no-replica", f"not all primaries list {replica} as a replica")

    async def fail_over(self, primary: str, preferred: str) -> None:
        """Promote a replica of ``primary``, if possible ``preferred``, with CLUSTER FAILOVER.

        Raises:
            Definite: the failover did not start.
            Undetermined: it did not finish.
        """
        async with self.failing_over:
            self._reject_during_migration()  # Redis does not replicate the state of a migration
            await self._await_gossip()
            primaries, views = await self._primaries(), await self.views()
            for name in sorted(views, key=preferred.__ne__):
                if (
                    primary in primaries
                    and views[name][name].primary_id == primaries[primary].id
                ):
                    info = info_of(await self._ask(name, "INFO", "replication"))
                    if info.get("master_link_status") == "up":
                        break
            else:
                raise Definite("no-replica", f"{primary} has no replica that is in sync")
            await self._await_listing(name, primary, primaries)
            # Within this time, Redis 7.0 promotes a replica again without a new election.
            if time.monotonic() < self._next_election_s.get(name, 0):
                raise Definite("busy", f"the last election of {name} was too recent")
            self._next_election_s[name] = time.monotonic() + self._election_retry_s + 1
            await self._ask(name, "CLUSTER", "FAILOVER")

            async def is_promoted() -> bool:
                return name in await self._primaries()

            if not await _eventually(is_promoted, _FAILOVER_TIMEOUT_S):
                raise Undetermined("timeout", f"{name} did not replace {primary}")

    async def migrate(self, node: str, stream: Stream, *, atomically: bool) -> None:
        """Move the slots of recently used keys, preferably from the node's shard, to another shard.

        Raises:
            Definite: the migration did not start.
            Undetermined: it did not finish. Unless it is atomic, it continues in the background.
        """
        self._reject_during_migration()  # two migrations of one slot would hide its keys
        self._is_migrating = True
        try:
            await self._migrate(node, stream, atomically)
        finally:
            self._is_migrating = False

    async def _migrate(self, node: str, stream: Stream, atomically: bool) -> None:
        async with self.failing_over:
            await self._await_gossip()
            primaries, own = await self._primaries(), (await self.view(node)).get(node)
        idle_times = {name: await self._idle_times(name) for name in primaries}
        shard_ids = (own.id, own.primary_id) if own else ()
        sources = [name for name in primaries if idle_times[name]]
        if not sources:
            raise Definite("no-keys", "the test has not written any keys")
        source = min(
            sources,
            key=lambda name: (
                min(idle_times[name].values()) > 1,
                primaries[name].id not in shard_ids,
            ),
        )
        slots = sorted(idle_times[source], key=idle_times[source].__getitem__)
        slots = sorted(slots[:_SLOTS_PER_MIGRATION])
        target = stream.choice([name for name in primaries if name != source])
        self._has_new_slot_map = True
        if atomically:
            await self._migrate_atomically(slots, source, target, primaries[target].id)
            return
        shard = list(primaries).index(target)
        self._migration = asyncio.create_task(self._migrate_until_done(slots, shard))
        # The fault that interrupts a migration may be healed only after this call has returned.
        await asyncio.wait([self._migration], timeout=_MIGRATION_TIMEOUT_S)
        if not self._migration.done():
            raise Undetermined("timeout", f"the migration from {source} to {target} is blocked")
        self._migration.result()

    async def _idle_times(self, node: str) -> Mapping[int, int]:
        """Return the seconds since the last access to each slot that has keys, except anchors."""
        async with closing(self._connection(node)) as connection:
            keys = {key_slot(key): key for key in await connection.ask("KEYS", "*")}
            times = await connection.ask_all(
                [("OBJECT", "IDLETIME", key) for key in keys.values()]
            )
        return {
            slot: seconds
            for slot, seconds in zip(keys, times, strict=True)
            if isinstance(seconds, int) and slot not in self._anchors
        }

    async def _migrate_until_done(self, slots: Sequence[int], shard: int) -> None:
        while True:
            with contextlib.suppress(Definite, Undetermined):
                if await self._resume_migration(slots, shard):
                    return
            await asyncio.sleep(_POLL_S)

    async def _resume_migration(self, slots: Sequence[int], shard: int) -> bool:
        """Return True if the slots belong to the shard, or else run the remaining steps once.

        The steps are derived from what the servers report, because a restart or a failover may
        have undone earlier ones.
        """
        primaries = await self._primaries()
        target = list(primaries)[shard]
        others = [name for name in primaries if name != target]
        owned = {name: list(filter(primaries[name].owns, slots)) for name in primaries}
        sources = [name for name in others if owned[name]]
        is_open = any(primary.is_migrating for primary in primaries.values())
        if len(owned[target]) == len(slots) and not sources and not is_open:
            return True

        async def set_slots(node: str, numbers: Sequence[int], state: str, peer: str) -> None:
            for slot in numbers:
                await self._ask(node, "CLUSTER", "SETSLOT", slot, state, primaries[peer].id)

        missing = [slot for slot in slots if slot not in owned[target]]
        # While it imports a slot, a server ignores a failover of the owner. It then regards the
        # slot as unassigned, and rejects all commands, including those of MIGRATE.
        target_view = await self.view(target)
        for source in sources:
            if listed := target_view.get(source):
                overlooked = [
                    slot for slot in owned[source] if slot in missing and not listed.owns(slot)
                ]
                await set_slots(target, overlooked, "NODE", source)
        await set_slots(target, missing, "IMPORTING", (sources or others)[0])
        for source in sources:
            await set_slots(source, owned[source], "MIGRATING", target)
            await asyncio.sleep(_DWELL_S)
            for slot in owned[source]:
                await self._move_keys(slot, source, target)
            await asyncio.sleep(_DWELL_S)
        for name in (target, *others):  # a slot must never be without an owner
            await set_slots(name, slots, "NODE", target)
        return False

    async def _move_keys(self, slot: int, source: str, target: str) -> None:
        migrate = partial(
            self._ask, source, "MIGRATE", *self._address(target), "", 0, _MIGRATE_TIMEOUT_MS
        )
        while keys := await self._ask(source, "CLUSTER", "GETKEYSINSLOT", slot, 100):
            try:
                await migrate("AUTH", self._password, "KEYS", *keys)
            except Undetermined as error:
                # An interrupted MIGRATE leaves a copy on the target. REPLACE is not the default,
                # because a request that a partition delays could then overwrite a newer value.
                if "BUSYKEY" not in error.detail:
                    raise
                await migrate("REPLACE", "AUTH", self._password, "KEYS", *keys)

    async def _migrate_atomically(
        self, slots: Sequence[int], source: str, target: str, target_id: str
    ) -> None:
        ranges = [bound for slot in slots for bound in (slot, slot)]
        if "valkey_version" in info_of(await self._ask(source, "INFO", "server")):
            node, cancel = source, "CANCELSLOTMIGRATIONS"
            await self._ask(
                node, "CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", *ranges, "NODE", target_id
            )
        else:
            node, cancel = target, "MIGRATION CANCEL ALL"
            await self._ask(node, "CLUSTER", "MIGRATION", "IMPORT", *ranges)

        async def has_moved() -> bool:
            primaries = await self._primaries()
            return [name for name in primaries if primaries[name].owns(slots[0])] == [target]

        if not await _eventually(has_moved, _MIGRATION_TIMEOUT_S):
            await self._query(node, "CLUSTER", *cancel.split())
            raise Undetermined(
                "timeout", f"the migration from {source} to {target} was canceled"
            )

    async def moved_slots(self, node: str) -> int:
        """Count the slots that changed shards between successive calls, according to the node.

        Raises:
            Definite: the node does not respond.
        """
        if not (view := await self.view(node)):
            raise Definite("no-connection", f"{node} does not respond")
        shards = {
            slot: anchor
            for anchor in self._anchors
            for member in view.values()
            if member.owns(anchor)
            for slots in member.slots
            for slot in slots
        }
        last = self._last_shards.setdefault(node, shards)
        self._moved_count += sum(last.get(slot, now) != now for slot, now in shards.items())
        last |= shards
        return self._moved_count

    async def close(self) -> None:
        await end_tasks([self._migration] if self._migration else [])


async def _eventually(condition: Callable[[], Awaitable[bool]], timeout_s: float) -> bool:
    """Return whether the condition becomes true in time. ``Definite`` counts as false."""
    deadline_s = time.monotonic() + timeout_s
    while time.monotonic() < deadline_s:
        await asyncio.sleep(_POLL_S)
        with contextlib.suppress(Definite):
            if await condition():
                return True
    return False
