"""Reports the changes to files in another container, whose PID namespace this process shares.

It appends JSON objects to the file ``records`` in its working directory::

    {"kind": "attached"}                the program may install the tracer's filter, and start
    {"kind": "off", "reason": TEXT}     nothing is reported
    {"kind": "gap", "reason": TEXT}     something may be missing
    {"kind": "late", "reason": CALL}    the tracer has extended a timeout

It runs as a script beside copies of its imports, so it uses only the standard library.
"""

from __future__ import annotations

import contextlib
import functools
import importlib
import json
import os
import selectors
import signal
import stat
import sys
import time
from collections.abc import Callable, Mapping

if __package__:
    from splitbrain.substrates.sandbox import file_changes, resumption, tracer
else:
    import file_changes  # type: ignore[import-not-found,no-redef]
    import resumption  # type: ignore[import-not-found,no-redef]
    import tracer  # type: ignore[import-not-found,no-redef]

RECORDS, PROXY_SOCKET = "records", "proxy"
_POLL_S = 0.005
_SYSTEM_TOOLS = (
    "chfn", "chsh", "expiry", "chage", "gpasswd", "mount", "newgrp", "pam_timestamp_check",
    "passwd", "sg", "su", "umount", "unix_chkpwd", "userhelper",
)  # fmt: skip
"""The set-user-ID programs of base images, which applications do not use to gain privileges."""


class _ContainerChanges(file_changes.FileChanges):
    """A container's data is whatever survives a kill."""

    def __init__(self, on_gap: Callable[[str], None]) -> None:
        super().__init__(address=PROXY_SOCKET, roots={"": "/"}, ignored=(), on_gap=on_gap)
        self.is_lasting = {"/": True, "/dev/": False}
        """Whether the files survive, for each mount point."""

    def _is_ignored(self, path: str) -> bool:
        mount = max(filter(f"{path}/".startswith, self.is_lasting), key=len, default="/")
        return super()._is_ignored(path) or not self.is_lasting[mount]


def _find_process(executable: str) -> int:
    """Docker's init may not have started it yet."""
    while True:
        for pid in filter(str.isdigit, os.listdir("/proc")):
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                if os.readlink(f"/proc/{pid}/exe") == executable:
                    return int(pid)
        time.sleep(_POLL_S)


def _reason_to_abstain(pid: int, search_path: str) -> str:
    """A process with a filter can no longer gain privileges."""
    status = resumption.status_of(pid)
    if "Seccomp" not in status:
        return "Linux was built without seccomp"
    if status["Uid"].startswith("0") or status["NoNewPrivs"] == "1":
        return ""
    for directory in filter(os.path.isdir, search_path.split(":")):
        for name in sorted(set(os.listdir(directory)).difference(_SYSTEM_TOOLS)):
            with contextlib.suppress(OSError):
                if os.lstat(f"{directory}/{name}").st_mode & stat.S_ISUID:
                    return (
                        f"tracing would disable {name}; if the service does not need it, add "
                        "no-new-privileges to its security_opt"
                    )
    return ""


def _trace(launcher: str, search_path: str, mounts: Mapping[str, bool]) -> None:
    records = os.open(RECORDS, os.O_WRONLY | os.O_APPEND)

    @functools.cache  # each record is written once
    def write(kind: str, reason: str = "") -> None:
        with contextlib.suppress(OSError):
            os.write(records, json.dumps({"kind": kind, "reason": reason}).encode() + b"\n")

    changes = _ContainerChanges(functools.partial(write, "gap"))
    own_tracer = tracer.Tracer(selectors.DefaultSelector(), lambda *_: None)
    pid = _find_process(launcher)
    # Absolute symbolic links must resolve as in the program, but none of its code may be imported.
    importlib.import_module("fcntl")  # ``busy_lock`` imports it on first use
    sys.meta_path.clear()
    os.chroot(f"/proc/{pid}/root")
    os.chdir("/")
    for target, is_lasting in mounts.items():
        changes.is_lasting[f"{os.path.realpath(target)}/"] = is_lasting
    reason = _reason_to_abstain(pid, search_path)
    if not reason:
        try:
            own_tracer.attach(pid, changes, functools.partial(write, "late"))
        except OSError as error:
            reason = f"ptrace: {error.strerror}"
    if reason:
        write("off", reason)
        os._exit(0)
    write("attached")
    while True:  # the kernel kills this process when the other container exits
        own_tracer.step()


if __name__ == "__main__":
    # A supervisor in the other container may send a signal to all processes.
    signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    _trace(**json.loads(sys.argv[1]))
