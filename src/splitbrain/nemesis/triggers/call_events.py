"""Waits for calls between the nodes of ``local``, and holds each one until its fault has struck.

While any fault waits, the proxies hold the requests or replies on the links that it watches
(``substrates.proxy.watch``). ``CallGates`` passes each call to all waiting faults, and releases it at
once unless one of them takes hold of it.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
from collections import Counter
from collections.abc import Callable, Collection, Iterator, Mapping
from typing import TYPE_CHECKING, Final, NamedTuple, cast

from splitbrain.contracts.test import RunContext
from splitbrain.nemesis.triggers.call_actions import FORWARD
from splitbrain.nemesis.triggers.call_points import PROXY_SIDES, CallPoint, Name
from splitbrain.nemesis.triggers.event_watch import Occurrence
from splitbrain.nemesis.triggers.events import Event
from splitbrain.substrates.local.links import proxy_name
from splitbrain.substrates.proxy import Action, HeldCall, Trigger

if TYPE_CHECKING:
    from splitbrain.substrates.local.testbed import LocalTestbed

_SIDES: Final = {held: side for side, held in PROXY_SIDES.items()}


class _Call(NamedTuple):
    """What a pattern can match. ``caller`` and ``callee`` are nodes."""

    side: str
    caller: str
    callee: str
    signature: str
    outcome: str
    protocol: str


class CallGates:
    """The single listener of a run's proxies.

    Args:
        services: the service of each node of a stack.
    """

    def __init__(self, run: RunContext, services: Mapping[str, str]) -> None:
        self.testbed = cast("LocalTestbed", run.testbed)
        self._net = self.testbed.net
        self._services = services
        self.links = {
            proxy_name(link, port): link
            for link in itertools.permutations(run.spec.nodes, 2)
            for port in ("", *self.testbed.run.ports)
        }
        self._waits: list[CallWait] = []
        self._holders = Counter[HeldCall]()
        self.trigger_ids = itertools.count(1)
        self._probing_count = 0
        self._probes: set[int] = set()

    def service(self, node: str) -> str:
        """Return the service of a node. Outside a stack, that is the node itself."""
        return self._services.get(node, node)

    def names(self, node: str) -> tuple[str, str]:
        return node, self.service(node)

    async def add(self, wait: CallWait) -> None:
        self._waits.append(wait)
        await self._watch()

    async def remove(self, wait: CallWait) -> None:
        if wait in self._waits:
            self._waits.remove(wait)
            await self._watch()

    async def _watch(self) -> None:
        links = {link for wait in self._waits for link in wait.links}
        self._net.proxies.set_triggers(
            [trigger for wait in self._waits for trigger in wait.triggers]
        )
        await self._net.proxies.watch(sorted(links), self._on_call)

    @contextlib.contextmanager
    def probing(self) -> Iterator[None]:
        """Ignore exchanges of unparsed bytes during the block, because probes look like them."""
        self._probing_count += 1
        try:
            yield
        finally:
            self._probing_count -= 1

    def _on_call(self, held: HeldCall) -> None:
        is_probe = held.number in self._probes or (
            held.protocol == "bytes" and self._probing_count > 0
        )
        self._probes.discard(held.number)
        if held.side == "abandoned":
            return
        if is_probe and held.side == "request" and held.has_reply:
            self._probes.add(held.number)
        call = _Call(
            _SIDES[held.side],
            *self.links[held.link],
            held.signature,
            held.outcome,
            held.protocol,
        )
        if not is_probe:
            for wait in self._waits:
                wait.offer(held, call)
        if held not in self._holders:
            self._net.proxies.release(held)

    def take_hold(self, held: HeldCall) -> bool:
        """Begin one hold, unless the call has continued already."""
        is_held = self._net.proxies.keep(held)
        if is_held:
            self._holders[held] += 1
        return is_held

    def let_go(self, held: HeldCall, action: Action) -> None:
        """End one hold. The call is forwarded only after the last one, but fails at once."""
        self._holders[held] -= 1
        if not self._holders[held]:
            del self._holders[held]
        if action.ending != "forward" or held not in self._holders:
            self._net.proxies.act(held, Action(ending=action.ending))


class Hold:
    """One fault's hold on a call, which ends by itself after ``limit_s``."""

    def __init__(self, gates: CallGates, held: HeldCall, limit_s: float) -> None:
        self._gates = gates
        self._held = held
        self.caller, self.callee = gates.links[held.link]
        self.services = gates.service(self.caller), gates.service(self.callee)
        self.accepts_error = held.accepts_error
        self.is_active = True
        self._timer = asyncio.get_running_loop().call_later(limit_s, self.end)

    def extend(self, limit_s: float) -> None:
        """Move the limit to this many seconds from now."""
        self._timer.cancel()
        self._timer = asyncio.get_running_loop().call_later(limit_s, self.end)

    def end(self, action: Action = FORWARD) -> None:
        """End the hold in the way that an action does. A killed caller's call is dropped."""
        self._timer.cancel()
        if self.is_active:
            self.is_active = False
            is_killed = self._gates.testbed.node(self.caller).state().status == "killed"
            self._gates.let_go(self._held, Action(ending="reset") if is_killed else action)


