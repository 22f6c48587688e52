"""The supervisor, a small process on a node's host that launches and monitors the node's program.

It is packaged as a single file together with parts of ``substrates.tools``, and must work with only
the Python 3.9 standard library. It has three commands.

``supervisor.pyz serve DIRECTORY LABEL LOCK_DIRECTORY`` reads requests from standard input, one JSON
object per line::

    > {"n": 1, "verb": "clock"}
    < {"n": 1, "ok": {"monotonic_ns": 81234000000}}
    > {"n": 2, "verb": "launch", "argv": ["/bin/sleep", "60"], ...}
    < {"n": 2, "ok": {"pid": 4242, "start": 991234}}
    < {"push": "log", "data": "aGVsbG8K"}
    > {"n": 3, "verb": "kill"}
    < {"n": 3, "ok": {"left": []}}
    < {"push": "end", "incarnation": 1, "code": -9}

It streams the program's log, events and assertions in base64, and reports its exit after the last of
that output. When its input closes, the supervisor kills the program and exits. Each program
runs under a *keeper* process, through which all of its processes can be paused or killed (see
``tools.process_tree``).

``supervisor.pyz sweep DIRECTORY LABEL LOCK_DIRECTORY`` kills the processes under the run's keepers,
and any other process that has the label in its environment. It removes the directory if it carries
the label, and prints the result as one JSON object.

``supervisor.pyz free DIRECTORY LABEL LOCK_DIRECTORY`` prints which other run is using the host, and
any missing prerequisite for lossy disks.

``supervisor.pyz pack DIRECTORY ARCHIVE BYTES`` packs the node's data, and prints what it has omitted.

A lock in LOCK_DIRECTORY limits each user to one supervisor per host. Link faults affect the whole
host, so two concurrent runs would heal each other's faults.
"""

from __future__ import annotations

import base64
import contextlib
import fcntl
import json
import os
import select
import signal
import socket
import stat
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Mapping
from typing import IO, Any

from splitbrain.env.removal import remove_directory
from splitbrain.substrates.tools import procfs
from splitbrain.substrates.tools.cgroups import writable_cgroups
from splitbrain.substrates.tools.data_archive import pack_directory
from splitbrain.substrates.tools.keeper import KEEPER_CGROUP
from splitbrain.substrates.tools.mounts import SERVED_MOUNT, unmount_below, why_impossible
from splitbrain.substrates.tools.pieces import Piece
from splitbrain.substrates.tools.process_tree import ProcessTree, command, keepers
from splitbrain.substrates.tools.procfs import find_program, search_path
from splitbrain.substrates.tools.spool import Spool

Request = Mapping[str, Any]

LABEL_FILE = ".splitbrain-run"
LOCK_FILE = "lock"

_POLL_S = 0.05
_CHUNK = 1 << 17
_SWEEP_S = 5.0
_QUIET_CHECKS = 3
_QUIET_S = 0.05


class Rejected(Exception):
    """The supervisor rejects a request. The message is sent as the error response."""


def send(message: Request) -> None:
    """Write a message to standard output as one line."""
    data = json.dumps(message).encode() + b"\n"
    while data:
        data = data[os.write(1, data) :]


def send_assertions(piece: Piece) -> None:
    """Send a piece in parts. Only the first can overwrite the file, and only the last closes it."""
    for start in range(0, len(piece.data) or 1, _CHUNK):
        end = start + _CHUNK
        fields = piece._replace(
            was_overwritten=piece.was_overwritten and start == 0,
            is_open=piece.is_open or end < len(piece.data),
            buffers=() if end < len(piece.data) else piece.buffers,
        )._asdict()
        data = base64.b64encode(fields.pop("data")[start:end]).decode()
        send({"push": "assertions", "piece": fields, "data": data})


