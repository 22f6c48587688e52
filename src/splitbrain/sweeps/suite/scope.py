"""The part of a suite's call sites and faults that the user has selected. It does no I/O."""

from __future__ import annotations

import zlib
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from splitbrain.sweeps.suite.changes import Changes
from splitbrain.sweeps.suite.messages import Caller
from splitbrain.sweeps.suite.plan import Job

OTHER_SHARD: Final = "in other shards"
OUTSIDE_DIFF: Final = "outside the diff"


@dataclass(frozen=True, kw_only=True)
class Scope:
    """By default, it has everything.

    Attributes:
        only: the jobs to do, as a repeat command names them. All are done if it is empty.
        shard: its number, starting at 1, and the number of shards.
        changes: if given, only the calls that they touch get faults.
    """

    is_writes_only: bool = False
    only: Sequence[str] = ()
    shard: tuple[int, int] = (1, 1)
    changes: Changes | None = None

    def includes(self, job: Job, *, is_urgent: bool) -> bool:
        if self.only:
            return str(job) in self.only
        return is_urgent or not self.is_writes_only

    def exclusion(self, caller: Caller) -> str:
        """Return why the calls of this code get no faults, or "" if they do."""
        if self.changes is not None:
            touched = [self.changes.touch(site) for site in (caller.site, *caller.route)]
            if not any(touched):
                return OUTSIDE_DIFF
        number, shards = self.shard
        checksum = zlib.crc32(str(caller.site).encode(errors="surrogateescape"))
        return "" if checksum % shards == number - 1 else OTHER_SHARD
