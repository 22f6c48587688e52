"""Sequences that test log repair, snapshots, membership changes and maintenance."""

from __future__ import annotations

from splitbrain.nemesis.sequences.definition import by_name, sequence
from splitbrain.nemesis.sequences.play import Play


@sequence(needs="partition", uses="transfer", min_nodes=3)
async def divergent_log(play: Play) -> None:
    """Leaves a leader with writes that no other node has, and makes it serve after the repair."""
    old = await play.leader("old leader")
    await play.burst(5, of="writes")
    cut = await play.isolate(old)
    await play.burst(10, old, of="writes")
    await play.leader("new leader", besides=old)
    await play.reads(count=5)
    await play.writes(play.pick(3, 20, 1))
    await play.heal(cut)
    await play.promote(old)


@sequence(
    needs="crash",
    uses=("compact", "transfer"),
    min_nodes=2,
    presets="snapshots",
    spares_leader=True,
)
async def promoted_laggard(play: Play) -> None:
    """Keeps a follower down until it needs a snapshot, and makes it serve once it has caught up."""
    leader = await play.leader()
    laggard = play.minority("laggard", besides=leader)[0]
    await play.crash(laggard)
    await play.writes(play.pick(40, 10, 100))
    with play.load():
        if play.has("compact"):
            await play.inject("compact", leader)
        await play.restart(laggard)
        await play.sleep(play.pick(1.0, 0.2, 2.0))
    await play.promote(laggard)


@sequence(
    needs="partition",
    uses=("delay", "transfer"),
    min_nodes=2,
    presets="snapshots",
    spares_leader=True,
)
async def flapping_follower(play: Play) -> None:
    """Repeatedly cuts off a follower during its catch-up, and reads from it while it is behind."""
    laggard = play.minority("laggard", besides=await play.leader())[0]
    await play.slow_links(0.15, to=laggard)
    for _ in range(3):
        cut = await play.isolate(laggard)
        await play.writes(play.pick(15, 4, 30))
        await play.burst(3, laggard, of="reads")
        await play.heal(cut)
        await play.burst(6, laggard, of="reads")
        await play.sleep(play.pick(0.3, 0.15, 0.6))
    await play.heal()
    await play.promote(laggard)


@sequence(needs="crash", min_nodes=3, crash_points=True, stops_majority=True)
async def interrupted_catch_up(play: Play) -> None:
    """Crashes a follower and the leader during a catch-up, and recovers without the leader."""
    leader = await play.leader("old leader")
    laggards = play.minority("laggard", besides=leader)
    await play.crash(laggards)
    await play.writes(15)
    await play.crash(play.others(leader, laggards))
    await play.crash_during(laggards[0], play.recover(laggards))
    await play.crash(leader)
    await play.restart(play.others(leader))
    await play.leader("new leader", besides=leader)
    await play.reads()
    await play.writes(3)


@sequence(needs=("membership", "partition"), uses="delay", min_nodes=3)
async def interrupted_membership_change(play: Play) -> None:
    """Cuts off a leader in the middle of a membership change, while both sides keep working."""
    slow = await play.slow_links(0.1)
    old = await play.leader("old leader")
    change = play.launch("membership")
    await play.sleep(play.pick(0.15, 0.05, 0.35, 0.8))
    cut = await play.isolate(old)
    await play.sleep(2.5)
    with play.load():
        await play.sleep(1.5)
        await play.heal(cut, slow)
        await play.heal(change)


@sequence(needs="maintenance", uses=("crash", "delay"), presets=("shards", "many-keys"))
async def interrupted_maintenance(play: Play) -> None:
    """Runs maintenance actions with requests in flight, and crashes the leader during the last."""
    await play.writes(20)
    await play.slow_links(play.pick(0.04, 0.08))
    with play.load():
        for _ in range(3):
            await play.sleep(0.3)
            action = play.launch("maintenance")
            await play.burst(20, of="writes")
            await play.heal(action)
        leader = await play.leader()
        play.launch("maintenance")
        await play.sleep(play.pick(0.1, 0.02, 0.3))
        if play.has("crash"):
            await play.crash(leader)


FAULT_SEQUENCES = by_name(
    divergent_log,
    promoted_laggard,
    flapping_follower,
    interrupted_catch_up,
    interrupted_membership_change,
    interrupted_maintenance,
)
