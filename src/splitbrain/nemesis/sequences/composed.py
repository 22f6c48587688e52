"""The sequence ``composed-faults``, which performs the plays that ``compositions`` draws."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Final

from splitbrain.nemesis.sequences.compositions import (
    FAULTS,
    Composition,
    Lag,
    Outage,
    Side,
    Strike,
    draw_composition,
)
from splitbrain.nemesis.sequences.definition import by_name, sequence
from splitbrain.nemesis.sequences.faults import Started
from splitbrain.nemesis.sequences.play import Play

_ELECTION_MIN_T: Final = 0.7
"""Followers that have just heard from their leader do not elect another one sooner."""
_UNLIKELY_T: Final = 2.2
"""The wait for something that a correct system does not do, such as an election in a minority."""
_POLL_T, _URGENT_POLL_T = 0.12, 0.045
"""An urgent query finds a new leader before its first message has crossed a slow link."""
_STRIKES_MIN: Final = 2
_STRIKING_T: Final = 12.0
"""Further strikes begin only within this time, so that a play stays short on a slow system."""
_IDLE_LAG_T: Final = 1.0
_CATCH_UP_T: Final = 0.6
_SETTLE_T: Final = 0.3
"""Within this time, a heartbeat has informed the followers of the latest commit."""
_COMPACTION_T: Final = 0.04
_TRANSFER_TIMEOUT_T: Final = 1.4
"""By this time, a leader has abandoned a transfer and resumed its work."""
_LATE_REPLIES_T: Final = (0.8, 0.95, 1.2)
_LATE_SHARE: Final = 0.15
_LEADER_DEPARTS_SHARE: Final = 0.1
_READS: Final = 4
_AUDIT_READS: Final = 6
_SUSPECTS_MAX: Final = 2


@sequence(needs="outage", uses=FAULTS, min_nodes=2, reads_back=True)
async def composed_faults(play: Play) -> None:
    """Draws a transition and further faults inside it, and probes both sides at once."""
    faults = [fault for fault in FAULTS if play.has(fault)]
    await _Performance(play, draw_composition(play.random, faults, len(play.nodes))).run()


class _Performance:
    """The state of one play.

    If the system reports no leader, a random node takes the place of the leader in the choice of
    targets, and operations go through all nodes of the majority.
    """

    def __init__(self, play: Play, composition: Composition) -> None:
        self._play = play
        self._composition = composition
        self._leader = self._former_leader = play.random.choice(play.nodes)
        self._is_electing = self._is_transferring = False
        self._expects_successor = True
        self._successor = ""
        """The target of the latest transfer."""
        self._companions: list[str] = []
        """The nodes that leave the majority with the leader, in order of preference."""
        self._out: list[str] = []
        """The nodes that are out of the majority."""
        self._returned: list[str] = []
        """The nodes that came back at the latest strike, and may still be catching up."""
        self._cuts: list[Started | None] = []
        self._pauses: list[Started] = []
        self._crashed: list[str] = []
        """The faults and crashes that keep those nodes out."""
        self._recovering: list[str] = []
        """The nodes that have stopped. A fault model that is limited to a minority counts them."""
        self._suspects: list[str] = []
        """The nodes that have been out, most recent first."""

    async def run(self) -> None:
        play, composition = self._play, self._composition
        clock = asyncio.get_running_loop().time
        deadline = clock() + _STRIKING_T * play.election_ms / 1000
        self._leader = self._former_leader = await play.find_leader() or self._leader
        if composition.lag:
            await self._fall_behind(composition.lag)
        await self._slow_down()
        await self._begin_transition()
        for number, strike in enumerate(composition.strikes):
            if number < _STRIKES_MIN or clock() < deadline:
                await self._strike(strike)
        await self._probe_sides(2, await self._await_leader())
        deposed = [node for node in self._running(self._out) if node == self._former_leader]
        await self._end_outage()
        await play.send(composition.last_writes, deposed, of="writes")
        await play.heal()
        await self._read_suspects()

    # --- the transition ---------------------------------------------------------------------------

    async def _slow_down(self) -> None:
        play, composition = self._play, self._composition
        if composition.hop:
            await play.slow_links(composition.hop)
        if composition.lateness:
            stale_ms = round(composition.lateness * play.election_ms)
            play.launch("stale-messages", play.nodes, stale=_LATE_SHARE, stale_ms=stale_ms)
        if composition.sync:
            nodes = play.random.nonempty_subset(play.others(self._out))
            self._slow_disks(nodes, composition.sync)

    async def _fall_behind(self, lag: Lag) -> None:
        play = self._play
        followers = play.random.shuffled(play.others(self._leader))
        await self._replace_outage(followers[: self._side_size("minority")], lag.outage)
        if not lag.writes:  # the followers time out, and could win an election
            await self._stay_idle(is_connected=lag.outage == "bridge")
        elif await play.probe(lag.writes, self._majority_side(), of="writes") and lag.compacts:
            await play.inject("compact", self._leader)

    async def _stay_idle(self, *, is_connected: bool) -> None:
        """Wait without writes. A follower that reaches other followers must not depose the leader."""
        play = self._play
        if not (is_connected and play.reports_leader):
            await play.sleep(_IDLE_LAG_T)
            return
        rival = await play.find_leader(
            besides=self._leader, within=_UNLIKELY_T, every=_URGENT_POLL_T
        )
        if rival is not None:
            self._leader = rival
            await self._probe_sides(1, has_leader=True)

    async def _begin_transition(self) -> None:
        """Start a catch-up or a membership change. The others begin with the first strike."""
        transition = self._composition.transition
        if transition == "catch-up":
            await self._end_outage()
        elif transition == "membership":
            self._change_members()

    async def _prepare_transfer(self, strike: Strike) -> None:
        """Choose the successor. A lagging node is preferred if it has time to catch up."""
        play = self._play
        followers = play.others(self._leader)
        lagging = [node for node in followers if node in self._out]
        current = [node for node in followers if node not in self._out]
        preferred = lagging if strike.delay else current
        self._successor = play.random.choice(preferred or followers)
        await self._end_outage()
        self._companions = play.others(self._leader, self._successor)
        self._is_transferring = strike.target != "successor"

    def _change_members(self) -> None:
        """Start a change. The next strike leaves the leader with the new members, or with the old."""
        play = self._play
        if not play.accepts("membership", "voters"):
            play.launch("membership")
            return
        followers = play.random.shuffled(play.others(self._leader))
        nodes = [self._leader, *followers]
        if play.random.random() < _LEADER_DEPARTS_SHARE:
            nodes.reverse()
        count = len(nodes) // 2 + 1
        if self._composition.strikes[0].side == "half":
            count = play.random.choice((2, count))
            self._companions = followers
        else:
            self._companions = followers[::-1]
        play.launch("membership", voters=sorted(nodes[:count]))

    # --- strikes ----------------------------------------------------------------------------------

    async def _strike(self, strike: Strike) -> None:
        play = self._play
        has_leader = False
        if strike.anchor != "start":
            has_leader = await self._await_leader(is_urgent=strike.anchor == "leader")
        if strike.transfers:
            await self._prepare_transfer(strike)
        leaving = self._choose_leaving(strike)
        shared = play.others(leaving, self._out) if strike.restarts else []
        if strike.target == "none" and self._returned:
            shared = self._returned
        if strike.anchor == "acknowledgment" and strike.probe_writes:
            await self._probe_sides(strike.probe_writes, has_leader)
        slow_disks = None
        if strike.sync and shared and not strike.compacts:
            slow_disks = self._slow_disks(shared, strike.sync)
        await self._lead_up_to(strike, has_leader)
        await self._replace_outage(leaving, strike.outage, shared)
        await self._follow_up(strike)
        await play.heal(slow_disks)

    async def _lead_up_to(self, strike: Strike, has_leader: bool) -> None:
        """Start the work that a strike interrupts, and wait until the strike is due."""
        play = self._play
        if strike.anchor == "acknowledgment" and has_leader:
            await play.probe(1, self._majority_side(), of="writes", within=_UNLIKELY_T)
        elif strike.delay:
            if strike.transfers:
                play.launch("transfer", to=self._successor)
            await play.send(2, self._majority_side(), of="reads")
            await play.send(strike.writes_before, self._majority_side(), of="writes")
            await play.sleep(strike.delay)
        if strike.compacts:
            await self._compact(is_settled=strike.anchor == "acknowledgment")

    async def _follow_up(self, strike: Strike) -> None:
        """Give the nodes that have just left the majority an opportunity to act on their own."""
        play = self._play
        if strike.transfers and not strike.delay:
            play.launch("transfer", to=self._successor)
            if strike.target == "successor":
                await play.sleep(_TRANSFER_TIMEOUT_T)
        elif self._leader in self._out:
            await play.send(strike.writes_after, self._running([self._leader]), of="writes")
        elif strike.lingers and not (self._crashed or self._pauses):
            may_elect = len(self._out) > 1 or strike.outage == "restart-isolated"
            if may_elect:
                await play.sleep(_UNLIKELY_T)

    async def _compact(self, *, is_settled: bool) -> None:
        """Compact the majority's logs. If they may settle first, the snapshots hold every entry."""
        play = self._play
        if is_settled:
            await play.sleep(_SETTLE_T)
        play.launch("compact", play.others(self._out))
        await play.sleep(_COMPACTION_T)

    def _choose_leaving(self, strike: Strike) -> list[str]:
        """Choose among the nodes that the previous strike spared."""
        play = self._play
        spared = play.random.shuffled(play.others(self._out))
        if strike.target == "none":
            return []
        if strike.target == "successor":
            return [self._successor]
        followers = [
            node
            for node in dict.fromkeys((*self._companions, *spared))
            if node in spared and node != self._leader
        ]
        self._companions = []
        if self._leader in spared and (strike.target == "leader" or not followers):
            followers.insert(0, self._leader)
        return followers[: self._side_size(strike.side)]

    def _side_size(self, side: Side) -> int:
        count = len(self._play.nodes)
        sizes = {
            "one": 1,
            "minority": (count - 1) // 2,
            "half": count // 2,
            "larger half": (count + 1) // 2,
        }
        return max(1, sizes[side])

    async def _replace_outage(
        self, leaving: Sequence[str], outage: Outage, restarting: Sequence[str] = ()
    ) -> None:
        """Take nodes out of the majority and restart others, and then let the previous ones back."""
        play = self._play
        leaving, outage = await self._within_fault_model(leaving, outage)
        if outage not in ("crash", "pause") and not play.may_isolate(leaving):
            await play.heal(None, *self._cuts)
            leaving = leaving[: self._side_size("minority")]
        returning = self._out
        ending = [*self._cuts, *self._pauses]
        crashed = self._crashed
        self._out = list(leaving)
        self._cuts = []
        self._pauses = []
        self._crashed = []
        if leaving:
            await self._begin_outage(leaving, outage, returning)
        if outage == "restart-isolated":
            restarting = [*leaving, *restarting]
        restarted = await self._restart(restarting)
        if crashed:
            await play.restart(crashed)
        await play.heal(None, *ending)
        self._returned = returning
        self._suspects = list(dict.fromkeys((*leaving, *restarted, *self._suspects)))
        # On fast links, a node that has returned or restarted may be elected while the old leader
        # still holds a lease, so the search for it must begin at once.
        may_be_early = bool(returning or restarted) and not self._composition.hop
        if self._leader in (*leaving, *restarted):
            self._is_electing = True
        if may_be_early and self._leader in leaving:
            self._is_electing = False
        self._expects_successor = outage != "bridge" and 2 * len(leaving) < len(play.nodes)

    async def _end_outage(self) -> None:
        await self._replace_outage((), "isolate")

    async def _within_fault_model(
        self, leaving: Sequence[str], outage: Outage
    ) -> tuple[Sequence[str], Outage]:
        """Return an outage that stops no more nodes than the system withstands."""
        play = self._play
        fault = outage.removesuffix("-isolated")
        if not leaving or fault not in ("crash", "pause"):
            return leaving, outage
        if play.may_stop(fault, leaving, self._recovering):
            return leaving, outage
        if play.has("partition"):
            return leaving, "isolate"
        await self._end_outage()
        if self._recovering:
            await play.reads(self._recovering, count=2)
            self._recovering = []
        if play.may_stop(fault, leaving[0]):
            return leaving[:1], outage
        return (), outage

    async def _begin_outage(
        self, nodes: Sequence[str], outage: Outage, returning: Sequence[str]
    ) -> None:
        play = self._play
        others = play.others(nodes)
        if outage == "late-replies":
            delay = play.random.choice(_LATE_REPLIES_T)
            self._cuts.append(await play.slow_links(delay, to=nodes))
            await play.send(2, nodes, of="reads")
        if outage in ("isolate", "pause-isolated", "restart-isolated"):
            self._cuts.append(await play.isolate(nodes))
        elif outage in ("mute", "late-replies"):
            self._cuts.append(await play.cut(nodes, others, both_ways=False))
        elif outage == "deafen":
            self._cuts.append(await play.cut(others, nodes, both_ways=False))
        elif outage == "bridge":
            rivals = [self._leader] if self._leader in others else returning
            self._cuts.append(await play.cut(nodes, rivals or play.random.choice(others)))
        if outage == "crash":
            await play.crash(nodes)
            self._crashed = list(nodes)
        elif outage in ("pause", "pause-isolated"):
            self._pauses.append(await play.inject("pause", nodes))
        if self._crashed or self._pauses:
            self._recovering += nodes

    async def _restart(self, nodes: Sequence[str]) -> list[str]:
        """Crash and restart as many of the nodes as the fault model allows, and return them."""
        allowed: list[str] = []
        for node in nodes:
            if self._play.may_stop("crash", node, allowed, self._recovering):
                allowed.append(node)
        if allowed:
            await self._play.crash(allowed)
            await self._play.restart(allowed)
            self._recovering += allowed
        return allowed

    def _slow_disks(self, nodes: Sequence[str], delay: float) -> Started:
        extra_ms = round(delay * self._play.election_ms, 1)
        return self._play.launch("disk-slow", nodes, extra_ms=extra_ms)

    # --- probes -----------------------------------------------------------------------------------

    async def _await_leader(self, *, is_urgent: bool = False) -> bool:
        """Find the leader of the majority. Return whether one exists, as far as that is known."""
        play = self._play
        if not play.reports_leader:
            return self._expects_successor
        if self._is_electing and not self._is_transferring:
            await play.sleep(_ELECTION_MIN_T)
        besides = [*self._out, self._leader] if self._is_transferring else self._out
        is_likely = self._expects_successor and not self._is_transferring
        if self._composition.transition == "membership":  # the majority may have changed
            is_likely = False
        leader = await play.find_leader(
            besides=besides,
            within=None if is_likely else _UNLIKELY_T,
            every=_URGENT_POLL_T if is_urgent or not self._composition.hop else _POLL_T,
        )
        if leader is None and self._is_transferring:  # the transfer failed
            leader = await play.find_leader(besides=self._out, within=1.0)
        self._is_electing = self._is_transferring = False
        if leader not in (None, self._leader):
            self._former_leader = self._leader
        self._leader = leader or self._leader
        return leader is not None

    async def _probe_sides(self, writes: int, has_leader: bool) -> None:
        """Write through the majority, and read through the other nodes as soon as that succeeds."""
        play = self._play
        side = self._majority_side()
        if has_leader:
            await play.probe(_READS, side, of="reads")  # a write could hide a loss
        await play.probe(writes, side, of="writes", within=None if has_leader else 0.5)
        if self._pauses:  # the nodes wake with requests in their sockets
            await play.send(_READS, self._out, of="reads")
            await play.heal(*self._pauses)
            self._pauses = []
        others = self._running(play.others(side))
        deposed = [node for node in others if node == self._former_leader]
        await play.send(_READS, deposed, of="reads")
        for node in others:
            if node not in deposed:
                await play.send(2 if node in self._out else 1, node, of="reads")

    async def _read_suspects(self) -> None:
        """Read the data of the nodes that were out, before any write can repair it."""
        play, suspects = self._play, self._suspects[:_SUSPECTS_MAX]
        await play.send(2, suspects, of="reads")
        await play.sleep(_CATCH_UP_T)
        if self._composition.restarts_suspect:
            await self._restart(suspects[:1])
        for node in suspects:
            if play.has("transfer") and await play.find_leader() not in (None, node):
                await play.inject("transfer", to=node)
            await play.probe(_AUDIT_READS, node, of="reads")

    def _majority_side(self) -> list[str]:
        if self._play.reports_leader and self._leader not in self._crashed:
            return [self._leader]
        return self._play.others(self._out)

    def _running(self, nodes: Sequence[str]) -> list[str]:
        return [node for node in nodes if node not in self._crashed]


FAULT_SEQUENCES = by_name(composed_faults)
