"""The script that a node runs: ``python launch.pyz [--managed] DATA HOST:PORT SETTING=VALUE...``.

The script finds PostgreSQL on the node's machine (see ``find_binaries``). For a single server, it
creates a database in DATA on the first start, and then execs the server. With several servers, each
is ``--managed``. The script then remains the server's parent, and the file DATA/order specifies
which data to use:

    {"copy": 0, "source": ""}                           create an empty database, as the primary
    {"copy": 3, "source": "host=127.0.0.1 port=4001"}   copy that server's data, and follow it

If the order also has a new number under the key "demotion", the server is restarted cleanly. Each
order is executed once. A restarted server is always a standby, even if it was the primary,
because only the controller may promote it.

PostgreSQL does not run as root, so this script switches to ``nobody`` if it is started as root.
That user may not be allowed to enter the parent directories of DATA. Root therefore opens DATA, and
the child processes use the inherited file descriptor. It may not be able to read Python's library
either, so nothing may be imported after the switch.

``archive`` packs this file for the node, so it can import only what that archive contains.
"""

from __future__ import annotations

import contextlib
import ctypes
import json
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Iterator, Mapping, Sequence
from functools import cache
from glob import glob
from typing import Any, NoReturn

from splitbrain.env.launchers import report_failure
from splitbrain.env.removal import remove_directory

if sys.platform != "win32":  # checking a stored run imports this module on any platform
    import pwd

USER = "splitbrain"
PASSWORD = "SPLITBRAIN_POSTGRES_PASSWORD"  # noqa: S105  # this is the name of a variable
"""The environment variable with the password of ``USER``. Without a password, any local user could
log in and run programs as the server.
"""

FAST_SHUTDOWN = "SPLITBRAIN_POSTGRES_FAST_SHUTDOWN"
"""If this variable is set, SIGTERM disconnects the clients instead of waiting for them."""
UPGRADE = "SPLITBRAIN_POSTGRES_UPGRADE"
"""The environment variable with the directory of the version that the test upgrades to."""
_SELECTED = "SPLITBRAIN_SERVER_PROGRAM"
"""The environment variable with the path of ``postgres``, if the test selects a directory."""
_CACHED_INIT = "SPLITBRAIN_CACHED_INIT"
"""The environment variable with the command of ``substrates.tools.data_cache``, if there is one."""

MANAGED = "--managed"
_LOGIN_DATABASES = ("all", "replication")
_APPEND = os.O_WRONLY | os.O_APPEND | os.O_CREAT
_POLL_S = 0.05
_RETRY_S = 0.2
_DEBIAN_DIRECTORIES = "/usr/lib/postgresql/*/bin"
_MIN_STANDBY_VERSION = 13
"""The first version in which a standby can switch to another primary without a restart."""


class NotFound(SystemExit):
    """PostgreSQL is not installed. The script exits with this message."""


class TooOld(SystemExit):
    """PostgreSQL is too old for standbys."""


class OtherMajor(SystemExit):
    """An upgrade would change the major version."""


