"""Sequences in which a node with a particular past becomes the leader, or stands for election."""

from __future__ import annotations

from collections.abc import Sequence

from splitbrain.nemesis.sequences.definition import by_name, sequence
from splitbrain.nemesis.sequences.faults import Started
from splitbrain.nemesis.sequences.play import Play


@sequence(needs="partition", uses=("crash", "compact"), min_nodes=3)
async def outdated_candidate(play: Play) -> None:
    """Lets a former leader with the longest log stand for election, although it missed a write."""
    old = await play.leader("old leader")
    first_cut = await play.isolate(old)
    await play.burst(20, old, of="writes")
    new = await play.leader("new leader", besides=old)
    await play.probe(play.pick(1, 2), new, of="writes")
    leaving = [new, *play.minority("voter", besides=(old, new))[1:]]
    voters = play.others(old, leaving)
    # The old leader learns the new term from the voters, but their leader cannot repair its log.
    gap = await play.cut(old, leaving)
    await play.heal(first_cut)
    await play.sleep(1.5)
    if play.has("compact") and play.pick(False, True):  # the voters' logs are then empty
        await play.inject("compact", voters)
    await _swap_isolation(play, gap, leaving)
    if play.may_stop("crash", play.nodes) and play.pick(True, True, False):
        # A voter whose timer expires first wins the election. A restart resets that timer, and many
        # nodes then also forget which entries are committed and must not be overwritten.
        await play.crash(voters, leaving)
        await play.restart(voters, leaving)
    third = await play.leader("third leader", besides=leaving)
    await play.probe(5, third, of="reads", within=0.5)
    await play.heal()
    await play.reads(count=5)
    await play.writes(2)


@sequence(needs="partition", uses="transfer", min_nodes=3)
async def returning_leader(play: Play) -> None:
    """Deposes a leader with unfinished work, and makes it lead again without a restart."""
    old = await play.leader("old leader")
    await play.reads(count=4)
    cut = await play.isolate(old)
    await play.send(play.pick(2, 6), old, of="writes")
    await play.send(2, old, of="reads")
    transfer = None
    if play.has("transfer") and play.pick(True, True, False):
        transfer = play.launch("transfer", to=play.random.choice(play.others(old)))
    await play.leader("new leader", besides=old)
    await play.writes(play.pick(8, 2))
    await play.heal(transfer)
    await play.heal(cut)
    await _elect(play, old)
    await play.writes(3)


@sequence(needs=("partition", "one-way", "delay"), min_nodes=3)
async def uninformed_successor(play: Play) -> None:
    """Hides a leader's last commits from its successor, and reads before that can commit again."""
    old = await play.leader("old leader")
    laggards = play.minority("laggard", besides=old)
    # Late acknowledgments leave time for a cut between the writes and the news of their commit.
    late = await play.slow_links(0.25, to=old)
    lag = await play.cut(old, laggards)
    await play.send(play.pick(5, 2), old, of="writes")
    await play.sleep(0.1)
    await play.cut(old, play.others(old), both_ways=False)
    await play.sleep(0.3)
    await play.isolate(old)
    await play.heal(lag, late)
    # The successor needs a laggard to commit, whose log it must repair first.
    slow = await play.slow_links(play.pick(0.2, 0.1), to=laggards)
    new = await play.leader("new leader", besides=old)
    await play.probe(10, new, of="reads")
    await play.heal(slow)
    await play.reads(count=3)


@sequence(needs="partition", uses="delay", min_nodes=3)
async def divergent_quorum(play: Play) -> None:
    """Makes a leader commit with a follower whose log is longer but wrong, and then replaces it."""
    old = await play.leader("old leader")
    first_cut = await play.isolate(old)
    await play.burst(20, old, of="writes")
    new = await play.leader("new leader", besides=old)
    await play.probe(1, new, of="writes")
    # A repair takes several round trips, but a response can be miscounted after the first one.
    slow = await play.slow_links(play.pick(0.15, 0.08), to=old)
    absent = play.minority("absent voter", besides=(old, new))
    second_cut = await _swap_isolation(play, first_cut, absent)
    await play.probe(1, new, of="writes")
    await _swap_isolation(play, second_cut, [new, *play.others(old, new, absent)])
    await play.heal(slow)
    await play.leader("third leader", besides=new)
    await play.reads(count=6)