def make_run_directory(directory: str, label: str) -> None:
    """Create the run's directory in a parent that this user owns, and write the label file."""
    parent = os.path.dirname(directory)
    with contextlib.suppress(FileExistsError):
        os.makedirs(parent, mode=0o700)
    status = os.lstat(parent)
    if not stat.S_ISDIR(status.st_mode) or status.st_uid != os.getuid():
        raise Rejected(
            f"{parent} is not a directory owned by the SSH user. Choose another directory "
            "with --option remote-dir=DIR"
        )
    os.mkdir(directory, 0o700)
    with open(os.path.join(directory, LABEL_FILE), "w", encoding="utf-8") as file:
        file.write(label)
    for name in ("data", "config", "run"):
        os.mkdir(os.path.join(directory, name), 0o700)


def claim(lock_directory: str, label: str) -> IO[str]:
    """Lock the host for this user, and return the locked file.

    Raises Rejected if another run holds the lock. The last user of the lock file removes it, so
    after locking, this checks that the file still exists.
    """
    for _ in range(100):
        with contextlib.suppress(FileExistsError):
            os.mkdir(lock_directory, 0o700)
        if os.lstat(lock_directory).st_uid not in (
            os.getuid(),
            int(os.environ.get("SUDO_UID", os.getuid())),
        ):
            raise Rejected(
                f"the lock directory {lock_directory} belongs to another user. Remove it as "
                "root, or log in as a different user"
            )
        path = os.path.join(lock_directory, LOCK_FILE)
        with contextlib.suppress(FileNotFoundError):
            file = open(path, "a+", encoding="utf-8")  # noqa: SIM115 - stays open to hold the lock
            try:
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except OSError:
                file.seek(0)
                raise Rejected(f"the host is in use by the run {file.read()}") from None
            if os.stat(path).st_ino == os.fstat(file.fileno()).st_ino:
                file.truncate(0)
                file.write(label)
                file.flush()
                return file
            file.close()
    raise Rejected(f"cannot acquire the lock in {lock_directory}")


def release(lock_directory: str) -> str:
    """Remove the lock and its directory. Return a message if another run is using them."""
    if not os.path.isdir(lock_directory):
        return ""
    try:
        with claim(lock_directory, ""):
            os.unlink(os.path.join(lock_directory, LOCK_FILE))
    except Rejected as rejection:
        return str(rejection)
    with contextlib.suppress(OSError):  # fails if it contains another run's directory
        os.rmdir(lock_directory)
    return ""


def write_atomically(path: str, text: str) -> None:
    with open(path + ".new", "w", encoding="utf-8") as file:
        file.write(text)
    os.rename(path + ".new", path)


class Paths:
    """The paths within the run's directory."""

    def __init__(self, directory: str) -> None:
        self.directory = directory
        self.data = os.path.join(directory, "data")
        self.config = os.path.join(directory, "config")
        self.log = os.path.join(directory, "log")
        self.events = os.path.join(directory, "events")
        self.pid = os.path.join(directory, "run", "pid")
        self.cgroup = os.path.join(directory, "run", "cgroup")


class KeptProgram:
    """One incarnation of the program, running under a keeper.

    Attributes:
        output: the keeper's messages.
        tree: the program and its descendants.
        code: the exit code, or None while the program is running.
    """

    def __init__(self, request: Request, paths: Paths, cgroup: str) -> None:
        self.incarnation: int = request["incarnation"]
        self.name: str = request["argv"][0]
        with open(paths.log, "ab") as log:
            self.keeper = subprocess.Popen(
                command(request["argv"]),
                env={
                    **os.environ,
                    "PATH": search_path(),
                    **request["environment"],
                    KEEPER_CGROUP: cgroup,
                },
                cwd=paths.data,
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=log,
                start_new_session=True,
                bufsize=0,  # unbuffered, so that select works
            )
        assert self.keeper.stdout is not None
        self.output: IO[bytes] = self.keeper.stdout
        keeper = procfs.read_process(self.keeper.pid)
        self.tree = ProcessTree(
            self.keeper.pid, keeper.start if keeper is not None else 0, cgroup
        )
        self.code: int | None = None

    def wait_started(self) -> Request:
        """Return the program's PID and start time. Raise Rejected if it cannot be started."""
        message = json.loads(self.output.readline() or b"{}")
        if "pid" not in message:
            self.reap_keeper()
            reason = (
                os.strerror(message["errno"])
                if "errno" in message
                else "its keeper process exited"
            )
            raise Rejected(f"cannot run {self.name!r}: {reason}")
        process = procfs.read_process(message["pid"])  # None if it has already exited
        return {"pid": message["pid"], "start": process.start if process is not None else 0}

    def reap_keeper(self) -> None:
        """Reap the keeper after it has exited."""
        self.output.close()
        self.keeper.wait()


