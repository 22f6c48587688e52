"""Confines a child of the supervisor, and replaces it with the sandbox's program."""

from __future__ import annotations

import contextlib
import fcntl
import glob
import json
import os
import signal
import site
import socket
import struct
from collections.abc import Mapping, Sequence
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Final, NoReturn

from splitbrain.substrates.sandbox import messages, mounts, network, paths, seccomp
from splitbrain.substrates.sandbox.messages import Description, Permissions, Request
from splitbrain.substrates.sockets import listeners
from splitbrain.substrates.tools.private import PRIVATE_DIRECTORY

_CREATE_RULESET, _RESTRICT_SELF, _SCOPE_SIGNAL = 444, 446, 2
_PR_SET_PDEATHSIG: Final = 1
_NOT_STARTED: Final = 4
_TEMPORARY: Final = "/tmp"  # noqa: S108
_HOME_VARIABLES: Final = (
    "XDG_CACHE_HOME",
    "XDG_CONFIG_HOME",
    "XDG_DATA_HOME",
    "XDG_STATE_HOME",
)


def become(
    request: Request,
    descriptors: Sequence[int],
    directory: str,
    supervisor: socket.socket,
    *,
    has_mounts: bool,
) -> NoReturn:
    """Send the supervisor either the text of an error, or a ``Description`` with the listener."""
    permissions = Permissions(*request.permissions)
    is_root = os.geteuid() == 0
    try:
        os.setsid()  # the launcher forwards the terminal's signals
        os.chdir(request.directory)
        environment = dict(request.environment)
        machine, layers = -1, dict[str, str]()
        if has_mounts:
            machine, layers = mounts.enter(directory, _wanted(environment, permissions))
            for path in _exposed(permissions, request.system_sockets, machine):
                mounts.expose(machine, path)
            machine = _moved(machine, request.descriptors)
            os.set_inheritable(machine, True)
        else:
            for variable in ("HOME", "TMPDIR"):
                private = _substitute(variable, directory, environment)
                layers[private] = private
        description = Description(directory, os.getpid(), machine, layers, permissions)
        environment[messages.DESCRIPTION] = json.dumps(description)
        environment[PRIVATE_DIRECTORY] = directory
        environment.pop(messages.CALLER, None)
        seccomp.call("prctl", _PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)
        takes_every_change = has_mounts and is_root
        calls = network.CALLS if takes_every_change else (*network.CALLS, *paths.CALLS)
        seccomp.hold_for(supervisor, calls, json.dumps(description).encode() + b"\n")
        _execute(request, descriptors, environment, permissions)
    except Exception as error:  # noqa: BLE001 - this process must not return to the supervisor's code
        messages.send(supervisor, str(error))
    finally:
        os._exit(_NOT_STARTED)


def _wanted(environment: Mapping[str, str], permissions: Permissions) -> set[str]:
    """Return the directories in which programs expect to write, if the user may do that."""
    places = [
        os.getcwd(),
        environment.get("HOME") or os.path.expanduser("~"),
        environment.get("TMPDIR") or _TEMPORARY,
        *(os.path.dirname(path) for path in permissions.writable if not os.path.isdir(path)),
    ]
    return {os.path.realpath(path) for path in places if os.access(path, os.W_OK)}


def _substitute(variable: str, directory: str, environment: dict[str, str]) -> str:
    private = f"{directory}/{variable.lower()}"
    os.mkdir(private)
    if variable == "HOME":
        environment.setdefault("PYTHONUSERBASE", site.getuserbase())
        environment.setdefault("DOCKER_CONFIG", os.path.expanduser("~/.docker"))
        for name in _HOME_VARIABLES:
            environment.pop(name, None)
    else:
        os.chmod(private, 0o1777)  # noqa: S103 - root starts servers as other users
    environment[variable] = private
    return private


def _exposed(
    permissions: Permissions, system_sockets: Sequence[str], machine: int
) -> list[str]:
    """Return the writable directories, and the allowed sockets, which an overlay would hide."""
    real = f"/proc/self/fd/{machine}"
    exposed = [path for path in permissions.writable if os.path.isdir(real + path)]
    callees = [link.partition("->")[2] for link in permissions.links]
    names = set(listeners.unix_paths())
    for (
        callee
    ) in callees:  # the kernel lists a socket under the relative name that it was bound to
        if os.path.isabs(callee):
            names.update(name for name in glob.glob(callee) if Path(name).is_socket())
    for name in names:
        path = os.path.realpath(name)
        is_allowed = permissions.has_containers or path.startswith(tuple(system_sockets))
        is_allowed |= any(fnmatchcase(path, callee) for callee in callees)
        if is_allowed and os.path.exists(path):
            exposed.append(path)
    return exposed


def _moved(descriptor: int, numbers: Sequence[int]) -> int:
    """Return a duplicate whose number is none of these."""
    return fcntl.fcntl(descriptor, fcntl.F_DUPFD_CLOEXEC, max(numbers) + 1)


def _execute(
    request: Request,
    descriptors: Sequence[int],
    environment: Mapping[str, str],
    permissions: Permissions,
) -> None:
    if not permissions.has_containers:
        _scope_signals()
    moved = [_moved(descriptor, request.descriptors) for descriptor in descriptors]
    for descriptor, number in zip(moved, request.descriptors, strict=True):
        os.dup2(descriptor, number)
    signal.pthread_sigmask(signal.SIG_SETMASK, [])
    for number in (signal.SIGINT, signal.SIGPIPE, signal.SIGXFSZ):
        signal.signal(number, signal.SIG_DFL)
    try:
        os.execvpe(request.argv[0], list(request.argv), environment)  # noqa: S606
    except OSError as error:
        os.write(2, os.fsencode(f"cannot run {request.argv[0]!r}: {error.strerror}\n"))


def _scope_signals() -> None:
    """Keep ``pkill`` from reaching the user's processes, with Landlock of Linux 6.12.

    This also forbids inspecting them, which a sweep must do with containers.
    """
    attributes = struct.pack("3Q", 0, 0, _SCOPE_SIGNAL)
    with contextlib.suppress(OSError):
        ruleset = seccomp.call("syscall", _CREATE_RULESET, attributes, len(attributes), 0)
        seccomp.call("syscall", _RESTRICT_SELF, ruleset, 0)
