"""Measure a hunt on real nodes: the time to its first finding, and its runs and faults per minute.

    python benchmarks/real_hunts.py --system etcd --minutes 3
    python benchmarks/real_hunts.py --on local --bug append-no-fsync
    python benchmarks/real_hunts.py --system postgres --on kubernetes --context test \\
        --namespace db --selector app=postgres --endpoints postgresql://app@postgres-primary/app \\
        --minutes 10 --until lost --seeds 1 2 3

The hunt stops at its first finding, or with ``--until``, at the first whose kind matches a regular
expression. The script prints one JSON line for each seed, and asserts nothing.
"""

from __future__ import annotations

import argparse
import json
import os
import re
import signal
import tempfile
from pathlib import Path

from splitbrain.campaigns.drill.matrix import Catalogs
from splitbrain.campaigns.hunt.execution import run_hunt
from splitbrain.campaigns.hunt.planning.configurations import Target
from splitbrain.campaigns.hunt.request import HuntFigures, HuntRequest
from splitbrain.commands.hunt import hunt_output
from splitbrain.results.hunts import Finding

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


def measure(arguments: argparse.Namespace, seed: int, directory: Path) -> dict[str, object]:
    names = ("system", "on", "nemesis", "bugs", "options", *LOCATIONS)
    settings = {name: value for name in names if (value := getattr(arguments, name))}
    request = HuntRequest(
        directory=directory,
        seconds=60 * arguments.minutes,
        seed=seed,
        shrink=False,
    )
    catalogs, stopwatch = Catalogs(), Stopwatch(arguments.until)
    result = run_hunt(Target((), settings, catalogs.of(())), request, catalogs, stopwatch)
    output = hunt_output(request, result, ())
    return {
        "seed": seed,
        "found_s": stopwatch.found_s,
        "findings": [str(finding.cause) for finding in result.findings],
        "seconds": round(output.seconds),
        "runs": output.runs,
        "faults_per_minute": round(60 * output.faults / output.seconds),
        "undecided": output.undecided,
        "load_average": round(os.getloadavg()[0], 1),
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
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