class Supervisor:
    """Serves requests until standard input closes."""

    def __init__(self, paths: Paths) -> None:
        self.paths = paths
        self.offsets = {"log": 0, "events": 0}
        self.assertions = Spool(os.path.join(paths.directory, "assertions"))
        self.program: KeptProgram | None = None
        self.pending = b""
        self.verbs: Mapping[str, Callable[[Request], Request]] = {
            "clock": self.clock,
            "find": self.find,
            "flush": self.flush,
            "launch": self.launch,
            "state": self.state,
            "resources": self.resources,
            "term": self.term,
            "freeze": self.freeze,
            "thaw": self.thaw,
            "kill": self.kill,
        }

    def run(self) -> None:
        """Respond to requests, and stream the program's output and events."""
        while True:
            program = self.program
            watched_fds = [0] if program is None else [0, program.output.fileno()]
            ready_fds, _, _ = select.select(watched_fds, [], [], _POLL_S)
            if 0 in ready_fds and not self.read():
                return
            self.stream()
            if program is not None and program is self.program and watched_fds[1] in ready_fds:
                self.read_keeper()

    def read(self) -> bool:
        """Handle the available requests. Return False once the input is closed."""
        data = os.read(0, _CHUNK)
        *lines, self.pending = (self.pending + data).split(b"\n")
        for line in lines:
            request = json.loads(line)
            try:
                response: Request = {"ok": self.verbs[request["verb"]](request)}
            except Rejected as rejection:
                response = {"error": str(rejection)}
            except OSError as error:
                response = {"error": f"{error.filename or request['verb']}: {error.strerror}"}
            send({"n": request["n"], **response})
        return bool(data)

    def clock(self, request: Request) -> Request:
        return {"monotonic_ns": time.monotonic_ns()}

    def find(self, request: Request) -> Request:
        """Return the requested programs that are not installed on the host."""
        return {"missing": [name for name in request["programs"] if find_program(name) is None]}

    def flush(self, request: Request) -> Request:
        """Send all pending log and event data before responding."""
        self.stream()
        return {}

    def launch(self, request: Request) -> Request:
        """Write the program's files and run it under a keeper."""
        if self.program is not None:
            raise Rejected(
                "cannot start the node, because its previous process is still running"
            )
        check_port(request["port"])
        for name, content in request["files"].items():
            path = os.path.join(self.paths.config, name)
            os.makedirs(os.path.dirname(path), exist_ok=True)
            with open(path, "wb") as file:
                file.write(base64.b64decode(content))
        self.end_torn_event()
        run_name = os.path.basename(self.paths.directory)
        cgroup = next((f"{parent}/splitbrain-{run_name}" for parent in writable_cgroups()), "")
        write_atomically(self.paths.cgroup, cgroup)
        program = KeptProgram(request, self.paths, cgroup)
        process = program.wait_started()
        write_atomically(self.paths.pid, json.dumps(process) + "\n")
        self.program = program
        return process

    def state(self, request: Request) -> Request:
        """Return the number of the program's processes, and whether they are all stopped."""
        return {} if self.program is None else self.program.tree.state()._asdict()

    def resources(self, request: Request) -> Request:
        return {"counts": {} if self.program is None else self.program.tree.resource_counts()}

    def term(self, request: Request) -> Request:
        """Resume the program if it is stopped, and send SIGTERM to its process group."""
        self.thaw(request)
        if self.program is not None and self.program.code is None:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(request["pid"], signal.SIGTERM)
                os.killpg(request["pid"], signal.SIGCONT)  # it may have stopped itself
        return {}

    def freeze(self, request: Request) -> Request:
        if self.program is not None:
            self.program.tree.freeze()
        return {}

    def thaw(self, request: Request) -> Request:
        if self.program is not None:
            self.program.tree.thaw()
        return {}

    def kill(self, request: Request) -> Request:
        """Send SIGKILL to all processes until none is left, and return any PIDs that survive."""
        if self.program is None:
            return {"left": []}
        left = self.program.tree.kill()
        while not left and self.program is not None:
            self.read_keeper()  # drain the keeper's remaining messages
        return {"left": left}

    def end_torn_event(self) -> None:
        """Terminate a line truncated by a kill, so that the next event starts on a new line."""
        with open(self.paths.events, "ab+") as file:
            end = file.seek(0, os.SEEK_END)
            if end:
                file.seek(end - 1)
                if file.read(1) != b"\n":
                    file.write(b"\n")

    def stream(self) -> None:
        for piece in self.assertions.take():
            send_assertions(piece)
        for kind, path in (("log", self.paths.log), ("events", self.paths.events)):
            with contextlib.suppress(FileNotFoundError), open(path, "rb") as file:
                file.seek(self.offsets[kind])
                while data := file.read(_CHUNK):
                    self.offsets[kind] += len(data)
                    send({"push": kind, "data": base64.b64encode(data).decode()})

    def read_keeper(self) -> None:
        """Handle the exit of the program, or of the keeper itself."""
        program = self.program
        assert program is not None
        line = program.output.readline()
        if program.code is None:  # no message means that the keeper was killed
            program.code = json.loads(line)["code"] if line else -int(signal.SIGKILL)
            self.stream()
            send({"push": "end", "incarnation": program.incarnation, "code": program.code})
        if not line:
            program.reap_keeper()
            self.program = None


