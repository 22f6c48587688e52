"""Sweep third-party packages, and count the defects found, the false alarms and the unknown verdicts.

    python benchmarks/yardstick [NAME...] [--checkout DIRECTORY]

README.md in this directory explains the cases and the results.
"""

from __future__ import annotations

import argparse
from fnmatch import fnmatch
from pathlib import Path

from installing import Cache
from manifest import HERE, Case, read_cases
from scoring import HEADING, Result, row, summary
from sweeping import sweep


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="yardstick", description=__doc__.splitlines()[0])
    parser.add_argument(
        "names",
        nargs="*",
        metavar="NAME",
        help="a case, or a pattern such as 'rq-*' (default: all)",
    )
    parser.add_argument(
        "--checkout",
        type=Path,
        default=HERE.parents[1],
        help="the checkout of splitbrain to measure (default: this one)",
    )
    parser.add_argument(
        "--cache",
        type=Path,
        default=Path.home() / ".cache" / "splitbrain-yardstick",
        help="the directory for packages and results (default: %(default)s)",
    )
    parser.add_argument(
        "--depth",
        choices=["writes", "calls", "full"],
        default="writes",
        help="the depth of every sweep (default: %(default)s)",
    )
    parser.add_argument(
        "--install-only", action="store_true", help="install the packages, but run no sweep"
    )
    return parser.parse_args()


def select(cases: list[Case], patterns: list[str]) -> list[Case]:
    for pattern in patterns:
        if not any(fnmatch(case.name, pattern) for case in cases):
            names = ", ".join(case.name for case in cases)
            raise SystemExit(f"No case matches {pattern!r}. The cases are {names}.")
    patterns = patterns or ["*"]
    return [case for case in cases if any(fnmatch(case.name, pattern) for pattern in patterns)]


def main() -> None:
    arguments = parse_arguments()
    cases = select(read_cases(), arguments.names)
    checkout = arguments.checkout.resolve()
    if not (checkout / "src" / "splitbrain").is_dir():
        raise SystemExit(f"--checkout {checkout} is not a checkout of splitbrain.")
    cache = Cache(arguments.cache.resolve(), checkout)
    installed = [
        (case, variant, cache.install(case, variant))
        for case in cases
        for variant in case.variants
    ]
    if arguments.install_only:
        return

    print(f"Sweeping with {checkout} at the depth {arguments.depth}")
    print(f"The output and the reports are in {cache.results}\n\n{HEADING}", flush=True)
    results: list[Result] = []
    for case, variant, installation in installed:
        directory = cache.results / f"{case.name}.{variant.name}"
        outcome = sweep(case, variant, installation, directory, arguments.depth)
        results.append(Result(case, variant, outcome))
        print(row(results[-1]), flush=True)
    print("", *summary(results), sep="\n")
    if any(result.score == "error" for result in results):
        raise SystemExit("Some sweeps produced no verdict. Read their output.txt.")


if __name__ == "__main__":
    main()
