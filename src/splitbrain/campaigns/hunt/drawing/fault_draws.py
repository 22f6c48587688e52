"""Draws the kinds of faults for a random run.

The kinds come from three groups, and the size of one group does not affect the others:

    main    kills, power losses, partitions, pauses and the removal of pods, which cause failovers
    own     the system's own operations, such as membership changes and compactions
    mild    the remaining faults, which rarely reveal a bug alone but make races more likely

If the clients' driver retries, half of the runs also lose replies, which makes it retry.

Half of the runs with faults add the system's own operations. Some runs have no faults, and on real
nodes no rate limit either: 1 in 20, or 1 in 6 with transactions, or every second run with
transactions on a single server.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from splitbrain.contracts.choices import SettingChoices
from splitbrain.contracts.clients import DriverOptions
from splitbrain.contracts.fault import BETWEEN_NODES, Fault
from splitbrain.contracts.instrumented import instruments_of
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.system import SystemUnderTest
from splitbrain.env.random import Stream
from splitbrain.nemesis.routine import RoutineFault
from splitbrain.runner.catalog import Catalog
from splitbrain.runner.draws import withstood_faults
from splitbrain.runner.faults import Faults, bundled_faults

RESTARTING = frozenset({"kill", "power"})
SILENT = frozenset({"partition", "pause"})
"""The faults that other nodes can detect only by a timeout."""
LOST_REPLY = "lost-reply"

_MAIN: Mapping[str, int] = {"kill": 3, "power": 3, "partition": 4, "pause": 2}
_EXTRA_CRASHES: Mapping[str, int] = {"delete": 3}
_MILD: Mapping[str, int] = {"network": 4}
"""Faults and their weights. Faults that are not listed have a weight of 1."""
_COUNTS: Mapping[str, Sequence[int]] = {
    "main": (0, 1, 1, 1, 1, 1, 2, 2, 2, 3),
    "own": (0, 0, 0, 1, 1, 2),
    "mild": (0, 0, 0, 1, 1),
}
_OWN_PER_DRAW = 8
"""A system with 8 to 15 own faults gets twice as many per run, with 16 to 23 three times, etc."""


def draw_faults(
    spec: TestSpec,
    system: SystemUnderTest,
    catalog: Catalog,
    choices: SettingChoices,
    *,
    at_least_one: bool,
) -> tuple[str, ...]:
    """Return some of the faults that the system withstands with the options of ``spec``."""
    if choices.choice("calm", _calm_draws(spec)) and not at_least_one:
        return ()
    groups = fault_groups(spec, system, catalog)
    drawn: list[str] = []
    for group, candidates in groups.items():
        count = choices.choice(f"{group} count", _COUNTS[group])
        if group == "own":
            count *= 1 + len(set(candidates)) // _OWN_PER_DRAW
        drawn += _distinct(choices.stream(group), candidates, count)
    fallback = next(filter(None, groups.values()), ())
    drawn = drawn or _distinct(choices.stream("fallback"), fallback, 1)
    can_retry = DriverOptions.of(spec).driver_retries and LOST_REPLY in groups["mild"]
    if can_retry and choices.choice("lose replies", (False, True)):
        drawn.append(LOST_REPLY)
    return tuple(drawn)


def draw_crash(
    spec: TestSpec, system: SystemUnderTest, catalog: Catalog, choices: SettingChoices
) -> tuple[str, ...]:
    """Return one of the ``RESTARTING`` faults, or none if the system withstands neither."""
    crashes = [
        name for name in fault_groups(spec, system, catalog)["main"] if name in RESTARTING
    ]
    return tuple(_distinct(choices.stream("crash"), crashes, 1))


def _distinct(stream: Stream, candidates: Sequence[str], count: int) -> list[str]:
    return list(dict.fromkeys(stream.shuffled(candidates)))[:count]


def _calm_draws(spec: TestSpec) -> Sequence[bool]:
    """Return the draws for whether a run has no faults.

    Isolation can fail under load alone, and it is most of what a single server can get wrong.
    """
    if spec.vocabulary != "txn":
        one_in = 20
    elif len(spec.nodes) > 1:
        one_in = 6
    else:
        one_in = 2
    return (True, *[False] * (one_in - 1))


def main_weights(spec: TestSpec) -> Mapping[str, int]:
    """Return the main faults of the substrate, whether or not the system withstands them."""
    crashes = {name: _EXTRA_CRASHES.get(name, 1) for name in spec.traits.extra_crashes}
    return {**_MAIN, **crashes}


def fault_groups(
    spec: TestSpec, system: SystemUnderTest, catalog: Catalog
) -> Mapping[str, Sequence[str]]:
    """Return the faults of each group, repeated by weight."""
    own, generic = (
        bundled_faults(instruments_of(system).faults_of).system,
        bundled_faults("").nemeses,
    )
    main = main_weights(spec)
    weights = {**main, **_MILD, **own.hunt_weights, **dict.fromkeys(own.unsuitable(spec), 0)}
    groups: dict[str, list[str]] = {group: [] for group in _COUNTS}
    for name, fault in _candidates(spec, catalog, system).items():
        is_mild = fault is generic.get(name) and not issubclass(fault, RoutineFault)
        group = "main" if name in main else "mild" if is_mild else "own"
        groups[group] += [name] * weights.get(name, 1)
    return groups


def _candidates(spec: TestSpec, catalog: Catalog, system: SystemUnderTest) -> Faults:
    """Return the faults to draw from. A fault that is a member of another is not drawn alone."""
    faults = withstood_faults(spec, catalog, system)
    grouped = {member.name for fault in faults.values() for member in fault.members}
    needs_peers = {*BETWEEN_NODES, Fault.PAUSE} if len(spec.nodes) == 1 else ()
    return {
        name: fault
        for name, fault in faults.items()
        if name not in grouped and fault.kinds.isdisjoint(needs_peers)
    }