def check_port(port: int) -> None:
    """Raise Rejected if another program is using the port."""
    with socket.socket(socket.AF_INET, socket.SOCK_STREAM) as sock:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            sock.bind(("", port))
        except PermissionError:
            raise Rejected(
                f"this user may not listen on port {port}. Choose a port above 1023 with "
                "--option port=PORT"
            ) from None
        except OSError as error:
            raise Rejected(
                f"port {port} is in use by another program ({error.strerror}). Stop that "
                "program, or choose another port with --option port=PORT"
            ) from None


def serve(directory: str, label: str, lock_directory: str) -> None:
    """Claim the host, create the directory, and serve. A setup error fails the first request."""
    try:
        lock = claim(lock_directory, label)
        make_run_directory(directory, label)
    except (Rejected, OSError) as error:
        message = (
            str(error) if isinstance(error, Rejected) else f"{error.filename}: {error.strerror}"
        )
        request = json.loads(sys.stdin.readline() or "{}")
        send({"n": request.get("n"), "error": message})
        return
    supervisor = Supervisor(Paths(directory))
    with lock, contextlib.suppress(BrokenPipeError):
        try:
            supervisor.run()
        finally:
            if supervisor.program is not None:
                supervisor.program.tree.kill()


def labelled_processes(label: str) -> Iterator[tuple[int, int]]:
    """Yield (pid, start time) for each live process with the label in its environment."""
    for process in procfs.processes():
        if (
            process.pid != os.getpid()
            and procfs.environment_of(process.pid).get(procfs.LABEL) == label
        ):
            yield process.pid, process.start


