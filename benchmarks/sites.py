"""Measure read latency across three sites for each read mode, in simulated time.

    python benchmarks/sites.py [--delay-ms 20] [--seconds 20] [--seed 1]

There are six stores in three sites, and each region has one replica per site. Messages between
sites take an extra ``--delay-ms``. Clients are co-located with each store.

The ``versioned`` workload writes and reads single keys. Current reads are served by the leader, a
follower or the closest replica. They first need a timestamp from the placement driver's leader,
which may be in any site. Stale reads use an older timestamp, so the closest replica serves them
without contacting another node.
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
    """Return the sorted latencies of all successful ``f`` operations."""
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
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    parser.add_argument("--delay-ms", type=float, default=20.0)
    parser.add_argument("--seconds", type=float, default=20.0)
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args()
    print(
        f"Single-key read latency in simulated ms, with three sites {options.delay_ms:g} ms "
        "apart"
    )
    print("read-from    version   reads     p50     p90     p99")
    for mode in MODES:
        for f, word in (("read", "current"), ("read-at", "earlier")):
            ms = taken_ms(options, mode, f)
            at = [ms[min(len(ms) - 1, int(len(ms) * q))] for q in (0.5, 0.9, 0.99)]
            print(f"{mode:<12} {word:<8} {len(ms):>6} " + " ".join(f"{x:>7.1f}" for x in at))


if __name__ == "__main__":
    main()