class CallWait:
    """One fault's wait for a call. ``close`` must be called afterward.

    Args:
        nodes: the callers whose calls can trigger the fault. The calls of other replicas still count.
        accepts: takes a caller and a callee, and returns whether the fault applies to their calls.
        hold_s: the limit of the hold.

    Attributes:
        links: the names of the proxies that it watches.
        hold: the hold on the call that triggered the fault.
    """

    def __init__(
        self,
        gates: CallGates,
        events: Collection[Event],
        nodes: Collection[str],
        *,
        accepts: Callable[[str, str], bool],
        hold_s: float,
    ) -> None:
        self._gates = gates
        self._nodes = nodes
        self._hold_s = hold_s
        self._patterns = {event: event.call_pattern for event in events}
        services = set(map(gates.service, nodes))
        self.links: set[str] = set()
        for name, (caller, callee) in gates.links.items():
            if gates.service(caller) not in services or not accepts(caller, callee):
                continue
            ends = gates.names(caller), gates.names(callee)
            if any(pattern.may_match(*ends) for pattern in self._patterns.values()):
                self.links.add(name)
        self.triggers = [
            Trigger(id=next(gates.trigger_ids), links=frozenset(self.links), side=side)
            for side in {PROXY_SIDES[event.side] for event in events}
        ]
        self.hold: Hold | None = None
        self._calls = Counter[_Call]()
        self._counts = Counter[tuple[Event, str]]()
        self._occurrence: asyncio.Future[Occurrence] = (
            asyncio.get_running_loop().create_future()
        )

    async def first(self) -> Occurrence:
        try:
            await self._gates.add(self)
            return await self._occurrence
        finally:
            self._occurrence.cancel()

    async def close(self, *, keeps_hold: bool = False) -> None:
        self._occurrence.cancel()
        if self.hold is not None and not keeps_hold:
            self.hold.end()
        await self._gates.remove(self)

    def offer(self, held: HeldCall, call: _Call) -> None:
        """Count a call, and take hold of it if it triggers the fault."""
        if self._occurrence.done() or held.link not in self.links:
            return
        events = [event for event in self._patterns if self._matches(event, call)]
        if not events:
            return
        service = self._gates.service(call.caller)
        self._calls[call] += 1
        self._counts.update((event, service) for event in events)
        is_due = any(self._counts[event, service] >= event.count for event in events)
        if not is_due or call.caller not in self._nodes:
            return
        is_running = self._gates.testbed.node(call.caller).state().status == "running"
        if not is_running or not self._gates.take_hold(held):
            return
        self.hold = Hold(self._gates, held, self._hold_s)
        self._occurrence.set_result(Occurrence(self._point(call), call.caller, _text(call)))

    def _matches(self, event: Event, call: _Call) -> bool:
        pattern = self._patterns.get(event) or event.call_pattern
        names = self._gates.names
        return event.side == call.side and pattern.matches(
            names(call.caller), names(call.callee), call.signature, call.outcome
        )

    def _point(self, call: _Call) -> str:
        """Return the trigger point with which a replay waits for the same call."""
        caller, callee = map(self._gates.service, (call.caller, call.callee))
        first = CallPoint(call.side, Name(caller, callee, call.signature), call.outcome, 1)
        exact = Event.parse(str(first))
        count = sum(
            count for earlier, count in self._calls.items() if self._matches(exact, earlier)
        )
        return str(first._replace(occurrence=count))


def _text(call: _Call) -> str:
    if call.side == "before":
        return f"{call.caller} was sending {call.signature} to {call.callee}"
    return f"{call.caller} was about to receive the reply of {call.callee} to {call.signature}"
