"""The clock agent's entry point and protocol.

``python -m splitbrain.substrates.clocks METHOD`` serves requests, where METHOD is ``vdso`` or
``libfaketime``. With ``check`` instead, it prints why each method is unavailable, or "" if it works.
"""

from __future__ import annotations

import contextlib
import json
import os
import platform
import select
import signal
import socket
import struct
import sys
import time
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

from splitbrain.env.skewed_clock import SkewedClock
from splitbrain.substrates.clocks.faketime import Faketime, find_library
from splitbrain.substrates.clocks.tracer import Tracer
from splitbrain.substrates.tools import procfs
from splitbrain.substrates.tools.keeper import CLOCK_AGENT

Request = Mapping[str, Any]

_CATCH_UP_RATE = -0.9
"""The drift at which a monotonic clock that is ahead returns to the true time."""
_OFFSET_NS_MAX = 33 * 10**17
"""The stub computes the time in 64-bit nanoseconds, which overflow in the year 2262."""
_GATE_S = 5.0
_CHECK_JUMP_S = 1000


class Agent:
    """The clocks of one node, and the handlers of the requests that change them."""

    def __init__(self, method: str) -> None:
        self._clock = SkewedClock()
        self._tracer = Tracer(self._clock) if method == "vdso" else None
        self._faketime: Faketime | None = None
        self._listener: socket.socket | None = None
        self._container = ""
        self._unread = b""
        self._verbs: Mapping[str, Callable[[Request], Request]] = {
            "hello": lambda _: {},
            "listen": self._listen,
            "attach": self._attach,
            "clock-set": self._set,
            "clock-read": self._read,
            "release": self._release,
            "restore": self._restore,
        }

    def serve(self) -> None:
        """Handle requests until standard input closes, and then correct the clocks."""
        with contextlib.suppress(BrokenPipeError):
            while not self._wait(with_input=True) or self._handle_input():
                pass
        with contextlib.suppress(OSError):
            self._release({})
        while self._tracer is not None and self._tracer.has_processes:
            self._wait()  # their filter requires a tracer

    def _wait(self, timeout_s: float | None = None, *, with_input: bool = False) -> bool:
        """Serve the node's processes once, and return whether there is input."""
        files: list[Any] = [0] if with_input else []
        if self._tracer is not None:
            files += filter(None, (self._tracer.wakeup, self._listener))
        if self._faketime is not None:
            timeout_s = self._faketime.seconds_to_next_change()
        ready, _, _ = select.select(files, [], [], timeout_s)
        if self._faketime is not None:
            self._faketime.publish()
        if self._tracer is not None:
            self._tracer.poll()
            if self._listener is not None and self._listener in ready:
                _adopt(self._listener, self._tracer)
        return 0 in ready

    def _handle_input(self) -> bool:
        data = os.read(0, 1 << 16)
        *lines, self._unread = (self._unread + data).split(b"\n")
        for request in map(json.loads, lines):
            try:
                response: Request = {"ok": self._verbs[request["verb"]](request)}
            except (OSError, ValueError) as error:
                response = {"error": str(error)}
            os.write(1, json.dumps({"n": request["n"], **response}).encode() + b"\n")
        return bool(data)

    def _listen(self, request: Request) -> Request:
        """Return the environment with which a keeper launches a program with the node's clocks."""
        if self._tracer is None:
            self._faketime = Faketime(self._clock, request["file"])
            return {"environment": self._faketime.environment}
        self._listener = socket.socket(socket.AF_UNIX)
        self._listener.bind(request["socket"])
        self._listener.listen()
        return {"environment": {CLOCK_AGENT: request["socket"]}}

    def _attach(self, request: Request) -> Request:
        """Patch the running processes of a container. ``existing`` means that it outlives the run."""
        assert self._tracer is not None
        self._container = request["container"]
        self._tracer.container_filters = 1
        self._tracer.owns_processes = not request["existing"]
        self._attach_container()
        self._tracer.publish()
        return {}

    def _attach_container(self) -> None:
        """Repeat the search, because a process may fork just before it is traced."""
        assert self._tracer is not None
        seen: set[int] = set()
        while pids := sorted(_processes_in(self._container) - seen):
            seen.update(pids)
            if not sum(map(self._tracer.attach, pids)):
                return

    def _set(self, request: Request) -> Request:
        """Change the clocks. The arguments are those of ``clock-set`` in ``env.control``."""
        if request.get("search"):  # for processes that ``docker exec`` has started
            with contextlib.suppress(OSError):
                self._attach_container()
        clock, now_ns = self._clock, time.monotonic_ns()
        offset_ns = request.get("offset_ns", 0)
        if abs(clock.skew(now_ns).wall_offset_ns + offset_ns) > _OFFSET_NS_MAX:
            raise ValueError("a clock cannot be wrong by more than about a century")
        if request.get("reset"):
            clock.reset(now_ns)
        if "rate" in request:
            if self._tracer is None:
                raise ValueError("libfaketime cannot make a clock drift")
            clock.drift(now_ns, request["rate"])
        if "strobe" in request:
            clock.strobe(now_ns, request["strobe"]["delta_ns"], request["strobe"]["period_ns"])
        clock.jump(offset_ns)
        for method in (self._tracer, self._faketime):
            if method is not None:
                method.publish()
        return {}

    def _read(self, request: Request) -> Request:
        """Return the latest time that the node's processes read from a clock."""
        assert self._tracer is not None
        wall = request["wall"]
        reading = self._tracer.reading(wall=wall)
        return {
            "now_ns": time.monotonic_ns(),
            "reading": reading,
            "drift_ns": reading and self._clock.skew(reading.at_ns).monotonic_offset_ns,
            "bypass": self._tracer.bypass(wall=wall),
        }

    def _release(self, request: Request) -> Request:
        """Correct the clocks, and restore the processes of an existing container."""
        self._set({"reset": True})
        if self._tracer is not None and not self._tracer.owns_processes:
            self._set({"rate": _CATCH_UP_RATE})
            while self._tracer.has_processes and (
                self._clock.skew(time.monotonic_ns()).monotonic_offset_ns > 0
            ):
                self._wait(0.01)
            self._set({"reset": True})
            self._tracer.detach()
        return {}

    def _restore(self, request: Request) -> Request:
        """Take over an existing container from an agent that died, and release it."""
        self._attach({**request, "existing": True})
        return self._release({})


