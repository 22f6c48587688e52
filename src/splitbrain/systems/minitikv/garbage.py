"""Runs the cluster's garbage collection during a test, and archives the versions that it deletes.

With ``--option gc-life-s=S``, a round runs every S/2 seconds. The ``gc`` fault runs one
immediately.

An indeterminate transaction can be checked only against the records that it left. Therefore, once
all locks below a new safe point are resolved, the commit records up to it are archived before the
safe point advances. A round that cannot list every region does not advance the safe point. The
final dump contains the archive as well as the data that remains in the stores.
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
    """The garbage collection times of a run, and the resulting limit on transactions.

    Attributes:
        life_s: the age at which periodic rounds collect versions (0: no periodic rounds).
        fault_life_s: the age at which the ``gc`` fault collects versions (0: the fault is not
            used).
        limit_s: the maximum duration of a transaction.
        hold_s: how long a read at an older version protects that version (0: no protection).
    """

    life_s: float
    fault_life_s: float
    limit_s: float
    hold_s: int = 0

    @property
    def any(self) -> bool:
        """Whether the safe point ever advances."""
        return bool(self.life_s or self.fault_life_s)


def garbage_times(spec: TestSpec, op_timeout_s: float) -> GarbageTimes:
    """Derive the times from ``gc-life-s``, ``txn-limit-s`` and the ``gc`` fault.

    Raises:
        RequestError: a transaction could outlive the versions that it reads.
    """
    options = SessionOptions.of(spec)
    life_s, limit_s = options.gc_life_s or 0.0, options.txn_limit_s
    if life_s < 0 or (limit_s is not None and limit_s <= 0):
        raise RequestError(
            "the option gc-life-s must be at least 0, and the option txn-limit-s must be "
            "greater than 0. At least one of them is out of range"
        )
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
    """Runs garbage collection rounds one at a time, and archives the versions that they delete.

    Args:
        client: a client that only the collector uses.
        list_all: returns the contents of every region, as confirmed by its leader.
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
        """How many times the code path of each seeded garbage collection bug ran."""
        return self._client.probes

    def start(self) -> None:
        """Start the periodic rounds, if the test has any."""
        if self._times.life_s and self._task is None:
            self._task = start_task(self._run())

    async def _run(self) -> None:
        pacer = self._client.regions.pacer
        while True:
            await pacer.sleep(self._times.life_s / 2)
            try:
                await self.round(self._times.life_s)
            except Definite:
                continue  # the next round will catch up

    async def round(self, life_s: float = 0.0, *, force: bool = False) -> Mapping[str, Any]:
        """Run one round now, and return a JSON-serializable summary.

        With ``force``, also collect versions that a running transaction may still need. Its reads
        of those versions are then rejected, and never return wrong data.

        Raises:
            Definite: a region or the placement driver did not respond.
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
            raise Definite(
                "no-archive",
                "garbage collection was skipped: splitbrain must first archive the old "
                "versions of all keys, but it cannot read a region that has no leader",
            )
        for part in parts:
            for record in part.writes:
                if record.kind != "rollback" and record.commit_ts <= safe_point:
                    self._archive.setdefault((record.key, record.commit_ts), record)

    def archive(self, part: Part) -> tuple[WriteRecord, ...] | None:
        """Return the archived versions of a part's keys, or None if garbage collection is off."""
        if not self._times.any:
            return None
        return tuple(record for (key, _), record in self._archive.items() if part.holds(key))

    async def safe_point(self) -> int:
        """Return PD's safe point. No replica has collected versions beyond it.

        Raises:
            Definite: PD does not respond.
        """
        regions = self._client.regions
        try:
            reply = await regions.pd.ask(GetGcSafePoint(), regions.new_budget())
        except RetriesExhausted as error:
            raise Definite(
                error.code,
                "cannot get the garbage collection safe point from the placement driver",
            ) from None
        safe_point: int = reply.safe_point
        return safe_point

    async def close(self) -> None:
        """Stop the periodic rounds, and close the client."""
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)
        await self._client.close()
