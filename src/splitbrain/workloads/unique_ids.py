"""``unique-ids``: clients request ids, and no id may be returned twice.

An id is the next value of a counter in a raw key, taken by compare-and-swap.  A system whose
compare-and-swap uses the state of a single replica returns an id twice: once on either side of a
partition.  Every worker uses every counter in turn.  Of k counters, counter c returns c, k + c,
2 k + c ..., so that ids of different counters differ.

If a system's sessions have ``async def generate()``, that returns the ids instead.

There are several counters (``keys``) because a single one is unfair: a worker far from the leader loses
every race as soon as the near ones take ids faster than its compare-and-swap travels.
"""

from __future__ import annotations

from typing import Any

from splitbrain.checkers.unique_ids import UniqueIdsChecker
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.workload import Kv, OpenKv, Workload
from splitbrain.errors import HarnessError
from splitbrain.harness.generator import repeat
from splitbrain.history.op import Op
from splitbrain.workloads.clients import CONTENDED, CasOptions, SessionClient, change
from splitbrain.workloads.keys import KeyCount


class UniqueIdsOptions(CasOptions, KeyCount):
    keys = 8
    tries = 20


OPTIONS = UniqueIdsOptions.declarations()


class IdsClient(SessionClient):
    """``generate``: the next value of the counter whose turn it is, by the operation's index."""

    def __init__(
        self, open_kv: OpenKv, counters: int, tries: int, session: Kv | None = None
    ) -> None:
        super().__init__(open_kv, session)
        self._counters = counters
        self._tries = tries

    async def _do(self, session: Kv, op: Op) -> Any:
        if op.f != "generate":
            raise HarnessError(f"unique-ids has no operation {op.f!r}")
        generate = getattr(session, "generate", None)
        if generate is not None:
            return await generate()
        step, counter = self._counters, op.index % self._counters
        return await change(
            session,
            f"ids-{counter}",
            lambda last: counter if last is None else last + step,
            kind=int,
            tries=self._tries,
        )


def unique_ids(spec: TestSpec) -> Workload:
    """Ids from shared counters; no id may be given twice."""
    options = UniqueIdsOptions.of(spec)
    counters, tries = options.keys, options.tries
    return Workload(
        name="unique-ids",
        vocabulary="kv",
        generator=repeat({"f": "generate"}),
        client=lambda open_kv: IdsClient(open_kv, counters, tries),
        checkers={"unique-ids": UniqueIdsChecker()},
        functions=("generate",),
        methods=(("cas", "generate"),),
        answers=frozenset({CONTENDED}),
    )


WORKLOADS = {"unique-ids": unique_ids}
