"""Heals a run as soon as its process dies, if it has changed the user's containers, hosts or pods.

The *watcher* is a bare interpreter in its own session, which waits on a pidfd of the run's process.
A pipe would not do, because a forked client can keep it open. The watcher loads splitbrain only to
heal, and writes its report to ``heal.log`` beside the journal.
"""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path
from typing import Any, Final

from splitbrain.errors import HostError
from splitbrain.substrates.heal import heal
from splitbrain.substrates.journal import FileJournal
from splitbrain.substrates.tools.syscalls import pidfd_open

_WATCHED_UNDOS: Final = ("give-back", "clear-host", "delete-own-pods")
"""The ``undo`` of the first action on an existing container, an SSH host and a cluster."""
_AWAIT_EXIT: Final = (
    "import os, select, sys; select.select([0], [], []); os.execv(sys.argv[1], sys.argv[1:])"
)


class WatchedJournal(FileJournal):
    """A journal that starts a watcher before the first action that needs one."""

    _watcher: subprocess.Popen[bytes] | None = None

    def intent(self, act: str, /, **fields: Any) -> int:
        if self._watcher is None and fields.get("undo") in _WATCHED_UNDOS:
            try:
                self._watcher = self._start_watcher()
            except OSError as error:
                raise HostError(
                    f"cannot start the process that heals the run after a crash: {error}"
                ) from error
        return super().intent(act, **fields)

    def _start_watcher(self) -> subprocess.Popen[bytes]:
        healer = (sys.executable, "-P", "-m", __name__, self.label, self.path)
        with open(pidfd_open(os.getpid()), "rb", buffering=0) as own_process:
            return subprocess.Popen(
                (sys.executable, "-IS", "-c", _AWAIT_EXIT, *healer),
                stdin=own_process,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
                start_new_session=True,
            )

    def stop_watcher(self) -> None:
        """Call this once the run has healed itself, as far as it could."""
        if self._watcher is not None:
            self._watcher.kill()
            self._watcher.wait()


if __name__ == "__main__":
    _label, _journal = sys.argv[1:]
    _report = "".join(f"{line}\n" for line in heal(only=_label).lines())
    Path(_journal).with_name("heal.log").write_text(_report, encoding="utf-8")
