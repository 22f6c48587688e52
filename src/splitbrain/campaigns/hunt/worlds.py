"""The worlds of a hunt: short, dense runs, each drawn from its seed.

A world is a plain TestSpec: everything that was drawn is a flag or an option, so ``splitbrain run``
repeats it.  It stays inside the fault model of the system.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

import msgspec

from splitbrain.campaigns.hunt.findings import Knowledge
from splitbrain.contracts.option import words_of
from splitbrain.contracts.settings import SETTINGS
from splitbrain.contracts.spec import Scalar, TestSpec
from splitbrain.contracts.system import Choices, System
from splitbrain.env.random import Random
from splitbrain.errors import RequestError, UnknownName, Unsupported
from splitbrain.nemesis.base import FaultInjector
from splitbrain.nemesis.moments import moments
from splitbrain.runner.catalog import (
    Catalog,
    further_nodes,
    make_system,
    make_workload,
    resolve,
)
from splitbrain.runner.draws import possible_faults, with_draws
from splitbrain.runner.faults import bundled_faults
from splitbrain.runner.specify import faults_of, make_spec, options_of, with_checks
from splitbrain.substrates.sim.knobs import drawn_world

_FRESH = 0.5
"""The share of fresh worlds."""
_SEEDS = 1_000_000_000


class Choice(msgspec.Struct, frozen=True):
    """The next world.

    Attributes:
        seed: of the world and its run.
        near: a similar world, from which most settings are taken; None: a fresh one.
    """

    seed: int
    near: TestSpec | None = None


class Steering:
    """The choices of a hunt."""

    def __init__(self, seed: int) -> None:
        self._random = Random(seed).child("hunt")

    def choose(self, number: int, knowledge: Knowledge) -> Choice:
        """The world of the run with that number.

        The rarer a place is, the more often it is chosen: in proportion to 1 / (runs that reached it).
        """
        stream = self._random.stream(number)
        seed = stream.randrange(_SEEDS)
        if stream.random() < _FRESH:
            return Choice(seed)
        rarity = {
            name: 1 / place.runs for name, place in knowledge.places.items() if place.worlds
        }
        if not rarity:
            return Choice(seed)
        place = knowledge.places[stream.weighted(dict(sorted(rarity.items())))]
        return Choice(seed, stream.choice(place.worlds))


_WORKLOADS: Mapping[str, int] = {
    "kv": 18,
    "cas-register": 5,
    "register": 7,
    "set": 1,
    "mix": 12,
    "txn-kv": 2,
    "append": 4,
    "versioned": 2,
    "snapshot-reads": 2,
    "txn-set": 2,
    "bank": 2,
    "mini": 2,
    "monotonic": 1,
    "lock": 1,
    "write-skew": 1,
}
"""The workloads of a hunt that names none, with their weights.

Not ``queue``: emptying it at the end may take as long as twenty other runs.
"""
_NODES = (3, 3, 3, 3, 4, 4, 4, 4, 5, 5, 5, 1, 2, 6, 7)
_CONCURRENCY = (2, 5, 10, 10, 20)
_LOCK_CONCURRENCY_MAX = 5
"""Each client must get a lock before the run ends, and others keep it waiting."""
_RATES_HZ = (10.0, 20.0, 20.0, 50.0, 100.0)
"""Few operations make a run cheap; with many workers some are not blocked when a fault strikes."""
_OPERATIONS: Mapping[str, int] = {"kv": 600, "txn": 250}
"""About so many operations per run at most, by vocabulary: a transaction takes many messages."""
_LENGTHS_T = (5.0, 10.0, 20.0)
_INTERVALS_T = (1.0, 2.0, 3.0, 4.0)
"""Times in units of the system's election timeout."""
_WAVE_INTERVALS = 3.0
"""From the end of one wave of faults to that of the next, in intervals of the nemesis; about."""
_MOMENTS = (0.0, 0.5, 0.9)
"""The share of faults that wait for a rare state of the protocol and strike then."""
_HALFWAY_COUNTS = (0, 0, 3, 3)
"""They wait for at most so many of the moments at which a change of the cluster is half done;
0: for any moment."""
_ROTATIONS = ("storm", "storm", "storm", "waves")
_FAULTS: Mapping[str, tuple[int, ...]] = {
    "changes": (0, 1, 1, 2, 3),
    "partitions": (0, 1, 1),
    "failures": (0, 1, 1, 2),
    "disturbances": (0, 1, 1),
}
"""How many kinds of faults of each class a world has, see ``_class_of``.  With few kinds, each occurs
often and meets the others in many ways."""
_FAULT_WEIGHTS: Mapping[str, int] = {
    "kill": 3,
    "power": 3,
    "pause": 2,
    "transfer": 2,
    "merge": 8,
    "split": 6,
    "move-peer": 6,
    "change-members": 8,
    "unplanned-change": 8,
    "one-way-delay": 2,
}
"""Faults that are drawn more often than others of their class: they depose leaders or delay them."""
_NEXT_LEADER = "next-leader"
_SHAPES = (None, "isolate-leader,leader-in-minority,one-way-in,one-way-out", _NEXT_LEADER)
"""Of partitions; None: all."""
_ELECTION_MOMENT = "raft-elected"
"""The moment at which the next leader can be cut off."""
_DRIVER_SHAPES = "isolate-pd-leader,isolate-pds,isolate-leader"
_STALENESS_BOUND_S = 600.0
"""How old stale reads may be: a replica may lag for as long as a fault lasts."""
_CLOCKS = frozenset({"clock-jump", "clock-strobe", "clock-drift", "clock"})
_CLIENT_OPTIONS: Mapping[str, Mapping[str, tuple[Scalar, ...]]] = {
    "kv": {"keys": (1, 3, 6), "key-skew": (0.0, 2.0), "read-share": (0.2, 0.5, 0.8)},
    "txn": {
        "keys": (2, 3, 5, 12),
        "key-life": (5, 20, 100, 1000),
        "key-skew": (0.0, 1.0, 3.0),
        "read-share": (0.2, 0.5, 0.8),
        "txn-length": (2, 4),
        "value-bytes": (300, 300, 3000),
    },
}
_JUDGING_OPTIONS: Mapping[str, Scalar] = {
    "required-faults": "none",
    "answered-share": 0.0,
    "unproven-share": 1.0,
    "served-clients": "rest",
}
"""A short run with dense faults shows little of each fault, and is judged nevertheless.  In the final
phase clients that have been served rest: they would only keep the others waiting, which took a quarter
of a hunt's processor time."""


