"""Decides whether the failure of a smaller test is still a bug.

Such a test keeps the consistency level, stays within the fault model, and loses only options that
are known to be optional.
"""

from __future__ import annotations

from msgspec.structs import replace

from splitbrain.campaigns.shrink.spec import without_options
from splitbrain.checkers.kinds import NODE_CRASH, NOT_RECOVERED
from splitbrain.checkers.runs.replica_comparison import DIVERGENCE
from splitbrain.contracts.capabilities import SelfManaged
from splitbrain.contracts.choices import SettingChoices
from splitbrain.contracts.fault import minority_kinds
from splitbrain.contracts.shared_options import RunOptions, TestbedOptions
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.system import DrawsOptions, draw_options, election_s_of
from splitbrain.contracts.test import Test
from splitbrain.contracts.variation import values_for, varied_options
from splitbrain.env.random import Random
from splitbrain.errors import SplitbrainError
from splitbrain.nemesis.faults.partition import PartitionOptions
from splitbrain.nemesis.rotation import RotationOptions
from splitbrain.nemesis.sequence_options import SequenceOptions
from splitbrain.nemesis.triggers.points import TriggerOptions
from splitbrain.runner.catalog import Catalog
from splitbrain.runner.resolve import resolve
from splitbrain.substrates.sim.knobs import KnobOptions, SimOptions
from splitbrain.workloads.keys import KeyWindow
from splitbrain.workloads.kv import KvOptions
from splitbrain.workloads.txn_micros import MicroOptions

_BOOKKEEPING = frozenset(
    {
        **RunOptions.named(
            min_response_fraction=0,
            unproven_share=0,
            check_seconds=0,
            recovery_seconds=0,
            served_clients="",
        ),
        **RotationOptions.named(required_faults=""),
    }
)
"""The options that only decide between a valid and an unknown verdict."""
RANDOM_FAULT_OPTIONS = frozenset(
    {
        **PartitionOptions.named(shapes=""),
        **TriggerOptions.named(at="", trigger_points=0),
        **RotationOptions.named(rotation="", targets="", quiet=0),
    }
)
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
_SYSTEM_DRAWS = 20
"""The number of draws from which the options that a system lets vary are determined."""


class Promises:
    """What a system has promised in one failed run.

    Args:
        original: the spec of that run.
        kind: the kind of its anomaly, or the reason for its unknown verdict.
        fixed: the options that must be kept.

    Attributes:
        test: the resolved test of that run.
    """

    def __init__(
        self,
        original: TestSpec,
        kind: str,
        catalog: Catalog,
        fixed: frozenset[str] = frozenset(),
    ) -> None:
        self._kind, self.catalog = kind, catalog
        self.test = test = resolve(original, catalog)
        self._explanation = test.system.explain(test.spec, kind, None)
        self._fixed = frozenset(map(catalog.option_key, fixed))
        self._settings = frozenset(
            filter(self._is_varied, original.options.keys() - self._fixed)
        )
        optional = RANDOM_FAULT_OPTIONS | _LOAD | _TIMING | _BOOKKEEPING
        if kind not in (NODE_CRASH, DIVERGENCE, NOT_RECOVERED):
            optional |= RunOptions.named(strict_nodes=True).keys()
        self._optional = self._settings.union(optional)

    def _is_varied(self, name: str) -> bool:
        """Whether the system lets hunts vary an option. Any other one may be required for safety."""
        spec, system = self.test.spec, self.test.system
        without = replace(spec, options={n: v for n, v in spec.options.items() if n != name})
        for key, values in varied_options(system.variations, without).items():
            if self.catalog.option_key(key) == name and not isinstance(system, SelfManaged):
                return bool(values_for(without, key, values))
        return isinstance(system, DrawsOptions) and any(
            self.catalog.option_key(drawn) == name
            for seed in range(_SYSTEM_DRAWS)
            for drawn in draw_options(
                system, without, SettingChoices(Random(seed), spec.options)
            )
        )

    def settings(self, spec: TestSpec) -> list[str]:
        """Return the system's settings that a test may lose.

        The election timeout is not among them, because the faults were timed for it.
        """
        election_s = election_s_of(self.test.system, spec)
        without = {name: without_options(spec, [name]) for name in sorted(self._settings)}
        return [
            name
            for name, smaller in without.items()
            if name in spec.options
            and self.permits(smaller)
            and election_s_of(self.test.system, smaller) == election_s
        ]

    def permits(self, spec: TestSpec) -> bool:
        """Whether a test can run, and its failure would still be a bug."""
        original = self.test
        try:
            test = resolve(spec, self.catalog)
        except SplitbrainError:
            return False
        if not original.spec.options.keys() - spec.options.keys() <= self._optional:
            return False
        if _loses_data_at_restart(test) and not _loses_data_at_restart(original):
            return False
        fault_model = test.system.faults(spec).kinds
        if len(spec.nodes) < len(original.spec.nodes):
            limited = {f"start-{kind}" for kind in minority_kinds(fault_model) & test.named}
            sizes = [len(fault.targets) for fault in spec.schedule if fault.f in limited]
            if limited and 2 * max([1, *sizes]) >= len(spec.nodes):
                return False
        outside = original.named.difference(original.system.faults(original.spec).kinds)
        explanation = test.system.explain(test.spec, self._kind, None)
        return (
            test.named.difference(fault_model) <= outside
            and test.spec.level == original.spec.level
            and explanation in ("", self._explanation)
        )


def _loses_data_at_restart(test: Test) -> bool:
    return "restart" in test.spec.fault_names and not test.system.faults(test.spec).restarts
