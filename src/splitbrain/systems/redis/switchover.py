"""A planned failover, which loses no acknowledged write.

``SENTINEL FAILOVER`` promotes a replica while the primary still accepts writes, and loses those
writes. This module uses the server's ``FAILOVER`` command instead. The primary stops accepting
writes, waits until the replica has all of them, becomes a replica, and only then promotes the
other server.

The sentinels take no part in that command, and clients write only to the server that the sentinels
name. The switch can therefore be undone until it is announced to the sentinels. It is announced
only when both servers have saved their new roles, so that a restart cannot reverse them. If the
replica fails before that, the old primary resumes its role. If the sentinels begin a failover of
their own, the procedure stops and leaves the servers to them.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Final

from splitbrain import Definite, Node, Undetermined, split_address
from splitbrain.systems.redis.connection import info_of
from splitbrain.systems.redis.node import PRIMARY, sentinel_id

_CATCH_UP_MS: Final = "1250"
"""How long the primary may hold back writes. A replica confirms its position once a second."""
_UNDO_AFTER_S: Final = 1.5
"""Less than ``failover-after-s``, because a primary that holds back writes also blocks sentinels."""
_POLL_S: Final = 0.02
_RECOVERY_POLL_S: Final = 0.1
_IDLE: Final = "no-failover"


class Switchover:
    """One planned failover from the node ``old`` to the node ``new``.

    Args:
        query: sends a command to a node, and returns the reply, or None after any error.
    """

    def __init__(
        self,
        nodes: Mapping[str, Node],
        query: Callable[..., Awaitable[Any]],
        *,
        old: str,
        new: str,
    ) -> None:
        self._nodes = nodes
        self._query = query
        self._old, self._new = old, new
        self._epoch = 0

    async def run(self) -> None:
        """Switch the roles or restore them. This waits for both servers, so do not cancel it.

        Raises:
            Definite: the old primary has kept its role.
            Undetermined: the sentinels began their own failover.
        """
        await self._check_preconditions()
        deadline_s = time.monotonic() + _UNDO_AFTER_S
        await self._query(
            self._old, "FAILOVER", "TO", *self._address(self._new), "TIMEOUT", _CATCH_UP_MS
        )
        while True:
            old, new = await asyncio.gather(*map(self._replication, (self._old, self._new)))
            is_idle = old.get("master_failover_state") == _IDLE
            if old.get("role") == "master" and is_idle:
                break
            await self._yield_to_sentinels()
            is_demoted = old.get("role") == "slave"
            if (
                is_demoted
                and is_idle
                and new.get("role") == "master"
                and await self._save_roles()
            ):
                await self._announce()
                return
            if is_demoted and time.monotonic() > deadline_s:
                command = ("REPLICAOF", "NO", "ONE") if is_idle else ("FAILOVER", "ABORT")
                await self._query(self._old, *command)
            await asyncio.sleep(_POLL_S if old else _RECOVERY_POLL_S)
        await self._restore_roles()
        raise Definite("aborted", f"{self._old} did not complete the FAILOVER command")

    async def _check_preconditions(self) -> None:
        views = await self._sentinel_views()
        self._epoch = max((int(view["config-epoch"]) for view in views), default=0)
        if 2 * len(views) <= len(self._nodes) or not all(map(self._is_unchanged, views)):
            raise Definite(
                "no-primary", f"the sentinels do not agree that {self._old} is healthy"
            )
        if "master_failover_state" not in await self._replication(self._old):
            raise Definite(
                "not-supported", f"{self._old} does not respond, or is older than Redis 6.2"
            )
        new = await self._replication(self._new)
        source = new.get("master_host"), new.get("master_port")
        if new.get("master_link_status") != "up" or source != self._address(self._old):
            raise Definite("no-replica", f"{self._new} does not replicate from {self._old}")

    async def _yield_to_sentinels(self) -> None:
        """Raise Undetermined if a sentinel has begun or completed a failover."""
        for view in await self._sentinel_views():
            if (
                int(view["config-epoch"]) > self._epoch
                or "failover_in_progress" in view["flags"]
            ):
                raise Undetermined("interrupted", "the sentinels began their own failover")

    async def _save_roles(self) -> bool:
        """Save both roles, and disconnect the clients that would read from the old primary."""
        for node, *command in (
            (self._new, "CONFIG", "REWRITE"),
            (self._old, "CLIENT", "KILL", "TYPE", "normal"),
            (self._old, "CONFIG", "REWRITE"),
        ):
            if await self._query(node, *command) is None:
                return False
        return True

    async def _announce(self) -> None:
        """Send the new primary to the sentinels, in the message that they send to each other.

        The message must name another sentinel as its sender. A sentinel that is down receives the
        new primary from the others later.
        """
        names = list(self._nodes)

        async def inform(node: str, sender: str) -> None:
            host, port = split_address(self._nodes[sender].ports["sentinel"])
            epoch = self._epoch + 1
            primary = (PRIMARY, *self._address(self._new), epoch)
            hello = ",".join(map(str, (host, port, sentinel_id(sender), epoch, *primary)))
            await self._query(node, "PUBLISH", "__sentinel__:hello", hello)

        await asyncio.gather(*map(inform, names, (*names[1:], names[0])))
        others = (name for name in names if name not in (self._old, self._new))
        await asyncio.gather(*(self._follow(name, self._new) for name in others))

    async def _restore_roles(self) -> None:
        """Wait for the replica, and demote it if its promotion was already under way."""
        await self._query(self._old, "CONFIG", "REWRITE")
        while True:
            await asyncio.sleep(_RECOVERY_POLL_S)
            role = (await self._replication(self._new)).get("role")
            await self._yield_to_sentinels()
            if role == "slave":
                return
            if role == "master":
                await self._follow(self._new, self._old)

    async def _follow(self, node: str, primary: str) -> None:
        if await self._query(node, "REPLICAOF", *self._address(primary)):
            await self._query(node, "CONFIG", "REWRITE")

    async def _replication(self, node: str) -> Mapping[str, str]:
        return info_of(await self._query(node, "INFO", "replication") or b"")

    async def _sentinel_views(self) -> list[Mapping[str, str]]:
        """Return the primary's state according to each sentinel that responds."""
        replies = await asyncio.gather(
            *(self._query(node, "SENTINEL", "MASTER", PRIMARY) for node in self._nodes)
        )
        return [
            {
                name.decode(): value.decode()
                for name, value in zip(reply[::2], reply[1::2], strict=True)
            }
            for reply in replies
            if reply
        ]

    def _is_unchanged(self, view: Mapping[str, str]) -> bool:
        is_healthy = {"s_down", "o_down", "failover_in_progress"}.isdisjoint(
            view["flags"].split(",")
        )
        return is_healthy and (view["ip"], view["port"]) == self._address(self._old)

    def _address(self, node: str) -> tuple[str, str]:
        host, port = split_address(self._nodes[node].address)
        return host, str(port)
