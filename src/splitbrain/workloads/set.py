"""The ``set`` workload, which adds elements to sets and finally has every worker read every set.

A set is stored as a list in one raw key. An add reads the list and replaces it with one that has
the new element, so an acknowledged add that is missing on a later leader shows up as a lost
element. All elements are unique integers. Several sets are in use at a time, and each is retired
after some operations to keep the lists short. For a single long list, use ``--option keys=1`` with
large values of ``ops-per-key-min`` and ``ops-per-key-max``.
"""

from __future__ import annotations

from typing import Any

from splitbrain.checkers.workloads.set_full import SetFullChecker
from splitbrain.contracts.option import option
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.workload import ClientState, Kv, OpenKv, Workload
from splitbrain.env.random import Stream
from splitbrain.errors import HarnessError
from splitbrain.history.op import Op
from splitbrain.workloads.clients import CONTENDED, CasOptions, SessionClient, change, of_kind
from splitbrain.workloads.durability import with_catch_up
from splitbrain.workloads.keys import FinalReadsByAll, KeyWindow, ReadShare, sliding_keys


class SetReads(ReadShare):
    read_share = 0.4
    linearizable: bool = option(
        True,
        "Require each read of a set to include every element that was added before the read "
        "began.",
    )


class SetOptions(KeyWindow, SetReads, CasOptions):
    keys = 4
    ops_per_key_min = 200
    ops_per_key_max = 400


OPTIONS = SetOptions.declarations()


class SetClient(SessionClient):
    """Implements ``add`` and ``read`` for sets that are stored as lists in raw keys."""

    def __init__(self, open_kv: OpenKv, tries: int, session: Kv | None = None) -> None:
        super().__init__(open_kv, session)
        self._tries = tries

    async def _do(self, session: Kv, op: Op) -> Any:
        """Run the operation, treating an absent key as an empty set."""
        key = f"set-{op.key}"
        if op.f == "read":
            return of_kind(await session.get(key), list, key) or []
        if op.f != "add":
            raise HarnessError(f"unknown set operation {op.f!r}: expected add or read")
        await change(
            session, key, lambda old: [*(old or []), op.value], kind=list, tries=self._tries
        )
        return op.value


def set_workload(spec: TestSpec) -> Workload:
    """Elements added to a set must never be lost, duplicated or fabricated.

    Clients use compare-and-swap to add unique integers to sets, and read whole sets. At the end of
    the test, every client reads every set to detect lost elements. A read that temporarily misses
    an element that was already added is also an anomaly, unless the ``linearizable`` option is
    false.
    """
    options = SetOptions.of(spec)
    reads, tries = options.read_share, options.attempts
    linearizable = SetOptions.given(spec).linearizable
    if linearizable is None:
        linearizable = spec.level != "eventual"

    def draw(stream: Stream, unique: int) -> tuple[str, Any]:
        return ("read", None) if stream.random() < reads else ("add", unique)

    workload = Workload(
        name="set",
        vocabulary="kv",
        generator=sliding_keys(draw, options),
        final_generator=FinalReadsByAll(),
        final_reads="every-node",
        client=lambda open_kv: SetClient(open_kv, tries),
        checkers={"set": SetFullChecker(linearizable=linearizable)},
        functions=("add", "read"),
        client_state=ClientState.STATELESS,
        methods=("get", "cas"),
        answers=frozenset({CONTENDED}),
    )
    return workload if linearizable else with_catch_up(workload, spec)


WORKLOADS = {"set": set_workload}
