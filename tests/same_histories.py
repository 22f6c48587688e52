"""Checks that simulated runs still give the same histories, byte for byte.

    python tests/same_histories.py            # print the runs whose history differs; exit code 1
    python tests/same_histories.py --record   # record the current histories
    python tests/same_histories.py bank       # only runs whose arguments contain that word

A refactoring must not change any history.  After an intended change of events, record them again.
"""

from __future__ import annotations

import contextlib
import hashlib
import io
import multiprocessing
import re
import sys
import tempfile
from pathlib import Path

from splitbrain.cli import main as command_line

RECORD = Path(__file__).with_suffix(".sha256")
_CRASH = re.compile(rb'("f":"node-crash","value":).*')
"""A crash event contains file names and line numbers, which a refactoring may change."""

_WORKLOADS = """
    register cas-register kv set unique-ids append wr txn-kv bank long-fork monotonic write-skew
    snapshot-reads versioned lock queue txn-set
"""
"""These workloads run with all faults.  Seeds are numbered across this list and ``_FAULT_RUNS``."""

_FAULT_RUNS = """
    register      --nemesis partition,kill,pause --nemesis-interval 1
    register      --nemesis power,clock,network --nemesis-interval 1
    kv            --nemesis client-net,disk-slow,disk-error --nemesis-interval 1
    cas-register  --nemesis corruption,rate,disk-full --nemesis-interval 1
    set           --nemesis bit-flip,truncate --nemesis-interval 2
    append        --nemesis transfer,split,merge,move-peer --nemesis-interval 1 --option replicas=3
    bank          --nemesis evict-leader,pd-transfer,gc,compact --nemesis-interval 1
    txn-set       --nemesis client-pause,client-drop,failpoint --nemesis-interval 1
    wr            --nemesis add-store,restart --nemesis-interval 2 --nodes 6 --option spares=1
    bank          --nemesis kill --option txn-mode=pessimistic --option isolation=serializable
    bank          --option commit-path=group
    register      --option lease-reads=true --topology 3dc --nodes 3
    register      --bug ack-on-append --nemesis partition
    register      --bug local-leader-read --nemesis partition
    register      --bug plain-follower-read --nemesis partition --option read-from=follower
    monotonic     --bug tso-two-leaders --nemesis partition --option shapes=isolate-pd-leader
    bank          --bug no-conflict-check
    bank          --bug read-ignores-lock --option commit-path=2pc
    append        --bug gc-eats-latest --nemesis gc
    register      --bug conf-overlap --faults conf-overlap --option first-stores=n1,n2,n3
    register      --bug lease-from-response --faults lease-from-response --nodes 3
    edge          --nemesis kill,partition --nemesis-interval 1
"""


def runs() -> list[str]:
    workload_runs = [
        f"{name} --nemesis all --nemesis-interval 1" for name in _WORKLOADS.split()
    ]
    fault_runs = [" ".join(line.split()) for line in _FAULT_RUNS.strip().splitlines()]
    return [
        f"{arguments} --time-limit 10 --seed {seed}"
        for seed, arguments in enumerate([*workload_runs, *fault_runs], start=1)
    ]


def fingerprint(run: str) -> str:
    with tempfile.TemporaryDirectory() as store:
        arguments = ["run", *run.split(), "--on", "sim", "--json", "--results-dir", store]
        with contextlib.redirect_stdout(io.StringIO()), contextlib.suppress(SystemExit):
            command_line(arguments)  # the verdict does not matter here
        (history,) = Path(store).glob("**/history.jsonl")
        return hashlib.sha256(_CRASH.sub(rb"\1", history.read_bytes())).hexdigest()


def main() -> int:
    words = [word for word in sys.argv[1:] if word != "--record"]
    selected_runs = [run for run in runs() if all(word in run for word in words)]
    fingerprint(f"{runs()[0]} --time-limit 0.1")  # imports the modules once, before the fork
    with multiprocessing.get_context("fork").Pool(2, maxtasksperchild=1) as pool:
        digests = dict(
            zip(selected_runs, pool.map(fingerprint, selected_runs, chunksize=1), strict=True)
        )
    lines = RECORD.read_text(encoding="utf-8").splitlines() if RECORD.exists() else []
    recorded_digests = {
        run: digest for digest, _, run in (line.partition("  ") for line in lines)
    }
    if "--record" in sys.argv:
        all_digests = {**recorded_digests, **digests}
        text = "".join(f"{all_digests[run]}  {run}\n" for run in runs() if run in all_digests)
        RECORD.write_text(text, encoding="utf-8")
        return 0
    changed_runs = [run for run in selected_runs if digests[run] != recorded_digests.get(run)]
    for run in changed_runs:
        print(f"changed history: {run}")
    print(
        f"{len(selected_runs) - len(changed_runs)} of {len(selected_runs)} histories are the same"
    )
    return bool(changed_runs)


if __name__ == "__main__":
    raise SystemExit(main())
