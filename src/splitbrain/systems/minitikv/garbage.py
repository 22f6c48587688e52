"""Garbage collection in a run: the cluster's own driver, and an archive of what it deletes.

With ``--option gc-life-s=S`` a round runs every S/2 seconds; the fault ``gc`` runs one at once.

A transaction of unknown outcome can be judged only by the records that it left.  So before a safe point
moves, and all locks below it are resolved, the commit records up to it are listed and archived.  A
round that cannot list all regions leaves the safe point where it is.  The final dump has the archive,
in addition to what the stores still have.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from typing import Any

from splitbrain.checkers.transactions.evidence import Part, WriteRecord
from splitbrain.cluster.client.backoff import RetriesExhausted
from splitbrain.cluster.client.gc import GarbageDriver, check_life
from splitbrain.cluster.client.txn import TxnClient
from splitbrain.cluster.messages.pd import GetGcSafePoint
from splitbrain.contracts.spec import TestSpec
from splitbrain.env.tasks import start_task
from splitbrain.errors import Definite, RequestError
from splitbrain.systems.minitikv.options import SessionOptions

LIMIT_S = 30.0
_LIFE_TIMEOUTS = 3
_LIMIT_SHARE = 2 / 3

ListAll = Callable[[], Awaitable[list[Part]]]


@dataclass
class GarbageTimes:
    """When garbage is collected in a run, and how long its transactions may last.

    Attributes:
        life_s: the age at which versions are collected; 0: there are no periodic rounds.
        fault_life_s: the same for the fault ``gc``; 0: the test does not have it.
        limit_s: how long a transaction may last.
        hold_s: how long a read at an older version protects that version; 0: it does not.
    """

    life_s: float
    fault_life_s: float
    limit_s: float
    hold_s: int = 0

    @property
    def any(self) -> bool:
        """Whether the safe point ever moves."""
        return bool(self.life_s or self.fault_life_s)


def garbage_times(spec: TestSpec, op_timeout_s: float) -> GarbageTimes:
    """The times that follow from ``gc-life-s``, ``txn-limit-s`` and the fault ``gc``.

    Raises:
        RequestError: transactions may last longer than the versions that they read.
    """
    options = SessionOptions.of(spec)
    life_s, limit_s = options.gc_life_s or 0.0, options.txn_limit_s
    if life_s < 0 or (limit_s is not None and limit_s <= 0):
        raise RequestError("gc-life-s must be 0 (never) or more, txn-limit-s more than 0")
    has_fault = "gc" in spec.nemesis or any(
        scheduled.f == "start-gc" for scheduled in spec.schedule
    )
    fault_life_s = _LIFE_TIMEOUTS * op_timeout_s if has_fault else 0.0
    lives = [life for life in (life_s, fault_life_s) if life]
    if limit_s is None:
        limit_s = min([LIMIT_S, *(_LIMIT_SHARE * life for life in lives)])
    for life in lives:
        check_life(life, limit_s)
    return GarbageTimes(life_s, fault_life_s, limit_s, options.gc_hold_s)


class GarbageCollector:
    """Runs rounds, one at a time, and archives what they delete.

    Args:
        client: the driver's own.
        list_all: lists the content of every region, confirmed by its leader.
    """

    def __init__(
        self,
        client: TxnClient,
        driver_class: type[GarbageDriver],
        times: GarbageTimes,
        list_all: ListAll,
    ) -> None:
        self._client = client
        self._driver_class = driver_class
        self._times = times
        self._list_all = list_all
        self._archive: dict[tuple[str, int], WriteRecord] = {}
        self._round_lock = asyncio.Lock()
        self._task: asyncio.Task[None] | None = None
        self.rounds = 0

    @property
    def probes(self) -> Mapping[str, int]:
        """How often the changed path of each seeded bug of the driver ran."""
        return self._client.probes

    def start(self) -> None:
        """Run periodic rounds from now on, if the test asks for them."""
        if self._times.life_s and self._task is None:
            self._task = start_task(self._run())

    async def _run(self) -> None:
        pacer = self._client.regions.pacer
        while True:
            await pacer.sleep(self._times.life_s / 2)
            try:
                await self.round(self._times.life_s)
            except Definite:
                continue  # the next round collects it

    async def round(self, life_s: float = 0.0, *, force: bool = False) -> Mapping[str, Any]:
        """One round now; JSON-able.

        ``force``: also collect versions that a running transaction may still need.  Its reads of
        them are then refused, and never answered wrongly.

        Raises:
            Definite: some region or the placement driver did not answer.
        """
        async with self._round_lock:
            driver = self._driver_class(
                self._client,
                life_s=life_s or self._times.fault_life_s,
                limit_s=0.0 if force else self._times.limit_s,
                before=self._archive_versions,
            )
            result = await driver.round()
        self.rounds += 1
        return {"wanted": result.wanted, "safe_point": result.safe_point, "locks": result.locks}

    async def _archive_versions(self, safe_point: int) -> None:
        parts = sorted(await self._list_all(), key=lambda part: part.start)
        end: str | None = ""
        for part in parts:
            if end is None or part.start > end:
                break
            end = part.end or None
        if end is not None:
            raise Definite("no-archive", "a region has no leader")
        for part in parts:
            for record in part.writes:
                if record.kind != "rollback" and record.commit_ts <= safe_point:
                    self._archive.setdefault((record.key, record.commit_ts), record)

    def archive(self, part: Part) -> tuple[WriteRecord, ...] | None:
        """The archived versions of a part's keys; None if no garbage is collected."""
        if not self._times.any:
            return None
        return tuple(record for (key, _), record in self._archive.items() if part.holds(key))

    async def safe_point(self) -> int:
        """PD's safe point, which no replica has passed.

        Raises:
            Definite: PD does not answer.
        """
        regions = self._client.regions
        try:
            reply = await regions.pd.ask(GetGcSafePoint(), regions.new_budget())
        except RetriesExhausted as error:
            raise Definite(error.code, "no safe point") from None
        safe_point: int = reply.safe_point
        return safe_point

    async def close(self) -> None:
        """End the rounds and the client."""
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)
        await self._client.close()
