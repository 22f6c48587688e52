"""What reads take in three sites, by who serves them; in simulated time.

    python benchmarks/sites.py [--delay-ms 20] [--seconds 20] [--seed 1]

Six stores in three sites, three replicas of each region, one in each site; a message takes
``--delay-ms`` longer from site to site.  Clients are beside each store.  Single keys are written, and
read by ``versioned``: now, by the leader, by another replica, by the closest one; and as of an older
timestamp, by the closest one, which asks nobody.  A read of now needs a timestamp of the placement
driver first, wherever that leads.
"""

from __future__ import annotations

import argparse
import tempfile
from pathlib import Path

from splitbrain.contracts.spec import TestSpec
from splitbrain.results.runs import read_run
from splitbrain.runner import catalog as catalogs
from splitbrain.runner.run import run as run_test

MODES = ("leader", "follower", "closest", "stale")


def taken_ms(options: argparse.Namespace, mode: str, f: str) -> list[float]:
    """What each successful operation ``f`` took, ascending."""
    spec = TestSpec(
        workload="versioned",
        substrate="sim",
        nodes=tuple(f"n{number}" for number in range(1, 7)),
        topology="3dc",
        concurrency=12,
        rate_hz=40.0,
        seed=options.seed,
        time_limit_s=options.seconds,
        options={
            "read-from": mode,
            "read-share": 0.8,
            "keys": 30,
            "site-delay-ms": options.delay_ms,
        },
    )
    with tempfile.TemporaryDirectory() as store:
        finished = run_test(spec, catalogs.builtin(), store=Path(store))
        history = read_run(finished.directory).history
    assert finished.verdict != "invalid", finished.sentence
    return sorted(
        (end.time_ns - invoke.time_ns) / 1e6
        for invoke, end in history.invocations()
        if invoke.f == f and end is not None and end.type == "ok"
    )


def main() -> None:
    """Print the table."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    parser.add_argument("--delay-ms", type=float, default=20.0)
    parser.add_argument("--seconds", type=float, default=20.0)
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args()
    print(
        f"Reads of one key, three sites, {options.delay_ms:g} ms from site to site, in simulated ms"
    )
    print("read-from    of        reads     p50     p90     p99")
    for mode in MODES:
        for f, word in (("read", "now"), ("read-at", "earlier")):
            ms = taken_ms(options, mode, f)
            at = [ms[min(len(ms) - 1, int(len(ms) * q))] for q in (0.5, 0.9, 0.99)]
            print(f"{mode:<12} {word:<8} {len(ms):>6} " + " ".join(f"{x:>7.1f}" for x in at))


if __name__ == "__main__":
    main()
