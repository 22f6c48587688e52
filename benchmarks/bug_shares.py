"""Count the seeds that find each seeded bug.

    python benchmarks/bug_shares.py [BUG ...]
    python benchmarks/bug_shares.py --ordinary [BUG ...]

The first form runs the command that ``list bugs`` prints, with seeds 1 to 20. The second runs the
bug's workload with ``--nemesis all`` and no tuning, with seeds 1 to 5.

For each bug, the script prints how many seeds found it, the anomaly kinds reported, and the
wall-clock time of the longest run. Copy the counts from the first form into each bug's file in
``cluster/bugs``.
"""

from __future__ import annotations

import json
import shlex
import subprocess
import sys
import tempfile
import time
from collections import Counter

INVALID = 1
ORDINARY = "--on sim --nemesis all --time-limit 60 --seed N"


def tool(*words: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "splitbrain", *words]
    return subprocess.run(command, capture_output=True, text=True, check=False)


def main() -> None:
    wanted = set(sys.argv[1:])
    ordinary = "--ordinary" in wanted
    wanted.discard("--ordinary")
    seeds = range(1, 6 if ordinary else 21)
    any_seed = 0
    for bug in json.loads(tool("list", "bugs", "--json").stdout)["bugs"]:
        if wanted and bug["name"] not in wanted:
            continue
        command = shlex.split(bug["command"])[1:]
        if ordinary:
            command = [*command[:2], "--bug", bug["name"], *ORDINARY.split()]
        found, kinds, longest_s = [], Counter(), 0.0
        with tempfile.TemporaryDirectory() as store:
            for seed in seeds:
                words = [str(seed) if word == "N" else word for word in command]
                begun = time.perf_counter()
                done = tool(*words, "--json", "--results-dir", store)
                longest_s = max(longest_s, time.perf_counter() - begun)
                if done.returncode == INVALID:
                    found.append(seed)
                    kinds.update({a["kind"] for a in json.loads(done.stdout)["anomalies"]})
        any_seed += bool(found)
        named = ", ".join(f"{kind} {count}" for kind, count in kinds.most_common())
        print(
            f"{bug['name']} ({bug['id']}): {len(found)}/{len(seeds)}, {named}; "
            f"longest {longest_s:.1f} s",
            flush=True,
        )
    print(f"bugs found by at least one seed: {any_seed}")


if __name__ == "__main__":
    main()
