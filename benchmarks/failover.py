"""Measure the outage after the leader is killed, in units of the election timeout T = 1 s.

    python benchmarks/failover.py [--on local|sim] [--kills 10] [--seed 1]

Ten workers send a total of 100 operations per second throughout the run. The leader is killed
repeatedly, and is restarted 4 s after each kill.

A gap starts when the kill is requested, and ends at the first successful operation after a new
leader is elected. It therefore includes the kill itself, the wait for a follower's timeout, the
vote, the new leader's first entry, and the time that clients need to find the new leader. Timeouts
are drawn from [T, 2 T), so the expected minimum among four followers is 1.2 T. The target is a
median of at most 2.5 T and a maximum of 5 T.

Times are virtual on ``sim``. On ``local`` they are wall-clock times, and grow with the machine's
load.
"""

from __future__ import annotations

import argparse
import os
import statistics
import tempfile
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from splitbrain.contracts.spec import ScheduledFault, TestSpec
from splitbrain.history.history import History
from splitbrain.results.runs import read_run
from splitbrain.runner import catalog as catalogs
from splitbrain.runner.run import run as run_test

SECOND = 1_000_000_000
FIRST_S, PERIOD_S, DOWN_S = 6.0, 8.0, 4.0

PLAIN: Mapping[str, str | int | float | bool] = {
    "sim-delay-ms": 0.5,
    "sim-jitter-ms": 1.0,
    "sim-fsync-ms": 0.5,
    "sim-order": "time",
    "entries-per-append": 64,
    "inflight": 256,
    "snapshot-every": 10_000,
    "snapshot-tail": 1_000,
    "slow-apply-ms": 0.0,
    "slow-commit-ms": 0.0,
    "election-timeouts": "",
}
"""Fixed values for the knobs, which are otherwise drawn from the seed.

Some random values would distort the result. For example, equal election timeouts cause split votes.
"""


def kills_of_the_leader(count: int) -> tuple[ScheduledFault, ...]:
    """Return a schedule that kills the leader every eight seconds, and then restarts it."""
    schedule: list[ScheduledFault] = []
    for number in range(count):
        at_s, id_ = FIRST_S + PERIOD_S * number, f"kill-{number + 1}"
        kill = ScheduledFault(
            time_ns=int(at_s * SECOND), f="start-kill", targets=("leader",), id=id_
        )
        restart = ScheduledFault(time_ns=int((at_s + DOWN_S) * SECOND), f="stop-kill", id=id_)
        schedule += [kill, restart]
    return tuple(schedule)


def spec_of(substrate: str, seed: int, kills: int) -> TestSpec:
    """Return the spec of the run to measure."""
    return TestSpec(
        workload="register",
        substrate=substrate,
        seed=seed,
        time_limit_s=FIRST_S + PERIOD_S * kills,
        schedule=kills_of_the_leader(kills),
        options=PLAIN,
    )


def gaps_s(history: History, events: Sequence[Mapping[str, Any]]) -> list[float]:
    """Return the gap in seconds after each leader kill, or infinity if service never resumed."""
    elected = [event["time_ns"] for event in events if event["kind"] == "leader"]
    succeeded = [op.time_ns for op in history if op.process >= 0 and op.type == "ok"]
    gaps = []
    for completion in history:
        begun = history.invocation(completion.index)
        if completion.f != "start-kill" or begun is None:
            continue  # not the completion of a kill
        kill = history[begun]
        value = completion.value
        if value["parameters"].get("leader") not in value["targets"]:
            continue  # there was no leader at that time
        leader_ns = min((at for at in elected if at > kill.time_ns), default=None)
        success_ns = min(
            (at for at in succeeded if leader_ns is not None and at > leader_ns), default=None
        )
        gap = float("inf") if success_ns is None else (success_ns - kill.time_ns) / SECOND
        gaps.append(gap)
    return gaps


def measure(spec: TestSpec, store: Path) -> tuple[str, list[float]]:
    """Run the test, and return the headline of its verdict and its gaps."""
    finished = run_test(spec, catalogs.builtin(), store=store)
    run = read_run(finished.directory)
    return finished.sentence, gaps_s(run.history, run.events)


def main() -> None:
    parser = argparse.ArgumentParser(
        description="Measure the outage after the leader is killed."
    )
    parser.add_argument("--on", choices=("local", "sim"), default="local")
    parser.add_argument("--kills", type=int, default=10)
    parser.add_argument("--seed", type=int, default=1)
    given = parser.parse_args()
    load = os.getloadavg()[0]
    with tempfile.TemporaryDirectory() as store:
        spec = spec_of(given.on, given.seed, given.kills)
        sentence, gaps = measure(spec, Path(store))
    print(f"{sentence}\nload average before: {load:.1f} on {os.cpu_count()} cores")
    if not gaps:
        raise SystemExit("no result: the cluster had no leader at the time of any kill")
    print(f"on {given.on}, {len(gaps)} leader kills, gaps in units of T = 1 s:")
    print("  " + "  ".join(f"{gap:.2f}" for gap in gaps))
    print(
        f"  median {statistics.median(gaps):.2f} T (target at most 2.5), "
        f"longest {max(gaps):.2f} T (target at most 5)"
    )


if __name__ == "__main__":
    main()
