"""Initializes a server's data directory once, and copies the result for later nodes and runs.

A node on this machine finds a shell command in the variable ``SPLITBRAIN_CACHED_INIT``. Its launch
script calls that command in the node's data directory::

    sh -c "$SPLITBRAIN_CACHED_INIT" init new /usr/bin/server -- server --initialize --data new

The arguments are the directory to create, the programs that determine its contents, and the command
that creates it. The command must not depend on the node or the run. The launch script adds
passwords and server identities afterwards, and then syncs the directory.

Each entry of the cache is a tar file, which gets its final name only after it has been synced. If
the cache cannot be used, the command runs every time. The command and tar run as the owner of the
data directory, so root never follows a link that an unprivileged server has created.

This module starts without site-packages, so it can import no third-party package.
"""

from __future__ import annotations

import contextlib
import hashlib
import os
import shlex
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import IO, Any

from splitbrain.env.removal import remove_directory

if sys.platform != "win32":  # checking a stored run imports this module on any platform
    import fcntl
    import pwd

CACHED_INIT = "SPLITBRAIN_CACHED_INIT"
CACHE_KEY = "SPLITBRAIN_CACHE_KEY"
"""A launch script sets this variable to the server's version, which a wrapper's file does not show.

The cache cannot run ``--version`` itself, because an installer may ignore that flag and install.
"""

BYTES_MAX = 1 << 30
"""The least recently used entries are removed when the cache exceeds this size."""

_MAIN = f"import sys; sys.path.append(sys.argv.pop(1)); from {__name__} import main; main()"
_LOCK_WAIT_S = 30.0
"""How long to wait for another node's initialization. That node may have been paused."""
_POLL_S = 0.02
_VARIABLES = (
    CACHE_KEY,
    "LANG",
    "LC_ALL",
    "LD_LIBRARY_PATH",
    "LD_PRELOAD",
    "TZ",
    "UMASK",
    "UMASK_DIR",
)
"""The environment variables that can affect an initialization."""


def shell_command(cache: Path) -> str:
    """Return the value of ``CACHED_INIT`` for a cache in this directory."""
    site = str(Path(__file__).parents[3])
    return f'exec {shlex.join((sys.executable, "-ISc", _MAIN, site, str(cache)))} "$@"'


def initialize(
    cache: Path, target: str, programs: Sequence[str], command: Sequence[str]
) -> int:
    """Create ``target`` in the current directory. Return the command's exit status, or 0."""
    try:
        entry = _private_directory(cache) / f"{_key(target, programs, command)}.tar"
    except OSError as error:
        _log(f"the data cache is not used: {error}")
        return _create(target, command)
    if _restore(entry, target):
        return 0
    with _locked(entry) as is_locked:
        if _restore(entry, target):
            return 0
        status = _create(target, command)
        if is_locked and not status:
            try:
                _save(entry, target)
                evict(cache, BYTES_MAX)
            except (OSError, subprocess.CalledProcessError) as error:
                _log(f"the data directory was not cached: {error}")
        return status


def evict(cache: Path, bytes_max: int) -> None:
    """Remove the least recently used entries, complete or not, until the rest fit."""
    entries = []
    for path in cache.glob("*.tar*"):
        with contextlib.suppress(FileNotFoundError):
            status = path.stat()
            entries.append((status.st_mtime_ns, status.st_size, path))
    for _, size, path in sorted(entries, reverse=True):
        bytes_max -= size
        if bytes_max < 0:
            path.unlink(missing_ok=True)  # a node that is reading it keeps its open file


def _private_directory(cache: Path) -> Path:
    cache.mkdir(mode=0o700, parents=True, exist_ok=True)
    status = cache.stat()
    if status.st_uid != os.geteuid() or status.st_mode & 0o077:
        raise PermissionError(f"other users have access to {cache}")
    return cache


def _key(target: str, programs: Sequence[str], command: Sequence[str]) -> str:
    versions = [
        (status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns)
        for status in map(os.stat, programs)
    ]
    machine = (os.uname().nodename, os.path.realpath("/etc/localtime"), os.stat(".").st_uid)
    variables = [os.environ.get(name) for name in _VARIABLES]
    inputs = (target, list(programs), versions, list(command), machine, variables)
    return hashlib.sha256(ascii(inputs).encode()).hexdigest()[:32]


@contextlib.contextmanager
def _locked(entry: Path) -> Iterator[bool]:
    """Try to get the right to write an entry. Entries share 16 lock files, which are never removed."""
    deadline_s = time.monotonic() + _LOCK_WAIT_S
    is_locked = False
    with contextlib.ExitStack() as stack:
        with contextlib.suppress(OSError):
            lock = stack.enter_context(entry.with_name(f"{entry.name[0]}.lock").open("w"))
            while not is_locked and time.monotonic() < deadline_s:
                try:
                    fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                    is_locked = True
                except BlockingIOError:
                    time.sleep(_POLL_S)
        yield is_locked


def _create(target: str, command: Sequence[str]) -> int:
    try:
        remove_directory(target)
    except OSError as error:
        _log(f"cannot remove {target}: {error}")
        return 1
    return _run(command)


def _restore(entry: Path, target: str) -> bool:
    try:
        with entry.open("rb") as archive:
            remove_directory(target)
            if _run(("tar", "-xpmf", "-"), stdin=archive):
                return False
            os.utime(archive.fileno())
    except OSError:
        return False
    _log(f"copied the initial data from {entry}")
    return True


def _save(entry: Path, target: str) -> None:
    partial = entry.with_suffix(".tar-partial")
    try:
        with partial.open("wb") as archive:
            if status := _run(("tar", "-cf", "-", "--", target), stdout=archive):
                raise subprocess.CalledProcessError(status, "tar")
            os.fsync(archive.fileno())
        partial.rename(entry)
    finally:
        partial.unlink(missing_ok=True)


def _run(command: Sequence[str], **files: IO[bytes]) -> int:
    """Run a command as the owner of the current directory, and return its exit status."""
    options: dict[str, Any] = dict(files)
    owner = os.stat(".").st_uid
    if os.geteuid() == 0 and owner != 0:
        options |= {"user": owner, "group": pwd.getpwuid(owner).pw_gid, "extra_groups": []}
    environment = {name: text for name, text in os.environ.items() if name != "TAR_OPTIONS"}
    return abs(subprocess.run(command, close_fds=False, env=environment, **options).returncode)


def _log(text: str) -> None:
    os.write(2, os.fsencode(f"splitbrain: {text}\n"))


def main() -> None:
    cache, target, *arguments = sys.argv[1:]
    if "--" not in arguments[:-1]:
        raise SystemExit(f"usage: ${CACHED_INIT} DIRECTORY PROGRAM... -- COMMAND...")
    end = arguments.index("--")
    raise SystemExit(initialize(Path(cache), target, arguments[:end], arguments[end + 1 :]))
