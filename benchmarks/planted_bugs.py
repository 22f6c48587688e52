"""Measure how long a simulated hunt takes to find bugs planted in examples/replicated_register.

    python benchmarks/planted_bugs.py [BUG ...] [--minutes 2] [--seeds 1 2 3] [--jobs 1]
    python benchmarks/planted_bugs.py fixed --minutes 20

Each bug is a small change to the service after the tutorial's fix has been applied. The name
``fixed`` selects that service unchanged. Each hunt has the default settings, except that it stops at
its first finding and does not shrink it. The script prints the wall-clock time of the hunt, and the
CPU time of its runs up to that finding. It exits with 1 if a hunt ends with an error, or reports a
finding in the fixed service.

``--keep DIR`` keeps the changed services and their hunts. Add ``--minutes 0`` to write only the
services.
"""

from __future__ import annotations

import argparse
import json
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

EXAMPLE = Path(__file__).resolve().parents[1] / "examples" / "replicated_register"
PLUGIN = "replicated_register.py"
FIXED = "fixed"

Patch = dict[str, str]
"""Maps each piece of source code to its replacement."""

FIX: Patch = {
    'if op == "get":': (
        'if op == "get" and all(v["accepted"] == latest["accepted"] for v in votes):'
    )
}
BUGS: dict[str, Patch] = {
    # The log is flushed to the kernel, but not to the disk.
    "missing-fsync": {"        os.fsync(self.log.fileno())\n": ""},
    # A vote is sent at once, and logged 10 ms later.
    "reply-before-persisting": {
        "self.save({key: slot})": (
            "asyncio.get_running_loop().call_later(0.01, self.save, {key: slot})"
        )
    },
    # Accepted values are logged, but promises are kept only in memory.
    "volatile-promise": {"            self.save({key": "                self.save({key"},
    # The majority is rounded down, to 2 of 5 nodes or 1 of 3.
    "wrong-quorum": {"(len(peers) + 1) // 2 + 1": "(len(peers) + 1) // 2"},
    # A ballot does not identify its proposer, so two nodes can use the same one.
    "ballot-reuse": {"[self.round, self.name]": '[self.round, ""]'},
    # A read returns a value that only a minority has accepted. This is the tutorial's bug.
    "skipped-write-back": {new: old for old, new in FIX.items()},
    # A write that times out is reported as having had no effect.
    "definite-timeout": {'return {"status": failure}': 'return {"status": "unavailable"}'},
    # A write is applied again when it is retried, although its first attempt took effect.
    "repeated-retry": {"writes.get(self.name) == request_id": "False"},
    # The log is compacted in place, instead of being replaced with a new file.
    "non-atomic-rewrite": {
        'path.with_suffix(".new").open("wb")': 'path.open("wb")',
        "        os.replace(self.log.name, path)\n": "",
    },
    # Recovery does not expect an incomplete last record.
    "torn-tail": {
        "            with suppress(ValueError):  # a power loss can tear the last line\n    ": ""
    },
}


def patched(source: str, patch: Patch) -> str:
    for old, new in patch.items():
        if source.count(old) != 1:
            raise ValueError(f"server.py contains {old!r} {source.count(old)} times, not once")
        source = source.replace(old, new)
    return source


def write_service(name: str, directory: Path) -> None:
    """Write the plugin and the fixed service, with the named bug planted in it."""
    source = patched((EXAMPLE / "server.py").read_text(), FIX)
    directory.mkdir(parents=True, exist_ok=True)
    (directory / "server.py").write_text(patched(source, {} if name == FIXED else BUGS[name]))
    shutil.copy(EXAMPLE / PLUGIN, directory)


def hunt(directory: Path, seed: int, minutes: float, jobs: int) -> dict[str, Any]:
    """Run a new hunt on the service in ``directory``, and return its JSON output."""
    state = tempfile.mkdtemp(prefix=f"seed-{seed}-", dir=directory)
    command = [sys.executable, "-m", "splitbrain", "hunt", "--on", "sim", "--load", PLUGIN]
    command += ["--system", "replicated-register", "--first", "--no-shrink", "--json"]
    command += [f"--seed={seed}", f"--minutes={minutes}", f"--jobs={jobs}"]
    command += [f"--results-dir={state}"]
    done = subprocess.run(command, cwd=directory, capture_output=True, text=True, check=False)
    if done.returncode not in (0, 1, 3) or not done.stdout:
        raise SystemExit(f"the hunt exited with {done.returncode}:\n{done.stderr}{done.stdout}")
    return json.loads(done.stdout)


def measure(name: str, directory: Path, seed: int, arguments: argparse.Namespace) -> bool:
    """Print one row of the table, and return whether the hunt had a finding."""
    output = hunt(directory, seed, arguments.minutes, arguments.jobs)
    first = min(output["findings"], key=lambda found: found.get("after_s", 0), default=None)
    cpu_s = first.get("after_s", 0) if first else output["processor_seconds"]
    print(
        f"{name:24}{seed:5}{output['seconds']:8.1f}{cpu_s:8.1f}{output['runs']:6}"
        f"{sum(output['undecided'].values()):11}  {first['sentence'] if first else 'none'}",
        flush=True,
    )
    return first is not None


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("names", nargs="*", metavar="BUG", help=", ".join([*BUGS, FIXED]))
    parser.add_argument("--minutes", type=float, default=2, help="the limit for each hunt")
    parser.add_argument("--seeds", type=int, nargs="+", default=[1])
    parser.add_argument("--jobs", type=int, default=1)
    parser.add_argument("--keep", type=Path, metavar="DIR")
    arguments = parser.parse_args()
    names = arguments.names or list(BUGS)
    if unknown := sorted(set(names) - {*BUGS, FIXED}):
        parser.error(f"unknown bug {unknown[0]}: choose from {', '.join([*BUGS, FIXED])}")
    with tempfile.TemporaryDirectory() as scratch:
        root = (arguments.keep or Path(scratch)).resolve()
        for name in names:
            write_service(name, root / name)
        if not arguments.minutes:
            return 0
        print(f"{'bug':24}{'seed':>5}{'wall s':>8}{'CPU s':>8}{'runs':>6}  undecided  finding")
        results = [
            (name, measure(name, root / name, seed, arguments))
            for name in names
            for seed in arguments.seeds
        ]
    if planted := [found for name, found in results if name != FIXED]:
        print(f"{sum(planted)} of {len(planted)} hunts found the planted bug")
    return int((FIXED, True) in results)


if __name__ == "__main__":
    raise SystemExit(main())