def draw_world(
    seed: int,
    catalog: Catalog,
    *,
    workloads: Sequence[str] = (),
    system: str = "minitikv",
    near: TestSpec | None = None,
) -> TestSpec:
    """The world of a seed; pure.

    Args:
        seed: decides everything, and is the seed of the run, too.
        catalog: of names.
        workloads: those to choose from; empty: all that suit a hunt and the system.
        system: the name of the system under test.
        near: a world most of whose settings are kept.

    Raises:
        UnknownName: no such workload or system.
    """
    inherited = None if near is None else _settings(near, catalog)
    choices = Choices(Random(seed).child("world"), inherited)
    for name in workloads:
        if name not in catalog.workloads:
            raise UnknownName("workload", name, catalog.workloads)
    spec = TestSpec(workload="", system=system, substrate="sim", seed=seed)
    target = make_system(spec, catalog)
    candidates = workloads or tuple(_suitable(target, spec, catalog))
    if not candidates:
        raise RequestError(f"no workload of a hunt suits {system}; name one")
    spec = msgspec.structs.replace(
        spec,
        workload=choices.choice("workload", candidates),
        nodes=tuple(f"n{number + 1}" for number in range(choices.choice("nodes", _NODES))),
        concurrency=choices.choice("concurrency", _CONCURRENCY),
        rate_hz=choices.choice("rate", _RATES_HZ),
    )
    drawn_workload = make_workload(spec, catalog)
    spec = _with_few_lock_clients(
        msgspec.structs.replace(spec, vocabulary=drawn_workload.vocabulary)
    )
    options = dict(target.world_options(spec, choices))
    if moments(target.places):
        options["moments"] = choices.choice("moments", _MOMENTS)
        halfway_moments = [name for name, place in target.places.items() if place.halfway]
        max_moments = choices.choice("halfway", _HALFWAY_COUNTS)
        if options["moments"] and max_moments and halfway_moments:
            options["at"] = ",".join(choices.sample("at", halfway_moments, 1, max_moments))
    if drawn_workload.stale and "read-from" in options and choices.choice("stale", (0, 0, 1)):
        options |= {"read-from": "stale", "staleness-bound": _STALENESS_BOUND_S}
    options |= drawn_world(spec.nodes, choices)
    options |= _client_options(spec, choices)
    spec = msgspec.structs.replace(
        spec,
        options={
            "rotation": choices.choice("rotation", _ROTATIONS),
            **_JUDGING_OPTIONS,
            **options,
        },
    )
    spec = with_checks(spec, target)
    spec = msgspec.structs.replace(spec, nodes=spec.nodes + further_nodes(spec, target))
    election_s = target.election_timeout_s(spec)
    unsuitable = bundled_faults(target.faults_of).system.unsuitable(spec)
    faults = {
        name: fault
        for name, fault in possible_faults(spec, catalog, target).items()
        if name not in unsuitable
    }
    interval_s = round(choices.choice("interval", _INTERVALS_T) * election_s, 3)
    if "replicas" in str(spec.options.get("check")):
        replica_options = {
            "compare-every-s": round(_WAVE_INTERVALS * interval_s, 3),
            "require-recovery": _can_recover(spec.options),
        }
        spec = msgspec.structs.replace(spec, options={**spec.options, **replica_options})
    classes: dict[str, list[str]] = {}
    grouped_faults = {member.name for fault in faults.values() for member in fault.members}
    for fault in faults:
        if fault not in grouped_faults:
            classes.setdefault(_class_of(faults[fault]), []).extend(
                [fault] * _FAULT_WEIGHTS.get(fault, 1)
            )
    drawn_faults = [
        choices.sample(name, classes.get(name, ()), count, count)
        for name, counts in _FAULTS.items()
        for count in (choices.choice(f"count of {name}", counts),)
    ]
    shapes = choices.choice("shapes", (*_SHAPES, _DRIVER_SHAPES) if spec.driven else _SHAPES)
    if shapes and any("partition" in faults_of_class for faults_of_class in drawn_faults):
        spec = msgspec.structs.replace(
            spec, options={**spec.options, **_with_shapes(shapes, target)}
        )
    nemesis = tuple(
        fault
        for fault in faults
        if any(fault in faults_of_class for faults_of_class in drawn_faults)
    )
    time_limit_s = round(choices.choice("time-limit", _LENGTHS_T) * election_s, 3)
    max_rate_hz = _OPERATIONS.get(spec.vocabulary, 600) / time_limit_s
    return msgspec.structs.replace(
        spec,
        options=_with_caused_moments(
            spec.options, [faults[name] for name in nemesis], choices, target
        ),
        nemesis=nemesis,
        rate_hz=min(spec.rate_hz, round(max_rate_hz, 1)),
        time_limit_s=time_limit_s,
        nemesis_interval_s=interval_s,
    )


