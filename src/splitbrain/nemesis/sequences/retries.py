"""Sequences that test timeouts and retries."""

from __future__ import annotations

from splitbrain.nemesis.sequences.definition import by_name, sequence
from splitbrain.nemesis.sequences.faults import Started
from splitbrain.nemesis.sequences.play import Play


@sequence(needs="slow-replies", presets="retries", spares_leader=True)
async def unanswered_writes(play: Play) -> None:
    """Withholds the replies to some writes, while other clients read and overwrite their keys."""
    duration = play.pick(1.0, 2.0, 0.5)
    for _ in range(2):
        fault = await _withhold_replies(play, duration)
        await play.burst(12, of="writes")
        await play.sleep(duration)
        with play.load():
            await play.heal(fault)
            await play.sleep(1.0)


@sequence(
    needs=("slow-replies", "failover"), uses="crash", presets=("retries", "shards", "many-keys")
)
async def unanswered_failover(play: Play) -> None:
    """Withholds the replies to many writes, so that their retries reach a new or restarted leader."""
    leader = await play.leader("old leader")
    fault = await _withhold_replies(play, 2.5)
    with play.load():
        await play.sleep(1.0)
    if play.has("transfer") and (play.pick(True, True, False) or not play.has("crash")):
        await play.inject("transfer")
    else:
        await play.crash(leader)
        await play.restart(leader)
    await play.sleep(1.5)
    await play.heal(fault)
    await play.writes(10)


@sequence(needs="pause")
async def overtaking_retries(play: Play) -> None:
    """Pauses a server until clients time out, so that it handles requests and retries at once."""
    for duration in play.pick((1.3, 2.3), (0.7, 3.0)):
        leader = await play.leader()
        await play.reads(leader, count=5)
        pause = await play.inject("pause", leader)
        await play.burst(10, leader, of="writes")
        await play.sleep(duration)
        await play.heal(pause)
        await play.reads(leader)


@sequence(needs="partition", min_nodes=3, presets="long-timeouts")
async def orphaned_writes(play: Play) -> None:
    """Reconnects a replaced leader while its clients still wait for writes that it has lost."""
    old = await play.leader("old leader")
    cut = await play.isolate(old)
    new = await play.leader("new leader", besides=old)
    await play.writes(play.pick(8, 3), new)
    await play.burst(5, old, of="writes")
    await play.heal(cut)
    await play.sleep(2.0)
    await play.reads(count=5)


@sequence(needs=("partition", "one-way"), min_nodes=3, presets="long-timeouts")
async def unanswered_forwarding(play: Play) -> None:
    """Cuts the leader's replies to a node that forwards writes, while others overwrite the keys."""
    for duration in play.pick((0.9, 2.0), (0.4, 1.3)):
        leader = await play.leader()
        proxy = play.minority("forwarder", besides=leader)[0]
        await play.burst(8, proxy)
        await play.sleep(0.2)
        cut = await play.cut(leader, proxy, both_ways=False)
        await play.burst(5, proxy, of="writes")
        await play.burst(16, leader)
        await play.sleep(duration)
        await play.heal(cut)
        await play.sleep(1.0)
        await play.reads(count=4)


@sequence(needs=("crash", "delay"), min_nodes=3, presets="long-timeouts")
async def interrupted_forwarding(play: Play) -> None:
    """Crashes a leader that has replicated forwarded writes, but has not yet responded to them."""
    for delay in play.pick((0.1, 0.05), (0.03, 0.2)):
        old = await play.leader("old leader")
        # The followers store each write at once, but the leader commits it only after this delay.
        late = await play.slow_links(delay, to=old)
        await play.send(12, play.others(old), of="writes")
        with play.load(of="writes"):
            await play.sleep(2 * delay)
            await play.crash(old)
        await play.heal(late)
        await play.restart(old)
        await play.reads(count=8)


async def _withhold_replies(play: Play, duration: float) -> Started:
    delay_ms = round(duration * play.election_ms)
    if play.has("lost-reply"):
        after_ms = min(30_000, max(50, delay_ms))
        return await play.inject("lost-reply", share=1.0, after_ms=after_ms, ending="close")
    delay_ms = min(delay_ms, round(1.5 * play.election_ms))  # only arrivals prove a delay
    return await play.inject(
        "client-delay", play.nodes, delay_ms=delay_ms, jitter_ms=0, replies_only=True
    )


FAULT_SEQUENCES = by_name(
    unanswered_writes,
    unanswered_failover,
    overtaking_retries,
    orphaned_writes,
    unanswered_forwarding,
    interrupted_forwarding,
)
