"""Sequences that test recovery from the disk, on single servers and on whole clusters."""

from __future__ import annotations

from splitbrain.nemesis.sequences.definition import by_name, sequence
from splitbrain.nemesis.sequences.play import Play

_MAJORITY = "service by a majority of the nodes"


@sequence(needs="crash", stops_majority=True)
async def blackout(play: Play) -> None:
    """Crashes all nodes as a write is acknowledged, and recovers without the leader first."""
    await play.writes(play.pick(10, 40))
    leader = await play.leader("old leader")
    await play.burst(10, of="writes")
    await play.writes(1)
    await play.crash(play.nodes)
    if len(play.nodes) > 2 and play.pick(True, False):
        with play.optional(_MAJORITY):
            await play.recover(play.others(leader))


@sequence(needs="crash", presets="snapshots", crash_points=True, stops_majority=True)
async def crash_while_writing(play: Play) -> None:
    """Crashes each node in turn at the same disk call, so that no replica escapes the damage."""
    point = ""
    for node in play.nodes:
        point = await play.crash_during(node, play.writes(40), at=point)
        await play.recover(node)


@sequence(needs="crash", presets="snapshots", crash_points=True, stops_majority=True)
async def crash_during_recovery(play: Play) -> None:
    """Crashes all nodes, and then a majority again at the same disk call of their recovery."""
    majority = play.nodes[: len(play.nodes) // 2 + 1]
    first, *rest = majority
    await play.writes(20)
    with play.optional("an incomplete last write"):
        await play.crash_during(first, play.writes(5), at="after-write")
    await play.crash(play.nodes)
    point = await play.crash_during(first, play.recover(play.nodes))
    with play.optional(_MAJORITY):
        if point:
            for node in rest:
                await play.crash(node)
                await play.crash_during(node, play.recover(node), at=point)
        await play.crash(play.others(majority))
        await play.recover(majority)
    await play.recover(play.nodes)
    await play.writes(5)
    await play.crash(play.nodes)


FAULT_SEQUENCES = by_name(blackout, crash_while_writing, crash_during_recovery)
