"""The ``unique-ids`` workload, which checks that no ID is returned twice.

An ID is the next value of a counter in a raw key, taken with compare-and-swap. A system whose
compare-and-swap uses the state of a single replica returns the same ID on both sides of a
partition. Every worker uses every counter in turn. With k counters, counter c returns c, k + c, 2k
+ c and so on, so different counters never collide.

If a system's sessions have an ``async def generate()`` method, it is used to get the IDs instead.

There are several counters (``keys``) because a single one would be unfair. A worker far from the
leader loses every race once nearby workers take IDs faster than its compare-and-swap can travel.
"""

from __future__ import annotations

from typing import Any

from splitbrain.checkers.workloads.unique_ids import UniqueIdsChecker
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.workload import ClientState, Kv, OpenKv, Workload
from splitbrain.errors import HarnessError
from splitbrain.harness.generator import repeat
from splitbrain.history.op import Op
from splitbrain.workloads.clients import CONTENDED, CasOptions, SessionClient, change
from splitbrain.workloads.keys import KeyCount


class UniqueIdsOptions(CasOptions, KeyCount):
    keys = 8
    attempts = 20


OPTIONS = UniqueIdsOptions.declarations()


class IdsClient(SessionClient):
    """Implements ``generate`` by incrementing the counter that the operation's index selects."""

    def __init__(
        self, open_kv: OpenKv, counters: int, tries: int, session: Kv | None = None
    ) -> None:
        super().__init__(open_kv, session)
        self._counters = counters
        self._tries = tries

    async def _do(self, session: Kv, op: Op) -> Any:
        if op.f != "generate":
            raise HarnessError(f"unknown operation {op.f!r}: expected generate")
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
    """Clients request IDs, and no ID may be returned twice.

    The IDs come from the system's ``generate`` method if it has one, and otherwise from shared
    counters that are incremented with compare-and-swap.
    """
    options = UniqueIdsOptions.of(spec)
    counters, tries = options.keys, options.attempts
    return Workload(
        name="unique-ids",
        vocabulary="kv",
        generator=repeat({"f": "generate"}),
        client=lambda open_kv: IdsClient(open_kv, counters, tries),
        checkers={"unique-ids": UniqueIdsChecker()},
        functions=("generate",),
        client_state=ClientState.STATELESS,
        methods=(("cas", "generate"),),
        answers=frozenset({CONTENDED}),
    )


WORKLOADS = {"unique-ids": unique_ids}