@sequence(needs=("partition", "crash"), uses="transfer", min_nodes=3)
async def replayed_repair(play: Play) -> None:
    """Restarts a former leader after its log was repaired, and makes it serve what it replays."""
    old = await play.leader("old leader")
    cut = await play.isolate(old)
    await play.burst(play.pick(10, 3), old, of="writes")
    new = await play.leader("new leader", besides=old)
    await play.writes(play.pick(3, 8), new)
    await play.heal(cut)
    await play.reads(old, count=3)
    await play.sleep(0.5)
    await play.crash(old)
    await play.restart(old)
    await _elect(play, old)


@sequence(
    needs="crash",
    uses=("compact", "transfer", "partition"),
    min_nodes=3,
    presets="snapshots",
    crash_points=True,
)
async def interrupted_snapshot(play: Play) -> None:
    """Crashes a follower while it installs a snapshot, and makes it lead once it has caught up."""
    leader = await play.leader()
    laggard = play.minority("laggard", besides=leader)[0]
    await play.writes(10)
    await play.crash(laggard)
    for crashes in range(1, 5):  # the first crash points belong to the startup
        await play.writes(play.pick(30, 60))
        if play.has("compact"):
            await play.inject("compact", leader)
        point = await play.crash_during(laggard, _catch_up(play, laggard))
        if crashes >= 2 and not point:
            break
    await play.restart(laggard)
    await _elect(play, laggard)


@sequence(
    needs="partition",
    uses=("compact", "transfer"),
    min_nodes=3,
    presets=("snapshots", "many-keys"),
)
async def restored_successor(play: Play) -> None:
    """Cuts off a running follower until it needs a snapshot, and then makes it the leader."""
    leader = await play.leader()
    laggard = play.minority("laggard", besides=leader)[0]
    await play.writes(20)  # the snapshot must replace this state
    cut = await play.isolate(laggard)
    await play.writes(play.pick(40, 80), play.others(laggard))
    if play.has("compact"):
        await play.inject("compact", leader)
    await play.heal(cut)
    await _elect(play, laggard)


async def _catch_up(play: Play, node: str) -> None:
    await play.recover(node)
    await play.sleep(0.5)  # the leader may have served the reads


async def _elect(play: Play, node: str) -> None:
    """Make a node the leader, and read its data. Many systems serve no reads from a follower's."""
    if play.has("transfer") or not play.has("partition"):
        await play.promote(node)
        return
    await play.reads(node, count=3)
    leader = await play.find_leader()
    if leader is not None and leader != node:
        # Of the nodes that remain, only this one has the last write, so no other can be elected.
        outdated = play.minority("outdated voter", besides=(leader, node))
        cut = await play.isolate(outdated)
        await play.probe(1, play.others(outdated), of="writes")
        leaving = [leader, *play.others(leader, node, outdated)][: len(outdated)]
        await _swap_isolation(play, cut, leaving)
        await play.find_leader(besides=leaving)
    await play.reads(node, count=15)


async def _swap_isolation(play: Play, cut: Started, nodes: Sequence[str]) -> Started:
    """Isolate nodes and end an earlier partition, in that order if the fault model allows it."""
    if not play.may_isolate(nodes):
        await play.heal(cut)
    isolation = await play.isolate(nodes)
    await play.heal(cut)
    return isolation


FAULT_SEQUENCES = by_name(
    outdated_candidate,
    returning_leader,
    uninformed_successor,
    divergent_quorum,
    replayed_repair,
    interrupted_snapshot,
    restored_successor,
)
