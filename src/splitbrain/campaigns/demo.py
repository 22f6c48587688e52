"""The runs of ``splitbrain demo``: two tests of minitikv, one correct and one with a seeded bug.

The first run is a correct minitikv under partitions and kills: valid.  The second acknowledges a write
as soon as the leader has logged it; the leader is isolated again and again, so acknowledged writes are
lost: invalid.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

import msgspec

from splitbrain.checkers.verdict import Verdict
from splitbrain.contracts.spec import ScheduledFault, TestSpec
from splitbrain.env.signals import Signals
from splitbrain.runner.catalog import Catalog
from splitbrain.runner.evaluation import worst_exit
from splitbrain.runner.result import RunResult
from splitbrain.runner.run import run


class Part(msgspec.Struct, frozen=True, kw_only=True):
    """One run of the demo and the verdict that it should give."""

    title: str
    spec: TestSpec
    expect: Verdict


def demo_parts(*, seconds: float = 20.0, seed: int = 1, on: str = "local") -> tuple[Part, Part]:
    """The two runs, on the substrate of that name."""
    correct = TestSpec(
        workload="register",
        substrate=on,
        nemesis=("partition", "kill"),
        nemesis_interval_s=3.0,
        time_limit_s=seconds,
        seed=seed,
    )
    broken = TestSpec(
        workload="register",
        substrate=on,
        bugs=("ack-on-append",),
        schedule=tuple(_isolate_leader(seconds)),
        time_limit_s=seconds,
        seed=seed,
    )
    return (
        Part(
            title="minitikv as it is, under partitions and kills", spec=correct, expect="valid"
        ),
        Part(
            title="minitikv that acknowledges a write before a majority has it, its leader cut off",
            spec=broken,
            expect="invalid",
        ),
    )


def _isolate_leader(seconds: float) -> Iterator[ScheduledFault]:
    """Isolate the leader for 3 s, every 6 s."""
    begin, number = 3.0, 1
    while begin + 3.0 < seconds:
        id_ = f"partition-{number}"
        yield ScheduledFault(
            time_ns=int(begin * 1e9),
            f="start-partition",
            parameters={"shape": "isolate-leader"},
            id=id_,
        )
        yield ScheduledFault(time_ns=int((begin + 3.0) * 1e9), f="stop-partition", id=id_)
        begin, number = begin + 6.0, number + 1


def run_demo(
    catalog: Catalog,
    store: Path,
    parts: Sequence[Part],
    *,
    on_start: Callable[[Part], Callable[[Any], None] | None],
    on_end: Callable[[Part, RunResult], None],
    own_process: bool = False,
) -> int:
    """Run the parts one after the other; ``on_start`` may return a callback for a part's progress.

    Returns:
        0 when each gave the verdict expected of it; 1 when one expected valid is invalid, or one
        expected invalid is valid; 3 when one was left unknown, or a signal ended it.
    """
    codes, signals = [], Signals(own_process=own_process)
    for part in parts:
        finished = run(
            part.spec, catalog, store=store, progress=on_start(part), signals=signals
        )
        on_end(part, finished)
        if finished.verdict == part.expect:
            codes.append(0)
        else:
            codes.append(3 if "unknown" in (finished.verdict, part.expect) else 1)
        if finished.interrupted:
            break
    if len(codes) < len(parts):
        codes.append(3)  # the parts that did not run have no verdict
    return worst_exit(codes)