def _can_recover(options: Mapping[str, Scalar]) -> bool:
    """False if it merges regions as large as those that it splits: a slow node may never catch up."""
    split_keys = options.get("split-keys")
    return split_keys is None or int(options.get("merge-keys", 0)) < int(split_keys)


def _with_shapes(shapes: str, target: System) -> Mapping[str, Scalar]:
    """Options for partitions of these shapes; the next leader is cut off as soon as it is elected."""
    if shapes == _NEXT_LEADER and _ELECTION_MOMENT in moments(target.places):
        return {"shapes": shapes, "moments": max(_MOMENTS), "at": _ELECTION_MOMENT}
    return {"shapes": shapes}


def _takes_locks(spec: TestSpec) -> bool:
    return "lock" in (spec.workload, spec.vocabulary)


def _with_few_lock_clients(spec: TestSpec) -> TestSpec:
    if not _takes_locks(spec):
        return spec
    concurrency = min(spec.concurrency, _LOCK_CONCURRENCY_MAX)
    return msgspec.structs.replace(spec, concurrency=concurrency)


def _client_options(spec: TestSpec, choices: Choices) -> dict[str, Scalar]:
    """Options of the client operations, by vocabulary."""
    value_choices = _CLIENT_OPTIONS.get(spec.vocabulary, {})
    options = {name: choices.choice(name, values) for name, values in value_choices.items()}
    if _takes_locks(spec):
        options["served-clients"] = "work"  # a resting client may hold the lock
    return options


def _with_caused_moments(
    options: Mapping[str, Scalar],
    faults: Sequence[type[FaultInjector]],
    choices: Choices,
    target: System,
) -> Mapping[str, Scalar]:
    """If faults wait for a few moments only: those that the world's own changes cause.

    Otherwise half of the faults would wait in vain.  What causes the moments of a system of the user's
    own is not known, so the drawn moments stay.
    """
    existing_moments = frozenset(moments(target.places))
    is_foreign_system = all(
        existing_moments.isdisjoint(fault.caused_moments)
        for fault in bundled_faults(target.faults_of).nemeses.values()
    )
    if "at" not in options or options.get("shapes") == _NEXT_LEADER or is_foreign_system:
        return options
    caused_moments = [
        name for fault in faults for name in fault.caused_moments if name in existing_moments
    ]
    if not caused_moments:
        return {name: value for name, value in options.items() if name != "at"}
    chosen_moments = choices.sample(
        "brought", tuple(dict.fromkeys(caused_moments)), 1, max(_HALFWAY_COUNTS)
    )
    preferred_moments = (name for fault in faults for name in fault.preferred_moments)
    return {**options, "at": ",".join(dict.fromkeys((*chosen_moments, *preferred_moments)))}


