"""Measure which code of minitikv a simulated hunt executes.

    pip install coverage
    python benchmarks/hunt_coverage.py [--runs 500] [--first-seed 0] [--workload NAME] [--data FILE]

The script draws one random run for each seed, as a hunt does, and runs them all in this process.
It prints every run that is not valid, and then the line and branch coverage of each package in
``cluster``. To list the lines that never ran, use ``coverage report --show-missing --data-file FILE``.

Measuring slows the runs down several times, except on Python 3.14 and later.
"""

from __future__ import annotations

import argparse
import json
import tempfile
import time
from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from importlib.util import find_spec
from pathlib import Path

import coverage

CLUSTER = Path(find_spec("splitbrain").origin).with_name("cluster")
INVALID = 1


def hunt(seeds: Iterable[int], workloads: Sequence[str]) -> Counter[str]:
    """Run the configuration of each seed, and count the verdicts."""
    # Imported here, so that module-level statements count as executed.
    from splitbrain.campaigns.hunt.planning.configurations import ConfigurationChoice, Target
    from splitbrain.runner.catalog import builtin
    from splitbrain.runner.run import run

    catalog, verdicts = builtin(), Counter[str]()
    target = Target(workloads, {}, catalog)
    for seed in seeds:
        spec = target.configuration(ConfigurationChoice(seed))
        result = run(spec, catalog, store=None).result
        verdicts[result.verdict] += 1
        if result.verdict != "valid":
            print(
                f"seed {seed}, {spec.workload}: {result.verdict}: {result.summary}", flush=True
            )
    return verdicts


def print_table(measurement: coverage.Coverage) -> None:
    with tempfile.NamedTemporaryFile("r") as report:
        measurement.json_report(outfile=report.name)
        files = json.load(report)["files"]
    packages: dict[str, Counter[str]] = defaultdict(Counter)
    for name, file in files.items():
        package, *rest = Path(name).resolve().relative_to(CLUSTER).parts
        for row in (package if rest else "(top level)", "~total"):
            for key in ("covered_lines", "num_statements", "covered_branches", "num_branches"):
                packages[row][key] += file["summary"][key]
    print(f"{'package':14}{'lines':>22}{'branches':>22}")
    for package, counts in sorted(packages.items()):
        lines = _fraction(counts["covered_lines"], counts["num_statements"])
        branches = _fraction(counts["covered_branches"], counts["num_branches"])
        print(f"{package.lstrip('~'):14}{lines:>22}{branches:>22}")


def _fraction(part: int, whole: int) -> str:
    return f"{part}/{whole} {part / max(whole, 1):6.1%}"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--runs", type=int, default=500)
    parser.add_argument("--first-seed", type=int, default=0)
    parser.add_argument("--workload", action="append", default=[])
    parser.add_argument("--data", help="save the measurements in this file")
    arguments = parser.parse_args()
    measurement = coverage.Coverage(
        data_file=arguments.data,
        branch=True,
        source=[str(CLUSTER)],
        omit=["*/bugs/*", "*_pb2.py"],
        config_file=False,
    )
    seeds = range(arguments.first_seed, arguments.first_seed + arguments.runs)
    with measurement.collect():
        verdicts = hunt(seeds, arguments.workload)
    print(f"{dict(verdicts)} in {time.process_time():.0f} s of CPU time")
    print_table(measurement)
    return INVALID if verdicts["invalid"] else 0


if __name__ == "__main__":
    raise SystemExit(main())
