"""Prints an explanation and removes the nodes if a fatal signal ends ``splitbrain run``.

The dying process cannot safely run Python code, so ``faulthandler`` writes its report to a pipe. A
shell waits on that pipe, which costs almost nothing, and starts this module only if a report arrives.
"""

from __future__ import annotations

import faulthandler
import shlex
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from splitbrain.env.native_crash import CLIENT_PROGRAM_ADVICE, ClientCrash, crash_error

_AWAIT_REPORT = 'IFS= read -r first_line && exec "$@" "$first_line"'


@contextmanager
def reporting_crashes(store: Path) -> Iterator[None]:
    """Report a crash in the enclosed code, which runs tests in the results directory ``store``."""
    if faulthandler.is_enabled():  # the user has requested its report elsewhere
        yield
        return
    reporter = [sys.executable, "-P", "-m", __name__, str(store)]
    with subprocess.Popen(
        ["/bin/sh", "-c", _AWAIT_REPORT, "sh", *reporter],
        stdin=subprocess.PIPE,
        start_new_session=True,
    ) as shell:
        assert shell.stdin is not None
        faulthandler.enable(shell.stdin, all_threads=False)
        try:
            yield
        finally:
            faulthandler.disable()
            shell.kill()  # a process that a client has forked may keep the pipe open


def _report(store: Path, report: str) -> None:
    error = crash_error(report)
    if error is None:
        sys.stderr.write(report)
        return
    sys.stderr.write(f"\nsplitbrain: {error}. No verdict was produced\n")
    if isinstance(error, ClientCrash):
        sys.stderr.write(f"    advice: {CLIENT_PROGRAM_ADVICE}\n")
    latest = store / "latest"
    if latest.exists():
        check = shlex.join(("splitbrain", "check", str(latest.resolve())))
        sys.stderr.write(f"    to check the partial history, run {check}\n")
    from splitbrain.substrates.heal import heal  # a slow import must not delay the message

    for problem in heal().left:
        sys.stderr.write(f"splitbrain: {problem}\n")


if __name__ == "__main__":
    _report(Path(sys.argv[1]), f"{sys.argv[2]}\n{sys.stdin.read()}")