def main() -> None:
    sys.excepthook = report_failure
    managed = sys.argv[1] == MANAGED
    data, address, *settings = sys.argv[1 + managed :]
    binaries = find_binaries(several=managed, selected=os.environ.get(_SELECTED))
    upgrade = os.environ.get(UPGRADE)
    upgrade = upgrade and find_binaries(several=managed, selected=f"{upgrade}/postgres")
    if upgrade:
        reject_other_major(binaries, upgrade)
    password = os.environ.pop(PASSWORD)
    os.environ.pop("SPLITBRAIN_LAUNCHER", None)
    for name in [name for name in os.environ if name.startswith("PG")]:
        del os.environ[name]  # these are meant for the user's own servers
    os.environ["LC_ALL"] = "C"
    data_fd = os.open(data, os.O_RDONLY | os.O_DIRECTORY)
    os.set_inheritable(data_fd, True)
    events = os.open(os.environ["SPLITBRAIN_EVENTS"], _APPEND, 0o644) if managed else -1
    if managed:  # create the file before ``give_to_nobody`` changes its owner
        os.close(os.open("order", _APPEND, 0o644, dir_fd=data_fd))
    data_path = f"/proc/self/fd/{data_fd}"
    own_files = ["order"] if managed else []
    user = give_to_nobody(data_fd, *own_files) if os.geteuid() == 0 else None
    is_new = not os.path.exists(f"{data_path}/database")
    # The cache is private, so it must be read before the switch to another user.
    is_initialized = (
        is_new
        and not (managed and await_order(data_path)["source"])
        and initialize_from_cache(binaries, data_path)
    )
    if user is not None:
        os.setgroups([])
        os.setgid(user.pw_gid)
        os.setuid(user.pw_uid)
    for directory in filter(None, (binaries, upgrade)):
        if not os.access(f"{directory}/postgres", os.X_OK):
            raise SystemExit(
                f"PostgreSQL runs as the user nobody, which cannot access {directory}. Install "
                "it in a directory that all users can read."
            )
    os.chdir("/")
    if managed:
        os.environ["PGPASSWORD"] = password  # for connections to other servers
        ManagedServer(binaries, data_path, address, settings, events).run(is_initialized)
    if is_new:
        create_database(binaries, data_path, password, is_initialized=is_initialized)
        os.rename(f"{data_path}/new", f"{data_path}/database")
        ctypes.CDLL(None).syncfs(data_fd)  # otherwise the first restart would be slow
        sync_files(data_path)
    command = server(binaries, data_path, address, settings)
    if os.environ.get(FAST_SHUTDOWN):
        process = subprocess.Popen(command, close_fds=False)
        signal.signal(signal.SIGTERM, lambda *_: process.send_signal(signal.SIGINT))
        raise SystemExit(abs(process.wait()))
    os.execv(command[0], command)  # noqa: S606  # no shell is involved


def find_binaries(*, several: bool = False, selected: str | None = None) -> str:
    """Return the directory of PostgreSQL's programs, from the PATH or else Debian's latest version.

    Args:
        several: whether the test has standbys.
        selected: the path of ``postgres``. If it is set, no other installation is considered.

    Raises:
        NotFound: PostgreSQL is not installed.
        TooOld: the installed version is too old for standbys.
    """
    program = selected or shutil.which("postgres")
    directories = (
        [os.path.dirname(path) for path in (program, os.path.realpath(program))]
        if program
        else []
    )
    numbered = [
        directory
        for directory in glob(_DEBIAN_DIRECTORIES)
        if directory.split("/")[-2].isdecimal() and not selected
    ]
    directories += sorted(
        numbered, key=lambda directory: int(directory.split("/")[-2]), reverse=True
    )
    names = ["postgres", "initdb"]
    if several:
        names.append("pg_basebackup")
    for directory in directories:
        if all(shutil.which(name, path=directory) for name in names):
            if several:
                reject_old_version(directory)
            return directory
    if selected:
        raise NotFound(
            f"the directory {directories[0]} must contain {', '.join(names[:-1])} and "
            f"{names[-1]}. Choose the bin directory of a complete PostgreSQL installation."
        )
    raise NotFound(
        "PostgreSQL is not installed. Run apt install postgresql, or add the directory that "
        f"contains {', '.join(names[:-1])} and {names[-1]} to the PATH."
    )


def reject_old_version(binaries: str) -> None:
    """Raise TooOld if a standby of this version needs a restart to follow another primary."""
    output = _version_output(binaries)
    version = re.search(r"\d+", output)
    if version is None or int(version[0]) < _MIN_STANDBY_VERSION:
        raise TooOld(
            f"a test with several nodes requires PostgreSQL {_MIN_STANDBY_VERSION} or later, "
            f"but {binaries} has {output.strip() or 'an unknown version'}. Put a "
            "newer version on the PATH, or use --nodes 1."
        )