def end_keepers(label: str, directory: str) -> tuple[set[tuple[int, int]], list[str]]:
    """Kill all of the node's processes. Return those processes and a list of failures."""
    trees = [tree for _, tree in keepers(label)]
    with contextlib.suppress(OSError), open(Paths(directory).cgroup, encoding="utf-8") as file:
        trees.append(ProcessTree(0, 0, file.read()))  # the keeper may have been killed
    ended: set[tuple[int, int]] = set()
    left: list[str] = []
    for tree in trees:
        members = tree.members()
        try:
            left += [f"pid {pid} did not exit after SIGKILL" for pid in tree.kill(_SWEEP_S)]
        except OSError as error:
            left.append(f"cannot kill the node's processes: {error.strerror}")
        ended |= {(process.pid, process.start) for process in members}
    return ended, left


def kill_process(pid: int) -> str:
    """Kill a process. Return an error message if that fails, or "" otherwise."""
    try:
        os.kill(pid, signal.SIGKILL)
    except OSError as error:
        return (
            ""
            if isinstance(error, ProcessLookupError)
            else f"cannot kill pid {pid}: {error.strerror}"
        )
    return ""


def sweep(directory: str, label: str, lock_directory: str) -> None:
    """Kill the run's processes until several scans in a row find none, then remove its directory.

    One scan is not enough, because a process's environment is not visible during exec.
    """
    ended: set[tuple[int, int]] = set()
    left, removed = list[str](), list[str]()
    deadline = time.monotonic() + _SWEEP_S
    for pid, start in labelled_processes(label):
        # Kill file systems first, because a process blocked on a hung one cannot be killed.
        if SERVED_MOUNT in procfs.environment_of(pid) and not kill_process(pid):
            ended.add((pid, start))
    quiet_checks = 0
    while quiet_checks < _QUIET_CHECKS:
        ended_now, left = end_keepers(label, directory)
        ended |= ended_now
        processes = set(labelled_processes(label))
        quiet_checks = 0 if processes else quiet_checks + 1
        left += [problem for pid, _ in processes if (problem := kill_process(pid))]
        ended |= processes
        if left or time.monotonic() > deadline:
            left += (
                []
                if left
                else [f"pid {pid} did not exit after SIGKILL" for pid, _ in processes]
            )
            break
        time.sleep(_QUIET_S if quiet_checks else 0.01)
    if os.path.lexists(directory):
        left += [f"cannot unmount {path}" for path in unmount_below(directory)]
        if has_label(directory, label):
            try:
                remove_directory(directory)
            except OSError as error:
                left.append(str(error))
                label_file = os.path.join(directory, LABEL_FILE)
                with (
                    contextlib.suppress(OSError),
                    open(label_file, "w", encoding="utf-8") as file,
                ):
                    file.write(label)  # so that ``heal`` can try again
        if not os.path.lexists(directory):
            removed.append(directory)
        else:
            left.append(f"{directory} cannot be removed, or does not belong to the run")
    pids = sorted(pid for pid, _ in ended)
    send({"ended": pids, "removed": removed, "left": left, "busy": release(lock_directory)})


def free(directory: str, label: str, lock_directory: str) -> None:
    """Print which other run is using the host, and why lossy disks cannot be mounted on it."""
    send({"busy": release(lock_directory), "no_mounts": why_impossible()})


def pack(directory: str, archive: str, limit_bytes: str) -> None:
    send(pack_directory(Paths(directory).data, directory, archive, int(limit_bytes)))


def has_label(directory: str, label: str) -> bool:
    status = os.lstat(directory)
    if not stat.S_ISDIR(status.st_mode):
        return False
    try:
        with open(os.path.join(directory, LABEL_FILE), encoding="utf-8") as file:
            return file.read() in (label, "")
    except FileNotFoundError:
        return not os.listdir(directory)  # splitbrain died before the label was written


def main() -> None:
    """Run a command, with its three arguments from the command line."""
    {"serve": serve, "sweep": sweep, "free": free, "pack": pack}[sys.argv[1]](*sys.argv[2:5])
