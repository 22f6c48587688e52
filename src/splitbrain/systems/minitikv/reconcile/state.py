"""What is observed of a cluster, wherever it runs."""

from __future__ import annotations

from typing import Literal

import msgspec


class StoreState(msgspec.Struct, frozen=True, kw_only=True):
    """One store.

    Attributes:
        membership: ``joining``: started, and not yet known to the placement driver; ``up``;
            ``leaving``: its data are moved to others; ``gone``: it holds no data any more.
        ended: its process has ended, and the next step may restart it; never set where something
            else restarts processes.
        silent_s: for how long it has not answered; 0: it has just answered.
        regions: how many have a replica on it.
        disk_used: bytes; unknown if ``disk_size`` is 0.
        cpu: the share of its processor time that is in use; None: unknown.
        cpus: cores that it may use; 0: all.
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
        """The share of its disk that is in use."""
        return self.disk_used / self.disk_size if self.disk_size else None


class DriverState(msgspec.Struct, frozen=True, kw_only=True):
    """One member of the placement driver in a process of its own; see ``StoreState``."""

    name: str
    ended: bool = False
    silent_s: float = 0.0


class Spare(msgspec.Struct, frozen=True, kw_only=True):
    """A name that a new store may take, and the site where it would be."""

    name: str
    site: str = ""


class Wish(msgspec.Struct, frozen=True, kw_only=True):
    """What the rules ask for; see ``rules``.

    Attributes:
        stores: how many; 0: no more than the specification.
        cpus: by store, the cores that it should have, and why.
        unmet: which rules ask for more stores than there may be; empty: none.
        full_s: by store, the seconds until its disk will be full.
    """

    stores: int = 0
    reason: str = ""
    cpus: dict[str, tuple[float, str]] = {}
    unmet: str = ""
    full_s: dict[str, float] = {}


class ClusterState(msgspec.Struct, frozen=True, kw_only=True):
    """The cluster at one moment.

    Attributes:
        stores: all that have data or a process.
        drivers: members of the placement driver, if they can be restarted.
        spares: names for new stores, in the order in which they are taken.
        reachable: the placement driver answers; if not, memberships are those that it last reported.
        incomplete: regions that lack a replica, or have one on a store that does not answer.
        leaderless: regions of which no majority answers, or of which that is unknown.
        moving: replicas that are being moved from one store to another.
        wish: what the rules ask for.
    """

    stores: tuple[StoreState, ...] = ()
    drivers: tuple[DriverState, ...] = ()
    spares: tuple[Spare, ...] = ()
    reachable: bool = True
    incomplete: int = 0
    leaderless: int = 0
    moving: int = 0
    wish: Wish = Wish()
