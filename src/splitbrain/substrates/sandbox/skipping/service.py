"""The supervisor's side of the skipping clock. A sandbox that does not use it pays nothing."""

from __future__ import annotations

import contextlib
import functools
import math
import os
import resource
import selectors
import socket
from collections.abc import Callable
from typing import Final

from splitbrain.substrates.clocks import deadlines, ptrace
from splitbrain.substrates.sandbox import seccomp
from splitbrain.substrates.sandbox.messages import SKIP
from splitbrain.substrates.sandbox.skipping import calls, timers
from splitbrain.substrates.sandbox.skipping.clock import Clock
from splitbrain.substrates.sandbox.skipping.threads import Member
from splitbrain.substrates.sandbox.tracer import Tracer

_PR_SET_TIMERSLACK: Final = 29
_TIMER_SLACK_NS: Final = 1000


class Share:
    """Implements ``tracer.ClockMember``."""

    def __init__(self, clock: Clock, member: Member) -> None:
        self._clock = clock
        self._member = member
        self.seccomp_filter = calls.seccomp_filter(member.role)
        self.forget = clock.forget
        self.on_exec = clock.on_exec
        self.on_call = clock.on_call
        self.on_return = clock.on_return
        self.follows = clock.follows

    def add(self, thread: int) -> None:
        self._clock.add(thread, self._member)

    def on_interruption(self, thread: int, signum: int) -> None:
        has_ended_call = self._clock.on_interruption(thread, signum)
        if not (has_ended_call or signum):
            with contextlib.suppress(ProcessLookupError):
                deadlines.restart_failed_wait(thread, ptrace.get_registers(thread))

    def patch(
        self, threads: list[int], wait: Callable[[int], int], *, adds_filter: bool
    ) -> None:
        self._clock.patch(threads, self.seccomp_filter if adds_filter else b"", wait)

    def give_up(self, error: OSError) -> None:
        self._clock.give_up(self._member, error)


@functools.cache
def unsupported() -> str:
    """Return why this machine cannot have the clock, or ""."""
    machine = os.uname().machine
    if machine != "x86_64":
        return f"that requires an x86-64 processor, and not {machine}"
    try:
        timers.require_support()
    except PermissionError:
        return "pidfd_getfd is forbidden; a Docker container needs --cap-add SYS_PTRACE"
    except OSError:
        return "Linux was built without CONFIG_CHECKPOINT_RESTORE"
    return ""


class Skipping:
    """Creates the clock when the first program asks for it."""

    def __init__(self, tracer: Tracer, selector: selectors.BaseSelector) -> None:
        self._tracer = tracer
        self._selector = selector
        self._clock: Clock | None = None
        self._roles: dict[str, calls.Role] = {}

    @property
    def clock(self) -> Clock:
        if self._clock is None:
            self._clock = Clock(lambda: self._tracer.has_events)
            _, most = resource.getrlimit(resource.RLIMIT_NOFILE)  # it needs two for each thread
            resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
            seccomp.call("prctl", _PR_SET_TIMERSLACK, _TIMER_SLACK_NS, 0, 0, 0)
        return self._clock

    @property
    def obstacle(self) -> str:
        return unsupported() or self.clock.obstacle

    def share(self, name: str, role: calls.Role) -> Share | None:
        self._roles[name] = role
        return None if unsupported() else Share(self.clock, Member(name, role))

    def on_direct_call(self, caller: str, callee: str) -> None:
        roles = {self._roles.get(caller), self._roles.get(callee)}
        if self._clock and "program" in roles and roles.intersection(calls.SERVERS):
            self._clock.note_bypass()

    def step(self) -> float:
        """Return when to call this again, at the latest."""
        return math.inf if self._clock is None else self._clock.step()

    def on_socket(self, call: seccomp.HeldCall, foreign_peer: str) -> None:
        if self._clock is not None:
            self._clock.on_socket(call.thread, call.arguments[0] & 0xFFFFFFFF, foreign_peer)

    def start(self, test: int, proxy: int, descriptor: int) -> str:
        """Make two running processes use the shared clock, and accept skips. Return any obstacle."""
        connection = socket.socket(fileno=descriptor)
        members = {proxy: Member("the proxy", "proxy"), test: Member("the test", "test")}
        for pid, member in members.items():
            if not self.obstacle:
                share = Share(self.clock, member)
                try:
                    self._tracer.join(pid, share)
                except OSError as error:
                    share.give_up(error)
        receive = functools.partial(self._receive, connection)
        self._selector.register(connection, selectors.EVENT_READ, receive)
        return self.obstacle

    def _receive(self, connection: socket.socket) -> None:
        def respond() -> None:
            with contextlib.suppress(OSError):
                connection.send(b".", socket.MSG_DONTWAIT)

        message = b""
        with contextlib.suppress(ConnectionError):
            message = connection.recv(SKIP.size)
        if not message:
            self._selector.unregister(connection)
            connection.close()
        until_ns, slack_ns = SKIP.unpack(message) if message else (0, 0)
        self.clock.skip(until_ns, slack_ns, respond)