def reject_other_major(binaries: str, upgrade: str) -> None:
    """Raise OtherMajor unless both directories have the same major version."""
    old, new = (major_version(directory) for directory in (binaries, upgrade))
    if old != new:
        raise OtherMajor(
            f"option upgrade-binaries: cannot upgrade PostgreSQL {old} ({binaries}) to {new} "
            f"({upgrade}), because major versions cannot share data files or replicate to "
            f"each other. Choose another minor version of PostgreSQL {old}."
        )


def major_version(binaries: str) -> str:
    version = re.search(r"9\.\d|\d+", _version_output(binaries))
    return version[0] if version else "of an unknown version"


def _version_output(binaries: str) -> str:
    program = f"{binaries}/postgres"
    return _query_version(program, os.stat(program).st_ctime_ns)


@cache
def _query_version(program: str, changed_ns: int) -> str:
    """Run each program only once, because a hunt validates thousands of configurations."""
    return subprocess.run([program, "--version"], capture_output=True, text=True).stdout


def initdb_command(binaries: str, data_path: str) -> list[str]:
    """Return the command that initializes ``new``. No login is possible until a password is set."""
    command = [f"{binaries}/initdb", "--pgdata", f"{data_path}/new", "--username", USER]
    command += ["--auth-local", "reject", "--auth-host", "scram-sha-256"]
    return [*command, "--encoding", "UTF8", "--no-sync"]


def initialize_from_cache(binaries: str, data_path: str) -> bool:
    """Initialize ``new`` through the data cache. Return False if there is none, or if that failed."""
    script = os.environ.get(_CACHED_INIT)
    if not script:
        return False
    command = ["sh", "-c", script, "init", "new", f"{binaries}/initdb", f"{binaries}/postgres"]
    command += ["--", *initdb_command(binaries, data_path)]
    version = subprocess.run(
        [f"{binaries}/initdb", "--version"], cwd=data_path, capture_output=True, text=True
    )
    variables = {**os.environ, "SPLITBRAIN_CACHE_KEY": version.stdout}
    return not subprocess.run(command, cwd=data_path, env=variables, close_fds=False).returncode


def create_database(
    binaries: str, data_path: str, password: str, *, is_initialized: bool
) -> None:
    """Create an empty database in ``new``, or only set up its login if it is initialized."""
    if not is_initialized:
        remove_directory(f"{data_path}/new", ignore_errors=True)
        subprocess.run(initdb_command(binaries, data_path), close_fds=False, check=True)
    command = [f"{binaries}/postgres", "--single", "-F", "-D", f"{data_path}/new"]
    command += ["-c", "exit_on_error=on", "-c", "log_min_error_statement=panic", "postgres"]
    literal = password.replace("'", "''")
    statement = f"ALTER ROLE {USER} PASSWORD '{literal}'\n".encode()
    subprocess.run(
        command, input=statement, stdout=subprocess.DEVNULL, close_fds=False, check=True
    )
    # By default, only local connections may log in.
    with open(f"{data_path}/new/pg_hba.conf", "a") as rules:
        rules.writelines(
            f"host {database} {USER} all scram-sha-256\n" for database in _LOGIN_DATABASES
        )


def loses_power() -> bool:
    """Whether the test may inject a power loss, using a disk that ignores ``syncfs``."""
    return os.environ.get("SPLITBRAIN_POWER") == "1"


def sync_files(data_path: str) -> None:
    """Sync every new file if the test may lose power, so that the fault hits a complete database."""
    if loses_power():
        for folder, _, names in os.walk(data_path):
            for name in (*names, "."):
                file = os.open(f"{folder}/{name}", os.O_RDONLY)
                os.fsync(file)
                os.close(file)


