"""A sequence that looks for the resources that a node loses with each outage.

A count becomes a lead if it keeps growing with the outage, stops growing without it, and keeps most
of its growth after a wait. A leak that skips two repetitions in a row goes unnoticed.
"""

from __future__ import annotations

import asyncio
import gc
from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Final

from splitbrain.nemesis.sequences.definition import by_name, sequence
from splitbrain.nemesis.sequences.play import Play

_REPETITIONS: Final = 8
_CALM_REPETITIONS: Final = 3
_SPAN: Final = 2
"""A count must grow across this many repetitions, because one may hide a leak of one socket."""
_OUTAGE_T: Final = 2.5
_SAMPLES: Final = 3
_SAMPLE_T: Final = 0.25
_RELEASE_S: Final = 30
"""Idle connections and threads are often kept for a while."""
_ALL_NODES: Final = "the nodes"
_FAULT_NOUNS: Final = {"crash": "crash", "partition": "isolation", "pause": "pause"}

_Resource = tuple[str, str]
"""A node or ``_ALL_NODES``, and a kind of resource."""
_Counts = Mapping[_Resource, int]


@sequence(needs="outage", uses=tuple(_FAULT_NOUNS), min_nodes=2, counts_resources=True)
async def repeated_outage(play: Play) -> None:
    """Repeats one outage, and reports the sockets, descriptors or threads that pile up."""
    faults = [name for name in _FAULT_NOUNS if play.has(name)]
    rounds, turn = divmod(play.variant, len(faults))
    fault = faults[(turn + rounds) % len(faults)]
    strikes_leader = rounds % 2 == 1 and play.reports_leader
    follower = play.minority("target", besides=await play.find_leader() or ())[0]

    async def repeat(fault: str) -> _Counts:
        target = await play.leader() if strikes_leader else follower
        return await _counts_after(play, fault, target)

    # The first outage fills pools and caches.
    series = [await repeat(fault) for _ in range(1 + _SPAN)]
    while growing(series) and len(series) <= _REPETITIONS:
        series.append(await repeat(fault))
    leaks = growing(series)
    if not leaks:
        return
    calm = [series[-1], *[await repeat("") for _ in range(_CALM_REPETITIONS)]]
    leaks = [resource for resource in leaks if resource not in growing(calm)]
    leaks = await _unreleased(play, leaks, series)
    cause = f"{_FAULT_NOUNS[fault]} of {'the leader' if strikes_leader else follower}"
    for node, kind in leaks:
        has_named_node = any(other != _ALL_NODES and each == kind for other, each in leaks)
        if node == _ALL_NODES and has_named_node:
            continue
        first, last = series[0][node, kind], series[-1][node, kind]
        play.report_lead(
            f"the {kind} of {node} grew by {(last - first) / _REPETITIONS:.1f} with each {cause}, "
            f"from {first} to {last}, and were not released within {_RELEASE_S} s"
        )


def growing(series: Sequence[_Counts]) -> list[_Resource]:
    """Return the resources that kept growing.

    >>> growing([{"a": 1, "b": 1}, {"a": 2, "b": 9}, {"a": 2, "b": 9}, {"a": 4, "b": 9}])
    ['a']
    """
    spans = list(zip(series, series[_SPAN:], strict=False))
    return [
        resource
        for resource in series[0]
        if all(after[resource] > before[resource] for before, after in spans)
    ]


async def _counts_after(play: Play, fault: str, target: str) -> _Counts:
    """Perform one repetition. Without a fault, it is the control."""
    if fault == "crash":
        await play.crash(target)
    elif fault == "partition":
        await play.isolate(target)
    elif fault == "pause":
        await play.inject("pause", target)
    with play.load():
        await play.sleep(_OUTAGE_T)
    await play.heal()
    await play.reads(count=2)
    await play.writes(2)
    with play.load():  # so that each client has opened its connections again
        await play.sleep(0.5)
    gc.collect()  # gRPC keeps the connection of a failed call open until then, even after close()
    return await _quiet_counts(play)


async def _quiet_counts(play: Play) -> _Counts:
    """Return the lowest of several counts, because a node may briefly open a file or a socket."""
    lowest: dict[_Resource, int] = {}
    for _ in range(_SAMPLES):
        await play.sleep(_SAMPLE_T)
        for node in play.nodes:
            for kind, count in (await play.count_resources(node)).items():
                lowest[node, kind] = min(count, lowest.get((node, kind), count))
    totals: Counter[_Resource] = Counter()
    for (_, kind), count in lowest.items():
        totals[_ALL_NODES, kind] += count
    return {**lowest, **totals}


async def _unreleased(
    play: Play, leaks: list[_Resource], series: Sequence[_Counts]
) -> list[_Resource]:
    """Wait, and return the resources that keep most of their growth."""
    clock = asyncio.get_running_loop().time
    end_s = clock() + _RELEASE_S
    while leaks and clock() < end_s:
        counts = await _quiet_counts(play)
        leaks = [
            each for each in leaks if 2 * counts[each] > series[0][each] + series[-1][each]
        ]
    return leaks


FAULT_SEQUENCES = by_name(repeated_outage)