def _class_of(fault: type[FaultInjector]) -> str:
    """The class of a fault: changes the cluster, splits it, makes nodes fail, or disturbs them.

    >>> [_class_of(bundled_faults().nemeses[name]) for name in ("merge", "kill", "loss")]
    ['changes', 'failures', 'disturbances']
    """
    if fault.name == "partition":
        return "partitions"
    if fault.admin_action and (fault.one_shot or fault.caused_moments):
        return "changes"
    return "disturbances" if fault.first_alone or fault.name in _CLOCKS else "failures"


def _suitable(system: System, spec: TestSpec, catalog: Catalog) -> Iterator[str]:
    """The workloads of a hunt that the system can run, each repeated by its weight."""
    spec = msgspec.structs.replace(spec, timestamps=system.timestamps)
    for name, weight in _WORKLOADS.items():
        if name not in system.vocabularies:
            try:
                workload = make_workload(msgspec.structs.replace(spec, workload=name), catalog)
            except Unsupported:  # it needs timestamps, for instance
                continue
            if workload.vocabulary not in system.vocabularies:
                continue
        yield from (name,) * weight


def _settings(spec: TestSpec, catalog: Catalog) -> Mapping[str, object]:
    """A world's settings, by the names under which ``draw_world`` draws them.

    A near world draws most of its faults, its timeouts and its slow stores anew.  That keeps the worlds
    of a short hunt varied; hunts that inherited them, too, found no more bugs.
    """
    system = make_system(spec, catalog)
    election_s = system.election_timeout_s(spec)
    return {
        **spec.options,
        "workload": spec.workload,
        "nodes": len(spec.nodes) - len(further_nodes(spec, system)),
        "concurrency": spec.concurrency,
        "rate": spec.rate_hz,
        **dict.fromkeys(_FAULTS, spec.nemesis),
        "at": words_of(spec.options.get("at", "")),
        "time-limit": round(spec.time_limit_s / election_s, 2),
        "interval": round((spec.nemesis_interval_s or 0.0) / election_s, 2),
    }


_SIMULATED = frozenset({"system", "on", "bugs", "options", "load"})
"""Settings that a simulated hunt accepts: its worlds draw all others."""
_REAL: Mapping[str, Any] = {"nemesis": "all", "time_limit": 30.0}
"""Defaults of runs on real nodes."""


class Target:
    """The system under test, as the user describes it.

    Args:
        workloads: to choose from; empty: those that suit the system.
        settings: of ``splitbrain run``, by name; only those that the user gave.
        catalog: of names.

    Raises:
        RequestError: a malformed setting, or an unknown name.
        Unsupported: this system cannot be tested on this substrate.
    """

    def __init__(
        self, workloads: Sequence[str], settings: Mapping[str, Any], catalog: Catalog
    ) -> None:
        self.simulated = settings.get("on", "sim") == "sim"
        drawn_settings = sorted(settings.keys() - _SIMULATED)
        if self.simulated and drawn_settings:
            raise RequestError(
                f"{SETTINGS[drawn_settings[0]].flag}: a simulated hunt draws that for each run; "
                "leave it out"
            )
        self.load: tuple[str, ...] = tuple(settings.get("load", ()))
        self._workloads = tuple(workloads)
        self._settings = settings
        self._catalog = catalog
        for workload in workloads:
            resolve(self._draw_spec(Choice(0), (workload,)), catalog)
        resolve(self.world(Choice(0)), catalog)

    @property
    def places(self) -> tuple[str, ...]:
        """The rare states that a simulated run may reach; the same for all workloads."""
        if not self.simulated:
            return ()
        places = make_system(self.world(Choice(0)), self._catalog).places
        return tuple(name for name, place in places.items() if not place.prevented)

    def world(self, choice: Choice) -> TestSpec:
        """The spec of a choice."""
        return self._draw_spec(choice, self._workloads)

    def _draw_spec(self, choice: Choice, workloads: Sequence[str]) -> TestSpec:
        system = self._settings.get("system", SETTINGS["system"].default)
        world = draw_world(
            choice.seed, self._catalog, workloads=workloads, system=system, near=choice.near
        )
        if not self.simulated:
            fixed_settings = {"workload": world.workload, "seed": choice.seed}
            settings = {**_REAL, **self._settings, **fixed_settings}
            spec = make_spec(settings, self._catalog)
            has_draws = "all" in faults_of(settings["nemesis"])
            return with_draws(spec, self._catalog) if has_draws else spec
        return msgspec.structs.replace(
            world,
            bugs=tuple(dict.fromkeys(self._settings.get("bugs", ()))),
            load=self.load,
            options={**world.options, **options_of(self._settings.get("options", {}))},
        )
