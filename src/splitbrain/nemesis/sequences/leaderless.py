"""Sequences for systems without a leader, in which any node coordinates its clients' requests."""

from __future__ import annotations

from splitbrain.nemesis.sequences.definition import by_name, sequence
from splitbrain.nemesis.sequences.play import Play

_READS = 4


@sequence(needs="partition", min_nodes=3, leaderless=True)
async def stale_replica(play: Play) -> None:
    """Writes without an isolated node, and reads through it just before and after the heal."""
    stale = play.minority("stale replica")
    cut = await play.isolate(stale)
    await play.writes(play.pick(5, 1, 20))
    await play.probe(_READS, stale, of="reads", within=play.pick(2.0, 0.5, 6.0))
    await play.send(_READS, stale, of="reads")
    await play.heal(cut)
    await play.probe(_READS, stale, of="reads")


@sequence(needs="crash", uses="partition", min_nodes=3, leaderless=True)
async def restarted_replica(play: Play) -> None:
    """Writes while a node is down, and reads through it as soon as it has restarted."""
    stale = play.minority("stale replica")
    await play.send(3, stale, of="writes")
    await play.crash(stale)
    await play.writes(play.pick(5, 1, 20))
    is_alone = play.has("partition") and play.pick(False, True)
    cut = await play.isolate(stale) if is_alone else None
    await play.restart(stale)
    if cut:
        await play.probe(_READS, stale, of="reads", within=2.0)
        await play.heal(cut)
    await play.reads(stale, count=_READS)


@sequence(needs="partition", min_nodes=3, leaderless=True)
async def rotating_quorums(play: Play) -> None:
    """Isolates minorities in turn, so that each quorum depends on nodes that missed writes."""
    isolated = play.minority("first minority")
    cut = await play.isolate(isolated)
    await play.writes(play.pick(3, 1))
    for part in play.pick(["second minority"], ["second minority", "third minority"]):
        returning, previous_cut = isolated, cut
        isolated = play.minority(part, besides=returning)
        if not play.may_isolate(isolated):
            await play.heal(previous_cut)
        cut = await play.isolate(isolated)
        await play.heal(previous_cut)
        await play.probe(_READS, returning, of="reads")
        await play.probe(2, returning, of="writes", within=1.0)
        await play.send(_READS, isolated, of="reads")


@sequence(needs="partition", min_nodes=2, leaderless=True)
async def divided_writes(play: Play) -> None:
    """Splits the cluster in half, and writes and reads on both sides before and after the heal."""
    half = sorted(play.random.sample(play.nodes, len(play.nodes) // 2))
    if not play.may_isolate(half):
        half.pop()
    rest = play.others(half)
    cut = await play.isolate(half)
    for _ in range(play.pick(2, 4)):
        for writers, readers in ((half, rest), (rest, half)):
            await play.probe(2, writers, of="writes", within=0.5)
            await play.send(2, readers, of="reads")
    await play.heal(cut)
    for side in (half, rest):
        await play.probe(_READS, side, of="reads")


@sequence(needs=("partition", "crash"), uses=("delay", "one-way"), min_nodes=3, leaderless=True)
async def partial_writes(play: Play) -> None:
    """Crashes a node whose writes have reached no other, and reads with it and then without it."""
    coordinator = play.minority("coordinator")[0]
    hop = play.pick(0.2, 0.1)
    await play.burst(10, coordinator, of="reads")  # opens its connections
    slow = await play.slow_links(hop, to=coordinator)
    for _ in range(4):  # so that the cut finds writes in each of their phases
        await play.send(2, coordinator, of="writes")
        await play.sleep(hop / 3)
    cut = await play.cut(
        coordinator, play.others(coordinator), both_ways=not play.has("one-way")
    )
    await play.send(2, coordinator, of="writes")
    await play.sleep(3.0)  # TCP resends the writes even after the crash, but ever more rarely
    await play.crash(coordinator)
    await play.restart(coordinator)
    await play.heal(slow, cut)
    await play.probe(12, coordinator, of="reads")
    await play.isolate(coordinator)
    await play.reads()


FAULT_SEQUENCES = by_name(
    stale_replica, restarted_replica, rotating_quorums, divided_writes, partial_writes
)
