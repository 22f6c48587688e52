"""User namespaces, in which an ordinary user may create networks and inject faults into them.

``enter`` moves the current process into new user, network and mount namespaces. The process keeps
its user ID, so its files belong to the user, and servers that refuse to run as root still start. It
gains a few capabilities, which its child processes inherit, and which apply only to the new
namespaces. It loses the machine's network for good, including the loopback interface.

``python -m splitbrain.substrates.user_namespace COMMAND...`` runs a command in such namespaces.

The kernel admits only processes with a single thread. This module must therefore not import a
library that starts threads, as numpy does. See user_namespaces(7) and capabilities(7).
"""

from __future__ import annotations

import ctypes
import functools
import os
import signal
import socket
import struct
import subprocess
import sys
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Final

from splitbrain.errors import HostError

IN_USER_NAMESPACE: Final = (sys.executable, "-P", "-m", __spec__.name)
"""The command prefix that enters a new user namespace."""

_CLONE_NEWNS: Final = 0x0002_0000
_CLONE_NEWUSER: Final = 0x1000_0000
_CLONE_NEWNET: Final = 0x4000_0000

_CAP_NET_BIND_SERVICE: Final = 10
_CAP_NET_ADMIN: Final = 12
_CAP_NET_RAW: Final = 13
_CAP_SYS_PTRACE: Final = 19
_CAP_SYS_ADMIN: Final = 21
_KEPT_CAPABILITIES: Final = (
    _CAP_NET_BIND_SERVICE,  # servers on low ports
    _CAP_NET_ADMIN,  # interfaces, firewall rules and packet queues
    _CAP_NET_RAW,  # resending delayed packets
    _CAP_SYS_PTRACE,  # clock faults
    _CAP_SYS_ADMIN,  # the nodes' network namespaces, and mounting their disks
)
_CAPABILITY_VERSION_3: Final = 0x2008_0522

_PR_SET_PDEATHSIG: Final = 1
_PR_CAP_AMBIENT: Final = 47
_PR_CAP_AMBIENT_RAISE: Final = 2
_SIOCSIFFLAGS: Final = 0x8914
_IFF_UP: Final = 1

_RESTRICTIONS: Final = (
    ("kernel.apparmor_restrict_unprivileged_userns", "1", "0"),  # Ubuntu 24.04 and later
    ("kernel.unprivileged_userns_clone", "0", "1"),  # Debian 10, and hardened kernels
    ("user.max_user_namespaces", "0", "10000"),
    ("user.max_net_namespaces", "0", "10000"),
    ("user.max_mnt_namespaces", "0", "10000"),
)
"""The sysctls that can forbid the namespaces, each with the values that forbid and allow them."""

_ENTERED: Final = "SPLITBRAIN_IN_USER_NAMESPACE"
"""The environment variable that marks the processes inside the namespaces."""


def has_entered() -> bool:
    """Return whether this process or one of its ancestors has called ``enter``."""
    return _ENTERED in os.environ


def is_needed() -> bool:
    """Return whether this process can create networks only inside a new user namespace."""
    if os.geteuid() == 0:
        return False
    status = Path("/proc/self/status").read_text(encoding="utf-8", errors="replace")
    inherited = int(status.partition("CapAmb:")[2].split()[0], 16)
    required = 1 << _CAP_NET_ADMIN | 1 << _CAP_SYS_ADMIN
    return inherited & required != required


@functools.cache
def why_forbidden() -> str:
    """Return why this user cannot enter a user namespace, with the remedy, or "" if it works."""
    try:
        probe = subprocess.run(
            (*IN_USER_NAMESPACE, "true"), capture_output=True, text=True, check=False
        )
    except OSError as error:
        return f"cannot run {sys.executable}: {error.strerror}"
    if probe.returncode == 0:
        return ""
    return probe.stderr.strip().rpartition("\n")[2] or _explain(f"exit {probe.returncode}")


def enter() -> None:
    """Move this process into new namespaces, in which only the loopback interface exists.

    Raises:
        HostError: the system forbids it.
    """
    try:
        become_owner(_CLONE_NEWNET | _CLONE_NEWNS)
        keep_capabilities()
        _enable_loopback()
    except OSError as error:
        raise HostError(_explain(str(error.strerror))) from None
    os.environ[_ENTERED] = "1"


def become_owner(namespaces: int) -> None:
    """Enter a new user namespace and these others, with the same user ID. Raise OSError."""
    user, group = os.geteuid(), os.getegid()
    _call("unshare", _CLONE_NEWUSER | namespaces)
    # Under Ubuntu's AppArmor policy, the first call succeeds, and the following ones fail.
    Path("/proc/self/setgroups").write_bytes(b"deny")
    Path("/proc/self/uid_map").write_bytes(b"%d %d 1" % (user, user))
    Path("/proc/self/gid_map").write_bytes(b"%d %d 1" % (group, group))


def serve(fd: int) -> None:
    """Enter the namespaces, and then call the function that arrives on the connection ``fd``.

    This is the main function of a ``runner.pool.WorkerProcess``. The function is received last,
    because unpickling it imports libraries that start threads.
    """
    parent = Connection(fd)
    enter()
    exit_with_parent()
    function = parent.recv()
    function(parent)


def exit_with_parent() -> None:
    """Let the kernel kill this process when the thread that started it exits."""
    _call("prctl", _PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)


def keep_capabilities() -> None:
    """Drop most capabilities, and make the others ambient, so that a new program keeps them."""
    mask = sum(1 << capability for capability in _KEPT_CAPABILITIES)
    header = ctypes.create_string_buffer(struct.pack("Ii", _CAPABILITY_VERSION_3, 0))
    # The effective, permitted and inheritable sets, for capabilities 0 to 31 and then 32 to 63
    sets = ctypes.create_string_buffer(struct.pack("6I", mask, mask, mask, 0, 0, 0))
    _call("capset", ctypes.addressof(header), ctypes.addressof(sets))
    for capability in _KEPT_CAPABILITIES:
        _call("prctl", _PR_CAP_AMBIENT, _PR_CAP_AMBIENT_RAISE, capability, 0, 0)


def _enable_loopback() -> None:
    request = ctypes.create_string_buffer(struct.pack("16sH22x", b"lo", _IFF_UP))
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as control:
        _call("ioctl", control.fileno(), _SIOCSIFFLAGS, ctypes.addressof(request))


def _call(name: str, *arguments: int) -> None:
    function = getattr(ctypes.CDLL(None, use_errno=True), name)
    if function(*map(ctypes.c_ulong, arguments)) != 0:
        code = ctypes.get_errno()
        raise OSError(code, os.strerror(code))


def _explain(error: str) -> str:
    problem = "--on netns requires root or user namespaces, which this system forbids"
    for sysctl, forbidding, allowing in _RESTRICTIONS:
        if _read_sysctl(sysctl) == forbidding:
            return (
                f"{problem}. Run splitbrain with sudo, or allow them with: sudo sysctl -w "
                f"{sysctl}={allowing}"
            )
    return (
        f"{problem} ({error}). Run splitbrain with sudo. A container must be started with "
        "--privileged"
    )


def _read_sysctl(name: str) -> str | None:
    try:
        return Path("/proc/sys", *name.split(".")).read_text(encoding="ascii").strip()
    except OSError:
        return None


if __name__ == "__main__":
    try:
        enter()
    except HostError as forbidden:
        raise SystemExit(str(forbidden)) from None
    os.execvp(sys.argv[1], sys.argv[1:])  # noqa: S606 - the caller's own command
