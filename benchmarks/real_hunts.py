"""Measure a hunt on real nodes: the time to its first finding, and its runs and faults per minute.

    python benchmarks/real_hunts.py --system etcd --minutes 3
    python benchmarks/real_hunts.py --on local --bug append-no-fsync
    python benchmarks/real_hunts.py --system postgres --on kubernetes --context test \\
        --namespace db --selector app=postgres --endpoints postgresql://app@postgres-primary/app \\
        --minutes 10 --until lost --seeds 1 2 3

The hunt stops at its first finding, or with ``--until``, at the first whose kind matches a regular
expression. The script prints one JSON line for each seed, and asserts nothing.

``time_shares`` divides the time for which tasks occupied a worker. ``faults`` and ``no_faults`` are
the main phases of runs with and without faults. ``other`` is the start of workers, teardown, checks,
reports, and runs without a result. ``clusters`` is the mean number of tasks at once.
"""

from __future__ import annotations

import argparse
import json
import os
import re
import signal
import tempfile
import time
from collections import Counter
from pathlib import Path
from unittest import mock

from splitbrain.campaigns.drill.matrix import Catalogs
from splitbrain.campaigns.hunt.execution import run_hunt
from splitbrain.campaigns.hunt.planning.configurations import Target
from splitbrain.campaigns.hunt.request import HuntFigures, HuntRequest
from splitbrain.campaigns.hunt.workers.cluster_workers import ClusterWorkers
from splitbrain.campaigns.hunt.workers.tasks import Reply
from splitbrain.commands.hunt import hunt_output
from splitbrain.results.hunts import Finding
from splitbrain.runner.result import RunResult

LOCATIONS = ("context", "namespace", "selector", "statefulset", "endpoints")


class Stopwatch:
    """Notes the time of the first finding of a wanted kind, and then stops the hunt."""

    def __init__(self, wanted: str) -> None:
        self._wanted = re.compile(wanted)
        self.found_s: float | None = None

    def progress(self, figures: HuntFigures) -> None:
        if self.found_s is None and any(map(self._wanted.search, figures.kinds)):
            self.found_s = round(figures.seconds, 1)
            signal.raise_signal(signal.SIGINT)

    def finding(self, finding: Finding) -> None:
        print(f"# {finding.sentence}\n# {finding.command}")

    def complain(self, text: str) -> None:
        print(f"# {text}")


def phase_seconds(run: RunResult) -> dict[str, float]:
    """Return the length of each phase of a run."""
    assert run.directory is not None
    with (run.directory / "history.jsonl").open() as file:
        events = [json.loads(line) for line in file if '"f":"phase"' in line]
    main_phase = "faults" if run.spec.nemesis or run.spec.sequences else "no_faults"
    seconds, phase, began_ns = {}, "start", 0
    for event in events:
        seconds[main_phase if phase == "main" else phase] = (event["time_ns"] - began_ns) / 1e9
        phase, began_ns = event["value"]["phase"], event["time_ns"]
    return seconds


def timed_workers(seconds: Counter[str]) -> type[ClusterWorkers]:
    """Return workers that add up the time of each phase, before the hunt deletes the runs."""

    class TimedWorkers(ClusterWorkers):
        polled_s = 0.0

        def replies(self, timeout_s: float) -> list[Reply]:
            tasks, began_s = len(self._jobs), self.polled_s or time.monotonic()
            replies = super().replies(timeout_s)
            self.polled_s = time.monotonic()
            seconds["other"] += tasks * (self.polled_s - began_s)
            for run in (each.value for reply in replies for each in (reply, *reply.later)):
                if isinstance(run, RunResult):
                    phases = phase_seconds(run)
                    seconds.update(phases)
                    seconds["other"] -= sum(phases.values())
            return replies

    return TimedWorkers


def measure(arguments: argparse.Namespace, seed: int, directory: Path) -> dict[str, object]:
    names = ("system", "on", "nemesis", "bugs", "options", *LOCATIONS)
    settings = {name: value for name in names if (value := getattr(arguments, name))}
    settings["load"] = load = tuple(arguments.load)
    request = HuntRequest(
        directory=directory,
        seconds=60 * arguments.minutes,
        seed=seed,
        shrink=False,
    )
    catalogs, stopwatch = Catalogs(), Stopwatch(arguments.until)
    seconds: Counter[str] = Counter()
    with mock.patch(f"{run_hunt.__module__}.ClusterWorkers", timed_workers(seconds)):
        result = run_hunt(Target((), settings, catalogs.of(load)), request, catalogs, stopwatch)
    output = hunt_output(request, result, ())
    return {
        "seed": seed,
        "found_s": stopwatch.found_s,
        "findings": [str(finding.cause) for finding in result.findings],
        "seconds": round(output.seconds),
        "runs": output.runs,
        "faults_per_minute": round(60 * output.faults / output.seconds),
        "clusters": round(seconds.total() / output.seconds, 1),
        "time_shares": {
            name: round(s / seconds.total(), 2) for name, s in seconds.most_common()
        },
        "undecided": output.undecided,
        "load_average": round(os.getloadavg()[0], 1),
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--load", action="append", default=[])
    parser.add_argument("--system", default="minitikv")
    parser.add_argument("--on")
    parser.add_argument("--nemesis")
    for name in LOCATIONS:
        parser.add_argument(f"--{name}")
    parser.add_argument("--bug", dest="bugs", action="append")
    parser.add_argument("--option", dest="options", action="append")
    parser.add_argument("--minutes", type=float, default=1)
    parser.add_argument("--seeds", type=int, nargs="+", default=[1])
    parser.add_argument("--until", default="")
    parser.add_argument("--keep", type=Path, help="a directory in which the hunts are kept")
    arguments = parser.parse_args()
    if arguments.system == "minitikv":
        arguments.on = arguments.on or "local"
    with tempfile.TemporaryDirectory() as scratch:
        for seed in arguments.seeds:
            directory = (arguments.keep or Path(scratch)) / f"seed-{seed}"
            print(json.dumps(measure(arguments, seed, directory)), flush=True)


if __name__ == "__main__":
    main()
