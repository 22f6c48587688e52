"""Count the source files that one read passes through, from invocation to completion.

The script profiles a simulated run with one client, using `sys.setprofile` to observe every Python
function call. Between the moments when a read's invocation and its completion are written to the
history, it records each file under src/splitbrain in which a function is called or resumed.

The simulation is single-threaded, so this covers everything that the read needs: the harness, the
client, the network, and the stores with their consensus protocol. A tick or heartbeat sometimes
occurs during a read, so the script reports the successful read that entered the fewest files.

    python benchmarks/files_entered.py [--workload register] [--seconds 5] [--most 30]
"""

from __future__ import annotations

import argparse
import contextlib
import io
import sys
import tempfile
from pathlib import Path
from types import FrameType
from typing import Any

import splitbrain
from splitbrain.cli import main as command_line
from splitbrain.history.jsonl import JsonlWriter
from splitbrain.history.op import Op

ROOT = str(Path(splitbrain.__file__).parent)


class Entered:
    """Collects the files that each read enters."""

    def __init__(self) -> None:
        self.reads: list[set[str]] = []
        self._files: set[str] = set()

    def _on_call(self, frame: FrameType, event: str, _: Any) -> None:
        if event == "call":
            self._files.add(frame.f_code.co_filename)

    def record(self, op: Op) -> None:
        """Handle an event that was just written to the history."""
        sys.setprofile(None)
        if op.f != "read":
            return
        if op.type == "ok":
            self.reads.append({name for name in self._files if name.startswith(ROOT)})
        elif op.type == "invoke":
            self._files = set()
            sys.setprofile(self._on_call)


def files_entered(workload: str, seconds: float) -> list[str]:
    """Return the files entered by the read that entered the fewest."""
    entered, write = Entered(), JsonlWriter.write

    def watched(writer: JsonlWriter, line: Any) -> None:
        write(writer, line)
        if isinstance(line, Op):
            entered.record(line)

    JsonlWriter.write = watched  # type: ignore[method-assign]
    try:
        with tempfile.TemporaryDirectory() as store:
            words = f"run {workload} --on sim --concurrency 1 --time-limit {seconds} --seed 1"
            with contextlib.suppress(SystemExit), contextlib.redirect_stdout(io.StringIO()):
                command_line([*words.split(), "--json", "--results-dir", store])
    finally:
        JsonlWriter.write = write  # type: ignore[method-assign]
    return sorted(str(Path(name).relative_to(ROOT)) for name in min(entered.reads, key=len))


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--workload", default="register")
    parser.add_argument("--seconds", type=float, default=5.0)
    parser.add_argument(
        "--most", type=int, default=0, help="fail if the read enters more than this many files"
    )
    arguments = parser.parse_args()
    files = files_entered(arguments.workload, arguments.seconds)
    print(*files, f"{len(files)} files", sep="\n")
    return 1 if arguments.most and len(files) > arguments.most else 0


if __name__ == "__main__":
    raise SystemExit(main())