def server(binaries: str, data_path: str, address: str, settings: Sequence[str]) -> list[str]:
    """Return the server's command. No other server may be running on ``database``."""
    if os.path.exists(f"{data_path}/database/postmaster.pid"):
        # The previous server is gone, but an unrelated process may now have its pid.
        os.unlink(f"{data_path}/database/postmaster.pid")
    host, _, port = address.rpartition(":")
    command = [f"{binaries}/postgres", "-D", f"{data_path}/database", "-h", host, "-p", port]
    settings = [*settings, "unix_socket_directories="]
    # Otherwise a restart syncs a thousand files one by one. Not every build has this method.
    syncfs = "recovery_init_sync_method=syncfs"
    trial = [*command, "-c", syncfs, "-C", "port"]
    if (
        not loses_power()
        and not subprocess.run(trial, close_fds=False, capture_output=True).returncode
    ):
        settings.append(syncfs)
    for setting in settings:
        command += ["-c", setting]
    return command


def read_order(data_path: str) -> dict[str, Any] | None:
    """Return the current order, or None if the file is being written."""
    try:
        with open(f"{data_path}/order") as file:
            return dict(json.load(file))
    except (FileNotFoundError, ValueError):
        return None


def await_order(data_path: str) -> dict[str, Any]:
    while (order := read_order(data_path)) is None:
        time.sleep(_POLL_S)
    return order


class ManagedServer:
    """Supervises one of several servers, and replaces its data when ordered to.

    The server exposes the number of its copy as the setting ``splitbrain.copy``. An event is
    written to ``events`` when it becomes the primary, and when it stops being the primary.
    """

    def __init__(
        self, binaries: str, data_path: str, address: str, settings: Sequence[str], events: int
    ) -> None:
        self._binaries = binaries
        self._data_path = data_path
        self._address = address
        self._settings = settings
        self._events = events
        self._leads = False
        self._order: dict[str, Any] = {}
        self._demotion: int | None = None
        self._server: subprocess.Popen[bytes] | None = None

    def run(self, is_initialized: bool = False) -> None:
        """Run until the server exits, or until SIGTERM stops both the server and this process.

        Args:
            is_initialized: whether ``new`` already has the result of ``initdb``.
        """
        signal.signal(signal.SIGTERM, _stop)
        self._order = await_order(self._data_path)
        try:
            while True:
                if self._order["copy"] != self._copy_number():
                    self._stop_server(signal.SIGQUIT)
                    self._report_role()
                    leads_first = not self._order["source"]
                    with closing_connections(self._address):
                        replaced_data = self._replace_data(self._order, is_initialized)
                    is_initialized = False
                    if replaced_data:
                        self._start_server(leads=leads_first)
                elif self._server is None:
                    self._start_server()
                elif self._server.poll() is not None:
                    raise SystemExit(max(self._server.returncode, 1))
                elif self._order.get("demotion") != self._demotion:
                    self._stop_server(signal.SIGINT)
                    self._start_server()
                self._report_role()
                time.sleep(_POLL_S)
                self._read_order()
        finally:
            self._stop_server(signal.SIGINT)

    def _read_order(self) -> bool:
        """Read the order, and return whether it has changed."""
        order = read_order(self._data_path)
        if order is None:
            return False
        previous_order, self._order = self._order, order
        return bool(order != previous_order)

    def _copy_number(self) -> int:
        try:
            with open(f"{self._data_path}/database/copy") as file:
                return int(file.read())
        except FileNotFoundError:
            return -1

    def _replace_data(self, order: Mapping[str, Any], is_initialized: bool) -> bool:
        """Replace the data. Return False if that failed, or if a new order arrived."""
        database, new = f"{self._data_path}/database", f"{self._data_path}/new"
        if not order["source"]:
            password = os.environ["PGPASSWORD"]
            create_database(
                self._binaries, self._data_path, password, is_initialized=is_initialized
            )
        elif not self._copy_data(order["source"], new):
            return False
        with open(f"{new}/copy", "w") as file:
            file.write(str(order["copy"]))
        if order["source"]:
            with open(f"{new}/postgresql.auto.conf", "w") as file:
                file.write(f"primary_conninfo = '{order['source']}'\n")
        remove_directory(database, ignore_errors=True)
        os.rename(new, database)
        sync_files(self._data_path)
        return True

    def _copy_data(self, source: str, new: str) -> bool:
        """Copy a running server's data. Return False if that failed, or if a new order arrived."""
        remove_directory(new, ignore_errors=True)
        command = [f"{self._binaries}/pg_basebackup", "--pgdata", new, "--dbname", source]
        command += ["--checkpoint", "fast", "--wal-method", "stream", "--no-sync"]
        # On a slow disk, the backup can stall for longer than a standby's timeout.
        environment = {**os.environ, "PGOPTIONS": "-c wal_sender_timeout=60s"}
        backup = subprocess.Popen(command, close_fds=False, env=environment)
        while backup.poll() is None:
            if self._read_order():
                backup.kill()
            time.sleep(_POLL_S)
        if backup.returncode:
            time.sleep(_RETRY_S)  # the source may be starting or unreachable
        return not backup.returncode

    def _start_server(self, *, leads: bool = False) -> None:
        self._demotion = self._order.get("demotion")
        if not leads:
            open(f"{self._data_path}/database/standby.signal", "w").close()
        command = server(self._binaries, self._data_path, self._address, self._settings)
        command += ["-c", f"splitbrain.copy={self._copy_number()}"]
        self._server = subprocess.Popen(command, close_fds=False)

    def _report_role(self) -> None:
        """Report a role change. A primary has no ``standby.signal``, and its timeline is its term."""
        database = f"{self._data_path}/database"
        leads = self._server is not None and not os.path.exists(f"{database}/standby.signal")
        if leads != self._leads:
            self._leads = leads
            logs = [name for name in os.listdir(f"{database}/pg_wal") if len(name) == 24]
            event = {
                "base_monotonic_ns": time.monotonic_ns(),
                "kind": "leader" if leads else "follower",
                "term": int(max(logs)[:8], 16),
            }
            os.write(self._events, json.dumps(event).encode() + b"\n")

    def _stop_server(self, signal_number: signal.Signals) -> None:
        if self._server is not None:
            self._server.send_signal(signal_number)
            self._server.wait()
            self._server = None