def _adopt(listener: socket.socket, tracer: Tracer) -> None:
    """Trace the process that a keeper is launching, and reply with "" or an error message."""
    connection, _ = listener.accept()
    with connection, contextlib.suppress(OSError):
        connection.settimeout(_GATE_S)
        connection.recv(1)
        credentials = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12)
        try:
            tracer.adopt(struct.unpack("3i", credentials)[0])
        except OSError as error:
            connection.sendall(str(error).encode())
        connection.sendall(b"\n")


def _processes_in(container: str) -> set[int]:
    """Return the processes in the cgroup of the container with this ID."""
    pids = set()
    if container:
        for process in procfs.processes():
            with contextlib.suppress(OSError):
                if container.encode() in Path(f"/proc/{process.pid}/cgroup").read_bytes():
                    pids.add(process.pid)
    return pids


def _why_no_vdso() -> str:
    """Skew the clock of a child process, and return why that failed, or "" if it worked."""
    if platform.machine() != "x86_64" or sys.maxsize < 1 << 32:
        return f"splitbrain can patch only x86-64 programs, and this is {platform.machine()}"
    ours, theirs = socket.socketpair()
    pid = os.fork()
    if not pid:
        ours.close()
        theirs.recv(1)
        theirs.sendall(b"%d" % time.clock_gettime(time.CLOCK_REALTIME))
        os._exit(0)
    clock = SkewedClock()
    clock.jump(_CHECK_JUMP_S * 10**9)
    try:
        tracer = Tracer(clock)
        tracer.attach(pid, timeout_s=1.0)
        ours.sendall(b"?")
        while tracer.has_processes:
            select.select([tracer.wakeup], [], [], 0.1)
            tracer.poll()
        theirs.close()
        ahead_s = int(ours.recv(32) or 0) - time.clock_gettime(time.CLOCK_REALTIME)
    except OSError as error:
        os.kill(pid, signal.SIGKILL)
        return (
            f"a test process could not be traced and patched ({error}). ptrace and seccomp must "
            "be allowed, and kernel.yama.ptrace_scope must be 0 or 1"
        )
    return (
        ""
        if ahead_s > _CHECK_JUMP_S / 2
        else "patching the vDSO of a test process had no effect"
    )


def main() -> None:
    """Run the command given by the first argument."""
    if sys.argv[1] == "check":
        no_library = "" if find_library() else "it is not installed (apt install faketime)"
        sys.stdout.write(json.dumps({"vdso": _why_no_vdso(), "libfaketime": no_library}))
        return
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.SIG_IGN)  # closing the input stops the agent cleanly
    Agent(sys.argv[1]).serve()


if __name__ == "__main__":
    main()
