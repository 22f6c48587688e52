"""The observed state of a cluster, independent of the platform that runs it."""

from __future__ import annotations

from typing import Literal

import msgspec


class StoreState(msgspec.Struct, frozen=True, kw_only=True):
    """The observed state of one store.

    Attributes:
        membership: ``joining`` (started, but not yet registered with the placement driver), ``up``,
            ``leaving`` (being drained) or ``gone`` (holds no more data).
        ended: the process has exited, and the next step may restart it. Never set on platforms
            where something else restarts processes.
        silent_s: how long the store has been unresponsive, or 0 if it has just responded.
        regions: the number of regions that have a replica on the store.
        disk_used: the bytes in use. Meaningless if ``disk_size`` is 0.
        cpu: the used fraction of its CPU limit, or None if unknown.
        cpus: its CPU limit in cores (0: no limit).
    """

    name: str
    site: str = ""
    membership: Literal["joining", "up", "leaving", "gone"] = "up"
    ended: bool = False
    silent_s: float = 0.0
    regions: int = 0
    disk_used: int = 0
    disk_size: int = 0
    cpu: float | None = None
    cpus: float = 0.0

    @property
    def disk(self) -> float | None:
        """The used fraction of the store's disk."""
        return self.disk_used / self.disk_size if self.disk_size else None


class DriverState(msgspec.Struct, frozen=True, kw_only=True):
    """A placement driver member that has its own process. The fields are as in ``StoreState``."""

    name: str
    ended: bool = False
    silent_s: float = 0.0


class Spare(msgspec.Struct, frozen=True, kw_only=True):
    """A name that is available for a new store, and the site that the store would have."""

    name: str
    site: str = ""


class Wish(msgspec.Struct, frozen=True, kw_only=True):
    """What the scaling rules request. See ``rules``.

    Attributes:
        stores: the requested number of stores, or 0 if the specification's number is enough.
        cpus: the requested CPU limit and the reason for it, by store.
        unmet: a description of the rules that need more stores than are allowed, or "".
        full_s: the seconds until the disk will be full, by store.
    """

    stores: int = 0
    reason: str = ""
    cpus: dict[str, tuple[float, str]] = {}
    unmet: str = ""
    full_s: dict[str, float] = {}


class ClusterState(msgspec.Struct, frozen=True, kw_only=True):
    """The observed state of the cluster at one point in time.

    Attributes:
        stores: all stores that have data or a process.
        drivers: the placement driver members, if they can be restarted.
        spares: the names for new stores, in the order in which they are used.
        reachable: whether the placement driver responds. If not, the memberships are those that it
            last reported.
        incomplete: the number of regions that are missing a replica, or have one on an unresponsive
            store.
        leaderless: the number of regions that are not known to have a responsive majority.
        moving: the number of replicas that are moving between stores.
        wish: what the scaling rules request.
    """

    stores: tuple[StoreState, ...] = ()
    drivers: tuple[DriverState, ...] = ()
    spares: tuple[Spare, ...] = ()
    reachable: bool = True
    incomplete: int = 0
    leaderless: int = 0
    moving: int = 0
    wish: Wish = Wish()
