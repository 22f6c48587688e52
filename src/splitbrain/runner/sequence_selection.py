"""Selects the sequences that apply to a test, and the faults that they may use.

A sequence uses a fault only if the user has named it, or the system claims to withstand it. A
claim with a limit counts only if a play can keep to that limit. Otherwise, a correct system could
be reported for a failure that its fault model allows.
"""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from splitbrain.contracts.capabilities import capabilities_of
from splitbrain.contracts.fault import STOPPING_FAULTS, Fault, minority_kinds
from splitbrain.contracts.services import services_of
from splitbrain.contracts.spec import TestSpec
from splitbrain.errors import UnknownName, Unsupported
from splitbrain.nemesis.rotation import RotationOptions
from splitbrain.nemesis.sequences.definition import ALIASES, MAINTENANCE
from splitbrain.runner.catalog import Catalog, make_substrate, make_system, make_workload
from splitbrain.runner.draws import withstood_faults
from splitbrain.runner.faults import faults_of, why_unavailable
from splitbrain.runner.resolve import abilities_of
from splitbrain.runner.sequences import (
    matching_faults,
    need_text,
    sequence_named,
    why_unsuitable,
)

_CONFINED = STOPPING_FAULTS | {Fault.PARTITION, Fault.ONE_WAY}
"""The faults that a play can confine to a minority of the nodes."""


class SequenceSupport:
    """The sequences that a test can play.

    Args:
        spec: its ``nemesis`` lists the faults that sequences may use, even outside the fault model.
        all_withstood: whether they may also use every fault that the system withstands.
    """

    def __init__(self, spec: TestSpec, catalog: Catalog, *, all_withstood: bool) -> None:
        spec = replace(spec, vocabulary=make_workload(spec, catalog).vocabulary)
        self._spec = spec
        self._catalog = catalog
        self._all_withstood = all_withstood
        system = self._system = make_system(spec, catalog)
        self._faults = faults_of(spec, system, catalog.families)
        for name in spec.nemesis:
            if name not in self._faults.nemeses:
                raise catalog.unknown("fault", name, self._faults.nemeses)
        named = {name: self._faults.nemeses[name] for name in spec.nemesis}
        withstood = withstood_faults(spec, catalog, system) if all_withstood else {}
        unsuitable = self._faults.system.unsuitable(spec)
        self._nemeses = {
            name: fault for name, fault in withstood.items() if name not in unsuitable
        } | named
        substrate = make_substrate(spec, catalog)
        available, self._reasons = abilities_of(spec, system, substrate, catalog)
        promised = [
            self._nemeses[name] for name in system.faults(spec).also if name in self._nemeses
        ]
        # Sequences choose their own magnitudes, which could exceed a limit.
        kinds = {
            kind for kind, limit in system.faults(spec).kinds.items() if limit.size is None
        }
        self._unconfined = minority_kinds(system.faults(spec).kinds) - _CONFINED
        kinds -= self._unconfined
        for service in services_of(system, spec):
            if service.is_entry:  # bundled sequences strike the nodes that clients use
                kinds &= service.model.keys()
        for fault in (*named.values(), *promised):
            kinds.update(fault.kinds)
        self._kinds = available & kinds

    def why_not(self, name: str) -> str:
        """Return why a hunt or ``--sequence all`` leaves a sequence out, or ""."""
        is_leaderless = sequence_named(name, self._catalog).leaderless
        if is_leaderless and capabilities_of(self._system).has_leaders:
            return "it is meant for systems without a leader"
        return self.why_impossible(name)

    def why_impossible(self, name: str) -> str:
        """Return why a sequence cannot be played, or ""."""
        sequence = sequence_named(name, self._catalog)
        for need in (*sequence.needs, *sequence.uses):
            self._check_name(need, name)
        faults = [fault for need in sequence.needs for fault in self._matches(need)]
        if reason := why_unsuitable(sequence, self._spec, self._system, faults):
            return reason
        for need in sequence.needs:
            if not self._matches(need):
                return f"it needs {need_text(need)}, {self._why_missing(need)}"
        return ""

    def faults_for(self, names: Sequence[str]) -> tuple[str, ...]:
        """Return the value of ``TestSpec.nemesis`` for a run of these sequences."""
        sequences = [sequence_named(name, self._catalog) for name in names]
        needs = [need for sequence in sequences for need in (*sequence.needs, *sequence.uses)]
        faults = []
        for need in needs:
            for fault, group in self._matches(need).items():
                uses_own_name = fault in self._faults.nemeses and need not in self._nemeses
                faults.append(fault if uses_own_name else group)
        return tuple(dict.fromkeys(faults))

    def _matches(self, need: str) -> dict[str, str]:
        return matching_faults(need, self._nemeses, self._kinds)

    def _check_name(self, need: str, sequence: str) -> None:
        known = {
            *self._faults.nemeses,
            *self._faults.injectors,
            *ALIASES,
            MAINTENANCE,
            "one-way",
        }
        if need not in known and need not in self._catalog.nemeses:
            raise UnknownName(f"fault in the sequence {sequence}", need, known)

    def _why_missing(self, need: str) -> str:
        spec = self._spec
        if not self._all_withstood:
            return "which is not in --nemesis"
        model = self._system.faults(spec).kinds
        for name in reversed(ALIASES.get(need, (need,))):
            fault = self._faults.nemeses.get(name)
            kind = (
                Fault.CLIENT_LINKS if name == "client-delay" else getattr(fault, "kind", None)
            )
            if kind and kind in model and model[kind].size is not None:
                return f"which {spec.system} withstands only up to a certain size"
            if kind in self._unconfined:
                return f"which {spec.system} withstands only on a minority of its nodes"
            if kind and kind in model and kind in self._reasons:
                return f"which is not supported on {spec.substrate}: {self._reasons[kind]}"
            if fault and (reason := why_unavailable(fault, spec, self._system)):
                return f"but {name} {reason}"
        return f"which {spec.system} does not claim to withstand"


def with_sequences(
    spec: TestSpec, names: Sequence[str], faults: Sequence[str], catalog: Catalog
) -> TestSpec:
    """Apply the values of ``--sequence`` and ``--nemesis`` to a spec.

    Raises:
        Unsupported: a named sequence cannot be played, or none can.
    """
    named = tuple(name for name in faults if name != "all")
    all_withstood = not faults or "all" in faults
    support = SequenceSupport(
        replace(spec, nemesis=named), catalog, all_withstood=all_withstood
    )
    for name in names:
        if name != "all" and (reason := support.why_impossible(name)):
            raise Unsupported(f"cannot play the sequence {name}: {reason}", setting="sequences")
    if "all" in names:
        reasons = {name: support.why_not(name) for name in catalog.sequences}
        names = [name for name, reason in reasons.items() if not reason]
        if not names:
            name, reason = next(iter(reasons.items()))
            raise Unsupported(
                f"no sequence applies to this test. For {name}, {reason}", setting="sequences"
            )
        spec = replace(
            spec, options=RotationOptions.named(required_faults="none") | dict(spec.options)
        )
    needed = support.faults_for(names) if all_withstood else ()
    nemesis = dict.fromkeys((*named, *needed))
    return replace(spec, sequences=tuple(dict.fromkeys(names)), nemesis=tuple(nemesis))
