"""``set``: elements are added, never removed; at the end every worker reads every set.

A set is a list in one raw key.  An add reads it, and replaces it by the list with one more element, so
an acknowledged add that a later leader lacks is a lost element.  All elements of a test are distinct
integers.  Several sets are in use at once, and each is retired after some operations, so that lists and
reads stay short.  With ``--option keys=1`` and large values of ``ops-per-key-min`` and ``-max`` there
is one long list.
"""

from __future__ import annotations

from typing import Any

from splitbrain.checkers.set_full import SetFullChecker
from splitbrain.contracts.option import option
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.workload import Kv, OpenKv, Workload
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
        "Require each read of a set to return all elements that were added before it began.",
    )


class SetOptions(KeyWindow, SetReads, CasOptions):
    keys = 4
    ops_per_key_min = 200
    ops_per_key_max = 400


OPTIONS = SetOptions.declarations()


class SetClient(SessionClient):
    """``add`` and ``read`` of sets that are lists in raw keys."""

    def __init__(self, open_kv: OpenKv, tries: int, session: Kv | None = None) -> None:
        super().__init__(open_kv, session)
        self._tries = tries

    async def _do(self, session: Kv, op: Op) -> Any:
        """An absent list is an empty set."""
        key = f"set-{op.key}"
        if op.f == "read":
            return of_kind(await session.get(key), list, key) or []
        if op.f != "add":
            raise HarnessError(f"a set has no operation {op.f!r}")
        await change(
            session, key, lambda old: [*(old or []), op.value], kind=list, tries=self._tries
        )
        return op.value


def set_workload(spec: TestSpec) -> Workload:
    """Elements are added and must not get lost; at the end every worker reads all sets."""
    options = SetOptions.of(spec)
    reads, tries = options.read_share, options.tries

    def draw(stream: Stream, unique: int) -> tuple[str, Any]:
        return ("read", None) if stream.random() < reads else ("add", unique)

    workload = Workload(
        name="set",
        vocabulary="kv",
        generator=sliding_keys(draw, options),
        final_generator=FinalReadsByAll(),
        client=lambda open_kv: SetClient(open_kv, tries),
        checkers={"set": SetFullChecker(linearizable=options.linearizable)},
        functions=("add", "read"),
        methods=("get", "cas"),
        answers=frozenset({CONTENDED}),
    )
    return workload if options.linearizable else with_catch_up(workload, spec)


WORKLOADS = {"set": set_workload}
