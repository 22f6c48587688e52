"""The ways in which the configuration of a run of a program can be made smaller.

A smaller configuration must still be one in which the failure is a bug. It therefore keeps the
consistency level, stays within the fault model, and loses only options that are known to be
optional.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from msgspec.structs import replace

from splitbrain.campaigns.shrink.flaky_search import Reduction
from splitbrain.campaigns.shrink.plays import with_sequences
from splitbrain.checkers.kinds import NODE_CRASH, NOT_RECOVERED
from splitbrain.checkers.runs.replica_comparison import DIVERGENCE
from splitbrain.contracts.capabilities import SelfManaged
from splitbrain.contracts.choices import SettingChoices
from splitbrain.contracts.fault import BETWEEN_NODES, minority_kinds
from splitbrain.contracts.instrumented import instruments_of
from splitbrain.contracts.shared_options import RunOptions, TestbedOptions
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.system import DrawsOptions, draw_options, election_s_of
from splitbrain.contracts.test import Test
from splitbrain.contracts.variation import node_counts, values_for, varied_options
from splitbrain.env.random import Random
from splitbrain.errors import RequestError, SplitbrainError
from splitbrain.nemesis.faults.partition import PartitionOptions
from splitbrain.nemesis.rotation import RotationOptions
from splitbrain.nemesis.sequence_options import SequenceOptions
from splitbrain.nemesis.triggers.points import TriggerOptions
from splitbrain.runner.catalog import Catalog, make_system
from splitbrain.runner.resolve import resolve
from splitbrain.runner.trigger_points import reject_idle_triggers
from splitbrain.substrates.docker.options import DockerOptions
from splitbrain.substrates.sim.knobs import KnobOptions, SimOptions
from splitbrain.substrates.ssh.hosts import SshOptions
from splitbrain.workloads.keys import KeyWindow
from splitbrain.workloads.kv import KvOptions
from splitbrain.workloads.txn_micros import MicroOptions

_DEFAULT = TestSpec(workload="")
_BOOKKEEPING = frozenset(
    {
        **RunOptions.named(
            answered_share=0,
            unproven_share=0,
            check_seconds=0,
            recovery_seconds=0,
            served_clients="",
        ),
        **RotationOptions.named(required_faults=""),
    }
)
"""The options that only decide between a valid and an unknown verdict."""
_SHAPES = frozenset(PartitionOptions.named(shapes=""))
_TRIGGERS = frozenset(TriggerOptions.named(at=""))
_SCHEDULE = _SHAPES | _TRIGGERS | {*RotationOptions.named(rotation="", targets="", quiet=0)}
_LOAD = frozenset(
    {
        **KvOptions.named(keys=0, key_skew=0, read_share=0),
        **MicroOptions.named(key_life=0, txn_length=0),
        **KeyWindow.named(ops_per_key_min=0, ops_per_key_max=0),
        **RunOptions.named(op_timeout=0),
    }
)
"""The options that change the operations, but not how they are checked."""
_TIMING = frozenset(
    {
        **KnobOptions.declarations(),
        **SimOptions.declarations(),
        **TestbedOptions.declarations(),
        **TriggerOptions.declarations(),
        **SequenceOptions.declarations(),
    }
)
"""The options that change only the timing of a simulation."""
_LOCATIONS = frozenset(
    {
        **RunOptions.named(endpoints=""),
        **DockerOptions.named(compose="", containers=""),
        **SshOptions.named(hosts=""),
    }
)
_SYSTEM_DRAWS = 20
"""The number of draws from which the options that a system lets vary are determined."""
_LENGTH_MIN_S = 3.0
_LONG_S = 15.0
"""Halving a run that stays this long gives about as many failures per minute as before."""
_INTERVALS_MIN = 3
"""A shortened run lasts at least this many nemesis intervals."""


class Reductions:
    """Lists and applies the reductions of one failed run's configuration.

    Args:
        original: the resolved spec of the failed run.
        kind: the kind of its anomaly, or the reason for its unknown verdict.
        is_invalid: whether its verdict is invalid.
        fixed: the options that must be kept.
        suspect: the fault sequence that probably led to the failure.
    """

    def __init__(
        self,
        original: TestSpec,
        kind: str,
        catalog: Catalog,
        *,
        is_invalid: bool,
        fixed: frozenset[str],
        suspect: str = "",
    ) -> None:
        self._kind, self._catalog, self._suspect = kind, catalog, suspect
        self._original = test = resolve(original, catalog)
        self._explanation = test.system.explain(test.spec, kind, None)
        self._fixed = frozenset(map(catalog.option_key, fixed))
        self._is_scripted = bool(original.schedule or original.operations)
        self._optional = self._builtin(_SCHEDULE | _LOAD).union(
            filter(self._is_varied, original.options.keys() - self._fixed)
        )
        # With a shorter recovery time, a slow cluster would be mistaken for a stuck one.
        is_stuck = not is_invalid or kind == NOT_RECOVERED
        self._unneeded = frozenset() if is_stuck else self._builtin(_BOOKKEEPING)
        if not is_stuck and kind not in (NODE_CRASH, DIVERGENCE):
            self._unneeded |= self._builtin(frozenset(RunOptions.named(strict_nodes=True)))

    def _builtin(self, names: frozenset[str]) -> frozenset[str]:
        return names.difference(self._catalog.overridden_options, self._fixed)

    def _is_varied(self, name: str) -> bool:
        """Whether the system lets hunts vary an option. Any other one may be required for safety."""
        spec, system = self._original.spec, self._original.system
        without = replace(spec, options={n: v for n, v in spec.options.items() if n != name})
        for key, values in varied_options(system.variations, without).items():
            if self._catalog.option_key(key) == name and not isinstance(system, SelfManaged):
                return bool(values_for(without, key, values))
        return isinstance(system, DrawsOptions) and any(
            self._catalog.option_key(drawn) == name
            for seed in range(_SYSTEM_DRAWS)
            for drawn in draw_options(
                system, without, SettingChoices(Random(seed), spec.options)
            )
        )

    def of(self, spec: TestSpec) -> Sequence[Reduction]:
        """Return the single steps by which a configuration can be reduced."""
        faults = self._of_sequences(spec) if spec.sequences else self._of_faults(spec)
        return (*self._of_options(spec), *faults, *self._of_size(spec))

    def _of_options(self, spec: TestSpec) -> Iterator[Reduction]:
        for name in spec.options:
            if name in self._optional:
                risk = 0.3 if name in _SCHEDULE else 0.12
                yield Reduction(setting="option", value=name, risk=risk)

    def _of_faults(self, spec: TestSpec) -> Iterator[Reduction]:
        # An isolation anomaly often needs no fault. Other failures usually need one or two.
        needed_faults = 0.6 if spec.vocabulary == "txn" else 1.2
        for name in spec.nemesis:
            risk = min(0.85, needed_faults / len(spec.nemesis))
            yield Reduction(setting="fault", value=name, risk=risk, gain=4.0)

    def _of_sequences(self, spec: TestSpec) -> Iterator[Reduction]:
        share = 0.3 if self._suspect in spec.sequences else 1.0
        if len(spec.sequences) > 1:
            for name in spec.sequences:
                risk = 0.85 if name == self._suspect else share / len(spec.sequences)
                yield Reduction(setting="sequence", value=name, risk=risk, gain=4.0)

    def _of_size(self, spec: TestSpec) -> Iterator[Reduction]:
        if self._is_scripted:  # a script refers to nodes, workers and times
            return
        count = len(self._counted_nodes(spec))
        if _LOCATIONS.isdisjoint(spec.options):
            counts = {*node_counts(self._original.system.variations, spec)}
            counts |= set() if spec.nemesis else {1}
            if fewer := max((n for n in counts if n < count), default=0):
                risk = 0.2 if fewer > 1 else 0.5
                yield Reduction(setting="nodes", value=fewer, risk=risk, gain=3.0)
        workers = max(spec.concurrency // 2, count, 2)
        if spec.concurrency > _DEFAULT.concurrency:
            workers = max(_DEFAULT.concurrency, count)
        if workers < spec.concurrency:
            yield Reduction(setting="concurrency", value=workers, risk=0.3, dilutes=True)
        is_slower = not 0 < spec.rate_hz < _DEFAULT.rate_hz
        may_change = is_slower or not spec.traits.nodes_outlive_runs  # they may serve others
        if spec.rate_hz != _DEFAULT.rate_hz and may_change:
            risk = 0.6 if spec.rate_hz == 0 else 0.25
            yield Reduction(
                setting="rate", value=_DEFAULT.rate_hz, risk=risk, dilutes=is_slower
            )
        if SequenceOptions.of(spec).sequence_rounds:  # the run ends before its time limit
            return
        interval_s = 0.0
        if spec.nemesis:
            election_s = election_s_of(self._original.system, spec)
            interval_s = spec.nemesis_interval_s or election_s
        length_s = round(max(spec.time_limit_s / 2, _LENGTH_MIN_S, _INTERVALS_MIN * interval_s))
        if length_s <= 0.75 * spec.time_limit_s:
            yield Reduction(
                setting="length", value=length_s, risk=0.3, gain=3.0, dilutes=length_s < _LONG_S
            )

    def _counted_nodes(self, spec: TestSpec) -> tuple[str, ...]:
        further_nodes = instruments_of(make_system(spec, self._catalog)).further_nodes(spec)
        return tuple(name for name in spec.nodes if name not in further_nodes)

    def apply(self, spec: TestSpec, reductions: Sequence[Reduction]) -> TestSpec | None:
        """Return the reduced configuration, or None if it cannot run or cannot show the bug.

        Options that have no effect on the failure are removed even without any reductions.
        """
        try:
            smaller = self._reduced(spec, reductions)
            return smaller if self._keeps_promises(smaller) else None
        except SplitbrainError:
            return None

    def _reduced(self, spec: TestSpec, reductions: Sequence[Reduction]) -> TestSpec:
        def values(setting: str) -> list[str | float]:
            return [each.value for each in reductions if each.setting == setting]

        def number(setting: str, default: float) -> float:
            return min(map(float, values(setting)), default=default)

        nodes = self._counted_nodes(spec)[: int(number("nodes", len(spec.nodes)))]
        if values("sequence"):
            spec = self._without_sequences(spec, values("sequence"))
        nemesis = tuple(name for name in spec.nemesis if name not in values("fault"))
        removed = {*values("option"), *self._unneeded}
        if spec.nemesis and not nemesis:
            removed |= self._builtin(_SCHEDULE)
        if "partition" in spec.nemesis and "partition" not in nemesis:
            removed |= self._builtin(_SHAPES)
        if len(nodes) == 1 < len(spec.nodes):  # the checks compare nodes with each other
            removed |= self._builtin(frozenset(RunOptions.named(check="")))
        smaller = replace(
            spec,
            nemesis=nemesis,
            nemesis_interval_s=spec.nemesis_interval_s if nemesis else None,
            nodes=nodes,
            concurrency=int(number("concurrency", spec.concurrency)),
            rate_hz=number("rate", spec.rate_hz),
            time_limit_s=number("length", spec.time_limit_s),
            options={name: v for name, v in spec.options.items() if name not in removed},
        )
        further_nodes = instruments_of(make_system(smaller, self._catalog)).further_nodes(
            smaller
        )
        return replace(smaller, nodes=(*nodes, *further_nodes))

    def _without_sequences(self, spec: TestSpec, removed: Sequence[object]) -> TestSpec:
        names = tuple(name for name in spec.sequences if name not in removed)
        if not names:
            raise RequestError("the smaller test has no sequence left")
        return with_sequences(spec, names, SequenceOptions.of(spec).crash_points, self._catalog)

    def permits_script(self, spec: TestSpec) -> bool:
        """Whether a failure of a smaller simulated test would still be a bug in the program.

        Raises:
            SplitbrainError: the test cannot run.
        """
        original, test = self._original, resolve(spec, self._catalog)
        optional = self._optional | self._unneeded | self._builtin(_TIMING | _BOOKKEEPING)
        if not original.spec.options.keys() - spec.options.keys() <= optional:
            return False
        fault_model = test.system.faults(spec).kinds
        if len(spec.nodes) < len(original.spec.nodes):
            limited = {f"start-{kind}" for kind in minority_kinds(fault_model) & test.named}
            sizes = [len(fault.targets) for fault in spec.schedule if fault.f in limited]
            if limited and 2 * max([1, *sizes]) >= len(spec.nodes):
                return False
        outside = original.named.difference(original.system.faults(original.spec).kinds)
        return test.named.difference(fault_model) <= outside and self._has_same_guarantee(test)

    def _has_same_guarantee(self, test: Test) -> bool:
        explanation = test.system.explain(test.spec, self._kind, None)
        is_same_level = test.spec.level == self._original.spec.level
        return is_same_level and explanation in ("", self._explanation)

    def _keeps_promises(self, spec: TestSpec) -> bool:
        """Whether the failure would be no more expected than in the original configuration."""
        original, test = self._original, resolve(spec, self._catalog)
        builtin_spec = spec
        if not spec.schedule:
            reject_idle_triggers(builtin_spec)
        if not {*(RotationOptions.of(builtin_spec).required or ())} <= {*spec.nemesis}:
            return False
        if len(spec.nodes) < min(len(original.spec.nodes), 3):
            needs_more = minority_kinds(test.system.faults(spec).kinds)
            if test.named & (needs_more | (BETWEEN_NODES if len(spec.nodes) == 1 else set())):
                return False
        return test.outside <= original.outside and self._has_same_guarantee(test)
