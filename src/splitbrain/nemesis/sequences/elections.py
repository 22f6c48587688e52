"""Sequences that test elections, leases and clocks."""

from __future__ import annotations

import contextlib
from typing import Literal

from splitbrain.nemesis.sequences.definition import PlayAbandoned, by_name, sequence
from splitbrain.nemesis.sequences.faults import Started
from splitbrain.nemesis.sequences.play import Play

_HOP = 0.15
"""The delay of one message on slow links, in election timeouts."""
_BACK_MS = 30_000


@sequence(needs="partition", min_nodes=3)
async def deposed_leader(play: Play) -> None:
    """Replaces an isolated leader while the clients are idle, and then uses both leaders."""
    for role in play.leader_roles:
        old = await play.leader("old leader", role=role)
        await play.isolate(old)
        await _use_both_leaders(play, old, role)


@sequence(needs=("partition", "delay"), uses="one-way", min_nodes=3, presets="leases")
async def expired_lease(play: Play) -> None:
    """Delays a leader's acknowledgments, so that it still trusts its lease when it is replaced."""
    for role in play.leader_roles:
        old = await play.leader("old leader", role=role)
        await play.slow_links(play.pick(0.6, 0.8, 0.4), to=old)
        await play.burst(3, old, of="reads")
        await play.cut(old, play.others(old), both_ways=not play.has("one-way"))
        await _use_both_leaders(play, old, role)


async def _use_both_leaders(play: Play, old: str, role: str) -> None:
    new = await play.leader("new leader", besides=old, role=role)
    for _ in range(2):
        await play.burst(8, new, of="writes")
        await play.burst(8, old, of="reads")
    await play.burst(40)
    await play.heal()
    await play.reads(count=3)


@sequence(needs="pause", min_nodes=3)
async def sleeping_leader(play: Play) -> None:
    """Pauses a leader until it is replaced, and wakes it with requests in its sockets."""
    for role in play.leader_roles:
        old = await play.leader("old leader", role=role)
        await play.burst(4)
        pause = await play.inject("pause", old)
        await _wake_after_failover(play, old, role, pause)


async def _wake_after_failover(play: Play, old: str, role: str, pause: Started) -> None:
    await play.leader("new leader", besides=old, role=role)
    await play.writes(8)
    await play.burst(10, old, of=play.pick("reads", ""))
    await play.heal(pause)
    await play.burst(20)


@sequence(needs="crash", uses=("delay", "disk-slow"), min_nodes=3)
async def fresh_leader(play: Play) -> None:
    """Crashes a leader as it acknowledges a write, and reads as soon as it has a successor."""
    slow = await play.slow_links(play.pick(0.05, _HOP, 0.08))
    old = await play.leader("old leader")
    await play.writes(play.pick(3, 1, 8), old)
    await play.crash(old)
    disks = None
    if play.has("disk-slow"):  # the successor then needs longer to commit than to answer a read
        disks = play.launch("disk-slow", play.others(old), extra_ms=0.15 * play.election_ms)
    await play.sleep(0.8)
    with play.load(of="reads"):
        # A real node may sync several times for one vote, so that no election ends in time.
        may_stall = disks is not None and play.reports_leader and not play.is_simulated
        if may_stall and not await play.find_leader(besides=old, within=2.0, every=0.04):
            await play.heal(disks)
        await play.leader("new leader", besides=old)
    await play.burst(20, play.others(old), of="reads")
    await play.sleep(0.5)
    await play.heal(slow, disks)
    await play.reads(count=5)


@sequence(needs="partition", uses="delay", min_nodes=3, presets="small-batches")
async def rival_leaders(play: Play) -> None:
    """Lets two nodes lead in turn, and cuts each off while it repairs the logs of the others."""
    slow = await play.slow_links(_HOP)
    first = await play.leader("first leader")
    first_cut = await play.isolate(first)
    await play.burst(12, first, of="writes")
    second = await play.leader("second leader", besides=first)
    second_cut = await play.isolate(second)
    await play.heal(first_cut)
    third = await play.leader("third leader", besides=second)
    await play.sleep(_HOP * play.pick(4.5, 2.5, 6.5, 0.5))
    await play.isolate(third)
    await play.heal(second_cut, slow)
    await play.leader("last leader", besides=third)
    await play.reads(count=5)


