"""Checks independent objects, such as sets, queues, locks or banks, a few at a time.

Their checkers need each object's final reads, so the verdict comes from a pass over the archive at
the end. With the option ``live``, each object is also searched for anomalies when it is retired.

The checkers compare only operations on the same object. The one fact that parts share is the newest
write that each node has, which distinguishes a lagging node from one that lost data.
"""

from __future__ import annotations

import zlib
from collections.abc import Iterator, Mapping, Sequence
from itertools import chain
from typing import Any, Final

from msgspec.structs import replace

from splitbrain.checkers.compose import compose
from splitbrain.checkers.early import early_anomaly
from splitbrain.checkers.observations import observed_too_little
from splitbrain.checkers.scope import ObservesTotals
from splitbrain.checkers.split.archive import PartState
from splitbrain.checkers.split.keys import ByKey
from splitbrain.checkers.split.totals import PartTotals
from splitbrain.checkers.verdict import INVALID, Result
from splitbrain.checkers.workloads.durability import OtherParts
from splitbrain.checkers.workloads.final_reads import OTHER_PARTS, keys_read_by
from splitbrain.history.excerpt import Operation, Unsplittable
from splitbrain.history.history import freeze
from splitbrain.history.scratch import Scratch

_EARLY_S: Final = 10.0
_BUCKETS: Final = 1024


class ObjectCheck(ByKey):
    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._totals = {name: PartTotals() for name in self._checkers}
        self._has_early_anomaly = False

    @property
    def has_anomaly(self) -> bool:
        return self._has_early_anomaly

    def _advance(self, operations: list[Operation], *, is_last: bool) -> None:
        own = [
            (invoke, end)
            for invoke, end in operations
            if invoke.key is not None or invoke.f != "dump"
        ]
        super()._advance(own, is_last=is_last)

    def _retire(self, keys: Sequence[Any], *, is_quiet: bool) -> None:
        archive = self._archive
        new = []
        for key in keys:
            operations = self._waiting.pop(key)
            if retired := archive.retired(key):
                part = retired.part
            else:
                part = archive.add_part(PartState.VALID)
                archive.retire(key, part, ())
                new += operations
            archive.add_operations(part, operations)
        if is_quiet:
            self._check_early(new)

    def _check_early(self, operations: list[Operation]) -> None:
        if operations and self._options.get("live") and not self._has_early_anomaly:
            self.has_checked = True
            history = self._history(operations)
            budget = self._budget.part(_EARLY_S)
            self._has_early_anomaly = bool(
                early_anomaly(self._checkers, history, budget, may_lag=self._options["may-lag"])
            )

    def _check_again(self) -> None:
        if not self._archive.parts:
            raise Unsplittable("it has no operations")
        others = OtherParts(self.sampler.nodes)
        self._decide(iter(range(1, self._archive.parts + 1)), others, is_last=False)
        self._decide(self._archive.parts_in(PartState.UNCHECKED), others, is_last=True)

    def _decide(self, parts: Iterator[int], others: OtherParts, *, is_last: bool) -> None:
        checker = compose(self._checkers)
        faults = self.sampler.nemesis_events
        for numbers, batch in self._batches(parts):
            others.was_needed = False
            history = self._history(batch, faults)
            merged = self._run(checker, history, batch, {OTHER_PARTS: others})
            if others.was_needed and not is_last and merged.verdict != INVALID:
                for part in numbers:  # later parts may show that the node is not merely lagging
                    self._archive.reopen(part)
                continue
            for name, result in merged.checkers.items():
                if result.reason == "vacuous" and not result.observations:
                    # Other parts may make the verdict valid, which must then state this gap.
                    unread = keys_read_by(history.by_key(), ())
                    self._totals[name].add(replace(result, observations=(unread,)))
                else:
                    self._totals[name].add(result)
                if not observed_too_little(result):
                    self._report(name, result, batch)

    def _valid(self) -> Mapping[str, Result]:
        results = {}
        for name, totals in self._totals.items():
            result, checker = totals.result(), self._checkers[name]
            if isinstance(checker, ObservesTotals):
                observations = (*result.observations, *checker.observe_totals(result.stats))
                result = replace(result, observations=observations)
            results[name] = result
        return results


class ResultCheck(ObjectCheck):
    """For checkers that compare only operations with equal results, such as ``unique-ids``."""

    noun = "part"

    def _keys(self, operations: list[Operation]) -> list[Any]:
        """Put equal results in one bucket, and spread the operations without a result evenly."""
        return [
            _hash(freeze(end.value) if end and end.type == "ok" else invoke.index) % _BUCKETS
            for invoke, end in operations
        ]

    def _retire(self, keys: Sequence[Any], *, is_quiet: bool) -> None:
        self._check_early(list(chain.from_iterable(map(self._waiting.__getitem__, keys))))
        super()._retire(keys, is_quiet=False)


class IdCheck(ResultCheck):
    """During a run, also compares each new ID with those that are already in the archive."""

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._ids = Scratch("CREATE TABLE ids (id TEXT PRIMARY KEY) WITHOUT ROWID;")

    def _check_early(self, operations: list[Operation]) -> None:
        if operations and self._options.get("live") and not self._has_early_anomaly:
            ids = [(ascii(end.value),) for _, end in operations if end and end.type == "ok"]
            new_count = self._ids.insert("INSERT OR IGNORE INTO ids VALUES (?)", sorted(ids))
            self.has_checked = True
            self._has_early_anomaly = new_count < len(ids)


def _hash(value: Any) -> int:
    """Hash a frozen value in the same way in every process."""
    if isinstance(value, tuple):
        return sum(map(_hash, value))
    return zlib.crc32(ascii(hash(value) if isinstance(value, int | float) else value).encode())
