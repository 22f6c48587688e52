"""Turns what the sandbox's supervisor has observed into bypasses and remarks.

A call to another service is a bypass unless it goes through the proxy. Servers and setups may make
such calls. So may the test, except on a connection that is open during an action.
"""

from __future__ import annotations

import os
import threading

from splitbrain.results.verdict_layout import Label
from splitbrain.substrates.sandbox import inside
from splitbrain.substrates.sandbox.messages import Event
from splitbrain.substrates.tools.procfs import socket_inodes
from splitbrain.sweeps.applications.application import (
    Bypass,
    SweptApplication,
    late_timeout_remark,
    unrecorded_files_remark,
)
from splitbrain.sweeps.calls import CLIENT
from splitbrain.sweeps.remarks import Remark


class SandboxEvents:
    """Any thread may call its methods.

    Attributes:
        refusals: how often the sandbox has been found to have refused something.
    """

    def __init__(self, application: SweptApplication) -> None:
        self._application = application
        self._sandbox = inside.current()
        self._lock = threading.Lock()
        self._outside: set[Bypass] = set()
        self._direct: list[Event] = []
        self._open: dict[int, Bypass] = {}
        """The test's direct connections that were open at the last look, by their inodes."""
        self._ports: set[int] = set()
        self._remarks: dict[tuple[str, str], Remark] = {}
        self.refusals = 0

    def outside(self) -> set[Bypass]:
        """Return all that has been sent to the outside so far, or has been refused."""
        with self._lock:
            for event in self._sandbox.events():
                self._add(event)
            return set(self._outside)

    def _add(self, event: Event) -> None:
        if event.kind in ("allowed", "refused", "unwritable"):
            self.refusals += event.is_refusal
            self._outside.add(
                Bypass(event.service, event.subject, event.route, event.kind, event.sender)
            )
        elif event.kind == "direct":
            self._direct.append(event)
        elif event.kind == "listen":
            self._ports.add(int(event.subject))
        else:
            describe = unrecorded_files_remark if event.kind == "gap" else late_timeout_remark
            owner = "the action" if event.caller == CLIENT else event.caller
            self._remarks.setdefault((event.kind, owner), describe(owner, event.subject))

    def take(self, *, is_acting: bool) -> set[Bypass]:
        """Return ``outside``, and the bypasses between services since the previous call.

        Args:
            is_acting: whether an action has been running since then.
        """
        bypasses = self.outside()
        with self._lock:
            events, self._direct = self._direct, []
        for event in events:
            if event.caller == CLIENT:
                self._open[event.socket] = self._bypass_of(event)
            elif self._is_program(event.caller):
                bypasses.add(self._bypass_of(event))
        if is_acting:
            bypasses.update(self._open.values())
        if self._open:
            inodes = socket_inodes(os.getpid())
            self._open = {inode: each for inode, each in self._open.items() if inode in inodes}
        return bypasses

    def _is_program(self, service: str) -> bool:
        nodes = self._application.services.get(service, ())
        return any(node in self._application.programs for node in nodes)

    def _bypass_of(self, event: Event) -> Bypass:
        route = event.route
        if route == "over TCP" and event.callee != CLIENT:
            is_own = int(event.subject.rpartition(":")[2]) in self._application.ports
            route = "at its own port" if is_own else "at another port"
        return Bypass(event.caller, event.callee, route, address=event.subject)

    def take_fixed_ports(self) -> set[int]:
        """Return the ports at which the test or a program has chosen to listen since the last call."""
        with self._lock:
            ports, self._ports = self._ports, set()
        return ports.difference(self._application.ports)

    def remarks(self) -> list[Remark]:
        if self._sandbox.is_confined:
            return list(self._remarks.values())
        text = (
            "the sweep ran without its sandbox, so it may have changed your files and servers; "
            "traffic that bypassed the proxy was not observed, and files got no faults"
        )
        return [Remark(Label.WARNING, text)]