@contextlib.contextmanager
def closing_connections(address: str) -> Iterator[None]:
    """Accept and close all connections, to show that the node is up although its server is not."""
    host, _, port = address.rpartition(":")
    with socket.create_server((host, int(port))) as listener:
        thread = threading.Thread(target=_close_connections, args=(listener,), daemon=True)
        thread.start()
        try:
            yield
        finally:
            listener.shutdown(socket.SHUT_RDWR)
            thread.join()


def _close_connections(listener: socket.socket) -> None:
    while True:
        try:
            connection, _ = listener.accept()
        except OSError:
            return
        with connection, contextlib.suppress(OSError):
            connection.settimeout(_POLL_S)
            connection.recv(1024)  # otherwise the client would see a reset


def _stop(*_: object) -> NoReturn:
    raise SystemExit


def give_to_nobody(data_fd: int, *names: str) -> pwd.struct_passwd:
    """Give the directory and the named files in it to the user ``nobody``, and return that user."""
    try:
        user = pwd.getpwnam("nobody")
    except KeyError:
        raise SystemExit(
            "PostgreSQL cannot run as root, and the unprivileged user 'nobody', which "
            "splitbrain would use instead, does not exist. Create that user with: useradd -r "
            "nobody"
        ) from None
    os.fchown(data_fd, user.pw_uid, user.pw_gid)
    for name in names:
        os.chown(name, user.pw_uid, user.pw_gid, dir_fd=data_fd)
    return user


if __name__ == "__main__":
    main()
