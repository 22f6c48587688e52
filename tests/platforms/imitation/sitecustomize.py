"""Makes Linux look like macOS or Windows to splitbrain's own modules.

Python imports this file at startup if its directory is in PYTHONPATH, so the imitation also applies
to child processes. IMITATED_PLATFORM is ``darwin`` or ``win32``. The standard library and other
packages still see Linux, because their real builds for those platforms work.
"""

import builtins
import ctypes
import errno
import os
import select
import signal
import socket
import subprocess
import sys
import tempfile
import time
import warnings
from types import ModuleType, SimpleNamespace

PLATFORM = os.environ["IMITATED_PLATFORM"]
IS_WINDOWS = PLATFORM == "win32"

NOT_ON_MACOS = {
    # macOS has fork, but its system libraries do not survive it.
    os: """fork sched_getaffinity sched_setaffinity pidfd_open memfd_create eventfd pipe2 splice
        fdatasync posix_fadvise posix_fallocate copy_file_range unshare setns waitid getxattr
        O_PATH O_TMPFILE O_DIRECT O_NOATIME""",
    signal: "pidfd_send_signal sigtimedwait sigwaitinfo SIGRTMIN SIGPWR",
    select: "epoll poll",
    socket: """AF_NETLINK AF_PACKET SOCK_NONBLOCK SOCK_CLOEXEC SO_PEERCRED SO_MARK TCP_KEEPIDLE
        TCP_USER_TIMEOUT TCP_QUICKACK TCP_CORK""",
    time: "CLOCK_BOOTTIME",
}
NOT_ON_WINDOWS = {
    os: """register_at_fork getuid geteuid getgid getegid chown killpg setsid getpgid getpgrp nice
        uname sysconf getloadavg statvfs pread pwrite fwalk fchmod mkfifo wait4 WNOHANG O_CLOEXEC
        O_DIRECTORY O_NOFOLLOW O_NONBLOCK O_SYNC O_DSYNC O_ACCMODE""",
    signal: """setitimer alarm pause pthread_kill pthread_sigmask ITIMER_PROF ITIMER_VIRTUAL SIGPROF
        SIGVTALRM SIGALRM SIGKILL SIGSTOP SIGCONT SIGHUP SIGQUIT SIGPIPE SIGCHLD SIGTRAP SIGXCPU
        SIGUSR1 SIGUSR2 SIGWINCH""",
    socket: "AF_UNIX SO_REUSEPORT",
    time: "clock_gettime clock_gettime_ns CLOCK_MONOTONIC",
    tempfile: "NamedTemporaryFile",  # it exists, but its file cannot be opened a second time
}
MODULES_NOT_ON_WINDOWS = {"posix", "fcntl", "resource", "pwd", "grp", "termios", "tty", "pty"}
LINUX_DIRECTORIES = ("/proc/", "/sys/", "/dev/shm/")
MISSING = object()


def is_splitbrain(namespace):
    return (namespace.get("__package__") or "").partition(".")[0] == "splitbrain"


def disguise(module, name, replacement=MISSING):
    """Replace or remove an attribute of a module, but only for splitbrain's code."""

    def get(_module):
        value = vars(module).get(name, MISSING)
        if is_splitbrain(sys._getframe(1).f_globals):
            value = replacement
        if value is MISSING:
            raise AttributeError(name)
        return value

    def assign(_module, value):
        vars(module)[name] = value

    if type(module) is ModuleType:
        module.__class__ = type("DisguisedModule", (ModuleType,), {})
    setattr(type(module), name, property(get, assign))


def load_system_library(_name, **_options):
    if IS_WINDOWS:
        raise TypeError("Windows has no default library")
    return SimpleNamespace()


class WindowsPopen(subprocess.Popen):
    def __init__(self, *arguments, **options):
        if options.keys() & {"pass_fds", "process_group", "preexec_fn"}:
            raise ValueError(f"not supported on Windows: {sorted(options)}")
        super().__init__(*arguments, **options)


def import_on_windows(name, namespace=None, *arguments, real=builtins.__import__, **options):
    if name in MODULES_NOT_ON_WINDOWS and is_splitbrain(namespace or {}):
        raise ModuleNotFoundError(f"No module named {name!r}", name=name)
    return real(name, namespace, *arguments, **options)


def is_in_psutil():
    """Whether psutil caused the audit event. Its builds for other platforms do not read /proc."""
    return sys._getframe(2).f_globals.get("__name__", "").startswith("psutil.")


def reject_linux_features(event, arguments):
    if event in ("open", "os.listdir", "os.scandir"):
        if f"{arguments[0]}/".startswith(LINUX_DIRECTORIES) and not is_in_psutil():
            raise FileNotFoundError(errno.ENOENT, "No such file or directory", arguments[0])
    elif event == "socket.bind" and isinstance(arguments[1], tuple):
        host = arguments[1][0]
        if host.startswith("127.") and host != "127.0.0.1":
            raise OSError(errno.EADDRNOTAVAIL, "Can't assign requested address")
    elif event == "os.symlink" and IS_WINDOWS:
        raise PermissionError(errno.EPERM, "A required privilege is not held by the client")


for table in (NOT_ON_MACOS, NOT_ON_WINDOWS) if IS_WINDOWS else (NOT_ON_MACOS,):
    for module, names in table.items():
        for name in names.split():
            disguise(module, name)
disguise(sys, "platform", PLATFORM)
disguise(ctypes, "CDLL", load_system_library)
disguise(ctypes, "PyDLL", load_system_library)
if IS_WINDOWS:
    disguise(subprocess, "Popen", WindowsPopen)
    builtins.__import__ = import_on_windows
    sys.stdout.reconfigure(encoding="cp1252", errors="strict", newline="\r\n")
    # With PYTHONWARNDEFAULTENCODING, this rejects files that Windows would open as cp1252.
    warnings.filterwarnings("error", category=EncodingWarning, module="splitbrain")
sys.addaudithook(reject_linux_features)
