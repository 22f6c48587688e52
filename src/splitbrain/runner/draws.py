"""The randomization that ``run --nemesis all`` adds: fault waves, system actions and options.

Each seed selects different settings, such as the lock TTL, link jitter, snapshot frequency, lease
reads and which store is slow. Options that the user sets are never randomized. The selected values
are stored in the spec like any other option, so the repeat command includes them. Stored specs,
drills and pytest tests are not randomized.
"""

from __future__ import annotations

from collections.abc import Mapping

import msgspec

from splitbrain.contracts.choices import SettingChoices
from splitbrain.contracts.fault import DATA_FAULTS, Fault
from splitbrain.contracts.instrumented import instruments_of
from splitbrain.contracts.shared_options import TestbedOptions
from splitbrain.contracts.spec import Scalar, TestSpec
from splitbrain.contracts.system import SystemUnderTest
from splitbrain.env.random import Random
from splitbrain.nemesis.faults import STANDARD
from splitbrain.nemesis.rotation import RotationOptions
from splitbrain.nemesis.routine import RoutineFault
from splitbrain.runner.catalog import Catalog, make_system, make_workload
from splitbrain.runner.faults import Faults, bundled_faults, system_faults, why_unavailable
from splitbrain.runner.resolve import inside_model, promised_faults
from splitbrain.substrates.local.testbed import LocalOptions

_SAMPLE_SIZE = 2
"""The number of optional faults to add. A one-minute run is too short to prove the effect of more."""

_JITTERS_MS = (0, 5, 20, 60)


def with_draws(spec: TestSpec, catalog: Catalog) -> TestSpec:
    """Return the spec with the random choices of ``--nemesis all`` added.

    The spec is unchanged with ``--option rotation=turns``. It is also unchanged for a system
    without ``draws``, whose nodes do not report their state, because overlapping faults would
    mostly mask each other.
    """
    system = make_system(spec, catalog)
    draw_options = instruments_of(system).draws
    rotation = RotationOptions.of(spec, rotation="waves")
    if draw_options is None or spec.sequences or not rotation.in_waves:
        return spec
    spec = msgspec.structs.replace(spec, vocabulary=make_workload(spec, catalog).vocabulary)
    drawn_options: Mapping[str, Scalar] = {
        **RotationOptions.named(rotation="waves"),
        **_link_options(spec),
        **draw_options(spec),
    }
    spec = msgspec.structs.replace(spec, options={**drawn_options, **spec.options})
    own = bundled_faults(instruments_of(system).faults_of).system
    possible = possible_faults(spec, catalog, system)
    added_faults = [name for name in own.wave_faults if name in possible]
    candidates = [name for name in own.sampled_faults if name in possible]
    stream = Random(spec.seed).child("draws").stream("sides")
    added_faults += stream.sample(candidates, min(_SAMPLE_SIZE, len(candidates)))
    names = dict.fromkeys((*spec.nemesis, *added_faults))
    return msgspec.structs.replace(spec, nemesis=tuple(names))


def _link_options(spec: TestSpec) -> Mapping[str, Scalar]:
    """Choose the link jitter, on substrates that support permanent jitter."""
    if not spec.traits.has_permanent_delays:
        return {}
    if spec.traits.has_link_proxies and not LocalOptions.of(spec).proxies:
        return {}
    choices = SettingChoices(Random(spec.seed).child("draws"))
    return TestbedOptions.named(link_jitter_ms=choices.choice("link-jitter-ms", _JITTERS_MS))


def possible_faults(spec: TestSpec, catalog: Catalog, system: SystemUnderTest) -> Faults:
    """Return the bundled faults that the test supports and that are within the system's fault model.

    Faults that damage data are excluded, because a test must request them by name. A rolling
    restart is excluded if the system keeps its data only in memory.
    """
    generic = bundled_faults("").nemeses
    nemeses = {
        name: fault
        for name, fault in system_faults(system).nemeses.items()
        if name in STANDARD
        or not (fault is generic.get(name) or issubclass(fault, RoutineFault))
    }
    kinds = {name: fault.kinds for name, fault in nemeses.items()}
    inside = inside_model(spec, catalog, kinds, system=system)
    faults = {
        name: fault
        for name, fault in nemeses.items()
        if (name in inside or not fault.kinds)
        and fault.kind not in DATA_FAULTS
        and not why_unavailable(fault, spec, system)
        and (name != "restart" or system.faults(spec).restarts)
    }
    return {**faults, **promised_faults(spec, catalog, system)}


def withstood_faults(spec: TestSpec, catalog: Catalog, system: SystemUnderTest) -> Faults:
    """Return ``possible_faults`` if splitbrain controls the servers, and the faults of clients."""
    faults = dict(possible_faults(spec, catalog, system)) if spec.controls_servers else {}
    if Fault.CLIENT_LINKS in system.faults(spec).kinds:
        generic = bundled_faults("").nemeses
        faults |= {
            name: generic[name]
            for name in ("lost-reply", "late-request")
            if name not in catalog.families and not generic[name].missing(spec, system)
        }
    return faults
