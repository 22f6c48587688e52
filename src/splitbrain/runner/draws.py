"""What ``splitbrain run --nemesis all`` adds: waves of faults, actions of the system, random options.

Each seed draws different settings: the TTL of locks, the jitter of links, how often snapshots are
taken, whether leases serve reads, which store is slow.  Options that the user gives are not drawn.  The
drawn ones are in the spec like any other option, so the command that repeats the run contains them.
Stored specs, drills and tests in Python draw nothing.
"""

from __future__ import annotations

from collections.abc import Mapping

import msgspec

from splitbrain.contracts.shared_options import TestbedOptions
from splitbrain.contracts.spec import Scalar, TestSpec
from splitbrain.contracts.system import Choices, System
from splitbrain.env.random import Random
from splitbrain.errors import Unsupported
from splitbrain.nemesis import described
from splitbrain.nemesis.rotation import OVERLAPPING
from splitbrain.runner.catalog import (
    Catalog,
    inside_model,
    make_system,
    make_workload,
    nodes_for_clients,
)
from splitbrain.runner.faults import refuse_missing
from splitbrain.substrates.local.testbed import LocalOptions

_SAMPLE_SIZE = 2
"""How many of the further faults are added; with more, a minute would be too short to prove each."""

_JITTERS_MS = (0, 5, 20, 60)


def with_draws(spec: TestSpec, catalog: Catalog) -> TestSpec:
    """The spec of a run under ``--nemesis all``; with ``--option rotation=turns`` it is unchanged.

    The spec of a system without ``draws`` is unchanged, too: its nodes do not report their state, so
    overlapping faults would mostly mask each other.
    """
    system = make_system(spec, catalog)
    draw_options = system.draws
    if (
        draw_options is None
        or catalog.spec_for_builtins(spec).options.get("rotation", "waves") not in OVERLAPPING
    ):
        return spec
    spec = msgspec.structs.replace(spec, vocabulary=make_workload(spec, catalog).vocabulary)
    drawn_options: Mapping[str, Scalar] = {
        "rotation": "waves",
        **_link_options(spec),
        **draw_options(spec),
    }
    drawn_options = {
        name: value
        for name, value in drawn_options.items()
        if name not in catalog.overridden_options
    }
    spec = msgspec.structs.replace(spec, options={**drawn_options, **spec.options})
    described_faults = [
        described()[name]
        for name in possible_faults(spec, catalog, system)
        if described()[name].in_waves or described()[name].in_sample
    ]
    added_faults = sorted(
        (family.in_waves, family.name) for family in described_faults if family.in_waves
    )
    candidates = sorted(
        (family.in_sample, family.name) for family in described_faults if family.in_sample
    )
    stream = Random(spec.seed).child("draws").stream("sides")
    added_faults += stream.sample(candidates, min(_SAMPLE_SIZE, len(candidates)))
    names = dict.fromkeys((*spec.nemesis, *(name for _, name in added_faults)))
    return msgspec.structs.replace(spec, nemesis=tuple(names))


def _link_options(spec: TestSpec) -> Mapping[str, Scalar]:
    """The option for jitter, on substrates whose links can have it permanently."""
    if spec.substrate != "sim" and not (
        spec.substrate == "local" and LocalOptions.of(spec).proxies
    ):
        return {}
    choices = Choices(Random(spec.seed).child("draws"))
    return TestbedOptions.named(link_jitter_ms=choices.choice("link-jitter-ms", _JITTERS_MS))


def possible_faults(spec: TestSpec, catalog: Catalog, system: System) -> tuple[str, ...]:
    """The faults of ``--nemesis`` that the test can have, inside the system's fault model."""
    return tuple(name for name in described() if _is_possible(name, spec, catalog, system))


def _is_possible(name: str, spec: TestSpec, catalog: Catalog, system: System) -> bool:
    kinds = catalog.nemeses[name]
    if kinds and not inside_model(spec, catalog, {name: kinds}, system=system):
        return False
    single_fault_spec = msgspec.structs.replace(spec, nemesis=(name,), schedule=())
    try:
        refuse_missing(single_fault_spec, system.admin_actions, nodes_for_clients(spec, system))
    except Unsupported:
        return False
    return True
