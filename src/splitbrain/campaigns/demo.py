"""The two minitikv tests that ``splitbrain demo`` runs.

The first tests a correct cluster under partitions, kills and clock skew, and should be valid. The
second enables a seeded bug that acknowledges a write as soon as the leader has logged it. The
leader is repeatedly partitioned from the other nodes, so acknowledged writes are lost and the test
should be invalid.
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
from splitbrain.runner.checking.evaluation import worst_exit
from splitbrain.runner.result import RunResult
from splitbrain.runner.run import run


class Part(msgspec.Struct, frozen=True, kw_only=True):
    """One run of the demo and its expected verdict."""

    title: str
    spec: TestSpec
    expect: Verdict


def demo_parts(*, seconds: float = 20.0, seed: int = 1, on: str = "local") -> tuple[Part, Part]:
    """Return the two runs. ``on`` is the name of the substrate."""
    correct = TestSpec(
        workload="register",
        substrate=on,
        nemesis=("partition", "kill", "clock"),
        nemesis_interval_s=min(3.0, seconds / 8),  # every kind of fault gets a turn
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
            title="Test 1 of 2: a correct minitikv cluster (should be VALID)\nThe test partitions "
            "the network, kills nodes and skews their clocks.",
            spec=correct,
            expect="valid",
        ),
        Part(
            title="Test 2 of 2: minitikv with a deliberate bug (should be INVALID)\nThe leader "
            "acknowledges writes before replicating them, so partitions lose data.",
            spec=broken,
            expect="invalid",
        ),
    )


def _isolate_leader(seconds: float) -> Iterator[ScheduledFault]:
    """Partition the leader from the other nodes for 3 s out of every 6 s."""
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
    """Run the parts in order. ``on_start`` may return a progress callback for the part.

    Returns:
        The exit code. It is 0 if every part had its expected verdict, 1 if a part had the opposite
            verdict, and 3 if a verdict was unknown or a signal interrupted the demo.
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
