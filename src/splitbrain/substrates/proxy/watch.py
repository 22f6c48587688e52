"""Decides which calls the gates hold, and performs the actions that faults take on them.

Every call of a watched link is reported, but only those that a trigger waits for are held. The
proxy's client may be unable to respond, for example while a native library holds Python's global
interpreter lock. A trigger can therefore carry its own action, and a hold that is not confirmed
in time ends by itself.
"""

from __future__ import annotations

import asyncio
import itertools
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Protocol

from msgspec.structs import replace

from splitbrain.substrates.proxy import (
    CONFIRMED_HOLD_S,
    UNCONFIRMED_HOLD_S,
    Action,
    HeldCall,
    LinkState,
    Mute,
    Trigger,
)
from splitbrain.substrates.proxy.knowledge import NO_CATALOG, NO_RANDOM_NAMES


class HoldingGate(Protocol):
    """The ways in which the hold on a call can end. See ``gates``."""

    def release(self) -> None: ...
    def drop(self) -> None: ...
    def answer_with_error(self, error: str, *, is_lasting: bool) -> None: ...
    def copy(self) -> tuple[str, bytes]: ...


@dataclass
class _Hold:
    gate: HoldingGate
    timer: asyncio.TimerHandle | None = None
    cuts: tuple[str, ...] = ()


class CallWatch:
    """The calls that one proxy process reports and holds.

    Args:
        set_state: changes the faults of a link, given its name.

    Attributes:
        links: the names of the links whose calls are reported.
        connections: whether their new connections are also reported, at the client's first bytes.
        catalog: is passed to the parsers of new connections.
        random_names: masks the signatures of all calls.
        copy: the link and the bytes of the latest request that an action has copied.
    """

    def __init__(
        self, report: Callable[[HeldCall], None], set_state: Callable[[str, LinkState], None]
    ) -> None:
        self.links: frozenset[str] = frozenset()
        self.connections = False
        self.catalog = NO_CATALOG
        self.random_names = NO_RANDOM_NAMES
        self.copy = ("", b"")
        self.numbers = itertools.count(1)
        self.connection_numbers = itertools.count(1)
        self._report = report
        self._set_state = set_state
        self._triggers: Sequence[Trigger] = ()
        self._matches = Counter[int]()
        self._expired: set[int] = set()
        self._holds: dict[tuple[int, str], _Hold] = {}
        self._cuts = Counter[str]()
        self._mutes: dict[tuple[str, str], list[Mute]] = {}
        self._muted: set[int] = set()
        """The pending calls whose request was not reported."""

    def set_triggers(self, triggers: Sequence[Trigger]) -> None:
        """Replace the triggers. One that keeps its ID continues to count."""
        self._triggers = triggers
        self._matches = Counter({trigger.id: self._matches[trigger.id] for trigger in triggers})
        self._expired.intersection_update(self._matches)

    def set_mutes(self, mutes: Sequence[Mute]) -> None:
        self._mutes = {}
        for mute in mutes:
            self._mutes.setdefault((mute.link, mute.signature), []).append(mute)

    def _is_muted(self, call: HeldCall) -> bool:
        mutes = self._mutes.get((call.link, call.signature), ())
        if call.side == "request":
            is_muted = any(
                mute.likeness.includes_request(call.request_digests) for mute in mutes
            )
            if is_muted and call.has_reply:
                self._muted.add(call.number)
            return is_muted
        if call.number not in self._muted:
            return False
        self._muted.remove(call.number)
        return call.side == "abandoned" or any(
            mute.outcome == call.outcome
            and mute.likeness.includes(call.request_digests, call.reply_digests)
            for mute in mutes
        )

    def offer(self, call: HeldCall, gate: HoldingGate | None) -> bool:
        """Report a call, and return whether its gate must wait. An abandoned call has no gate."""
        if self.random_names.patterns:
            call = replace(call, signature=self.random_names.mask(call.signature))
        matching = [trigger for trigger in self._triggers if trigger.matches(call)]
        if not matching and self._is_muted(call):
            return False
        if gate is None:
            self._report(call)
            return False
        ids = tuple(trigger.id for trigger in matching)
        self._matches.update(ids)
        acting = next(filter(self._is_acting, matching), None)
        holding = [trigger.id for trigger in matching if self._is_holding(trigger)]
        loop = asyncio.get_running_loop()
        key = (call.number, call.side)
        if acting is not None and acting.action is not None:
            self._report(replace(call, triggers=ids, state="struck"))
            self._holds[key] = _Hold(gate)
            loop.call_soon(self.act, *key, acting.action)  # once the gate has begun to wait
        elif holding:
            self._report(replace(call, triggers=ids, state="held"))
            timer = loop.call_later(UNCONFIRMED_HOLD_S, self._expire, key, holding)
            self._holds[key] = _Hold(gate, timer)
        else:
            self._report(replace(call, triggers=ids))
        return key in self._holds

    def awaits_lock(self, commit: HeldCall) -> bool:
        """Whether a trigger waits for the lock of this commit, which would be the next call."""
        commit = replace(commit, signature=self.random_names.mask(commit.signature))
        for trigger in self._triggers:
            missing = trigger.first - self._matches[trigger.id]
            is_due = missing == 1 or (missing < 1 and trigger.action is None)
            if trigger.is_at_lock and is_due and trigger.matches(commit):
                return True
        return False

    def _is_acting(self, trigger: Trigger) -> bool:
        return trigger.action is not None and self._matches[trigger.id] == trigger.first

    def _is_holding(self, trigger: Trigger) -> bool:
        if trigger.action is not None or trigger.id in self._expired:
            return False
        return self._matches[trigger.id] >= trigger.first

    def _expire(self, key: tuple[int, str], trigger_ids: Sequence[int]) -> None:
        self._expired.update(trigger_ids)
        self.act(*key, Action())

    def keep(self, number: int, side: str) -> None:
        """Confirm a hold, or renew its confirmation."""
        self.act(number, side, Action(hold_s=CONFIRMED_HOLD_S))

    def act(self, number: int, side: str, action: Action) -> None:
        """Begin an action, which replaces any earlier one. The hold may have ended already."""
        hold = self._holds.get((number, side))
        if hold is None:
            return
        if hold.timer is not None:
            hold.timer.cancel()
        self._change_cuts(hold, action)
        if action.hold_s:
            loop = asyncio.get_running_loop()
            ending = replace(action, hold_s=0.0, cuts=())
            hold.timer = loop.call_later(action.hold_s, self.act, number, side, ending)
            return
        del self._holds[number, side]
        if action.ending == "copy":
            self.copy = hold.gate.copy()
        if action.ending == "reset":
            hold.gate.drop()
        elif action.ending == "error":
            hold.gate.answer_with_error(action.error, is_lasting=action.is_lasting)
        else:
            hold.gate.release()

    def _change_cuts(self, hold: _Hold, action: Action) -> None:
        """A link is restored when the last action that has cut it ends."""
        previous, hold.cuts = hold.cuts, action.cuts
        for link in previous:
            self._cuts[link] -= 1
            if not self._cuts[link]:
                self._set_state(link, LinkState())
        for link in action.cuts:
            self._cuts[link] += 1
            self._set_state(link, action.cut_state)