@sequence(needs=("partition", "crash"), uses=("delay", "transfer"), min_nodes=3)
async def forgetful_voter(play: Play) -> None:
    """Crashes the voters just after an election, and lets another candidate reach them."""
    slow = await play.slow_links(_HOP)
    first = await play.leader("first leader")
    first_cut = await play.isolate(first)
    second = await play.leader("second leader", besides=first)
    second_cut = await play.isolate(second)
    voters = play.minority("voter", besides=(first, second))
    await play.crash(voters)
    await play.burst(10, second, of="writes")
    await play.heal(first_cut, slow)
    await play.restart(voters)
    await play.leader("third leader", besides=second)
    await play.writes(3)
    await play.heal(second_cut)
    await play.promote(second)


@sequence(needs="partition", min_nodes=3)
async def partial_partition(play: Play) -> None:
    """Cuts a leader off from some nodes and then from all, while every side keeps working."""
    leader = await play.leader()
    rivals = play.minority("rival", besides=leader)
    with play.load():
        first_cut = await play.cut(leader, rivals)
        await play.sleep(play.pick(2.5, 1.0))
        await play.cut(leader, play.others(leader, rivals))
        await play.sleep(play.pick(2.5, 1.0, 4.0))
        await play.heal(first_cut)
        await play.sleep(1.5)


@sequence(needs=("clock-jump", "crash"))
async def clock_rollback(play: Play) -> None:
    """Writes while a leader's clock is ahead, and then continues on a node whose clock is not."""
    for role in play.leader_roles:
        old = await play.leader("old leader", role=role)
        ahead_ms = play.pick(30_000, 2 * play.election_ms, 300_000)
        await _jump(play, old, ahead_ms)
        await play.writes(15)
        await _jump(play, old, -ahead_ms)
        await play.writes(3)
        await play.crash(old)
        await play.recover(old)
        await play.writes(10)
        await play.reads(count=5)


@sequence(
    needs=("clock-jump", "outage"), uses=("partition", "pause"), min_nodes=3, presets="leases"
)
async def rewound_leader(play: Play) -> None:
    """Sets a leader's clock back as it is cut off or paused, and then uses both leaders."""
    outages = [name for name in ("partition", "pause") if play.has(name)]
    if not outages:
        raise PlayAbandoned("the test supports neither partitions nor pauses")
    back_ms = max(_BACK_MS, 20 * play.election_ms)
    # A leader that renews its lease after the jump may base it on the new time.
    is_early = play.variant // len(outages) % 2 == 1
    is_paused = outages[play.variant % len(outages)] == "pause"
    for role in play.leader_roles:
        old = await play.leader("old leader", role=role)
        await play.writes(3)
        await play.reads(old, count=3)
        if is_early:
            await _jump(play, old, -back_ms)
        if is_paused:
            pause = await play.inject("pause", old)
            if not is_early:
                await play.inject("clock-jump", old, delta_ms=-back_ms)
            await _wake_after_failover(play, old, role, pause)
        else:
            await play.isolate(old)
            if not is_early:  # writes would keep the leader's clients waiting
                await _jump(play, old, -back_ms, of="reads")
            await _use_both_leaders(play, old, role)
        await _jump(play, old, back_ms)


async def _jump(
    play: Play, node: str, delta_ms: float, *, of: Literal["", "reads"] = ""
) -> None:
    """Move a node's clock. Clients work meanwhile, because an idle program may never check it."""
    with contextlib.nullcontext() if play.is_simulated else play.load(of=of):
        await play.inject("clock-jump", node, delta_ms=delta_ms)


FAULT_SEQUENCES = by_name(
    deposed_leader,
    expired_lease,
    sleeping_leader,
    fresh_leader,
    rival_leaders,
    forgetful_voter,
    partial_partition,
    clock_rollback,
    rewound_leader,
)
