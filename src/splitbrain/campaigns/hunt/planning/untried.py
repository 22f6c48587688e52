"""Compares what a hunt has tried with what applies to its target."""

from __future__ import annotations

from collections.abc import Mapping

from splitbrain.campaigns.hunt.outcomes.findings import HuntTotals
from splitbrain.campaigns.hunt.planning.chooser import ConfigurationChoice
from splitbrain.campaigns.hunt.planning.configurations import Target
from splitbrain.results.hunts import NOT_REACHED


def faults_with(vocabulary: str) -> str:
    """Return the key in ``tried`` and ``left_out`` for the faults of one vocabulary."""
    return f"faults with {vocabulary}"


def untried(
    target: Target, totals: HuntTotals, skipped: Mapping[str, str]
) -> dict[str, dict[str, str]]:
    """Return the reason for each workload, fault and sequence that a hunt did not try.

    A fault that was tried is also listed for each vocabulary that never met it.

    Args:
        skipped: the workloads that the hunt stopped using, with the reasons.
    """

    def injected(kind: str) -> set[str]:
        names = set(totals.tried.get(kind, ()))
        return names | {
            name for name, members in target.fault_members.items() if members & names
        }

    system = target.configuration(ConfigurationChoice(0)).system
    applicable_and_tried = {
        "workloads": (target.workloads, {*totals.tried.get("workloads", ())}),
        "faults": (target.faults, injected("faults")),
        "sequences": (target.sequences, {*totals.sequences.get(system, ())}),
    }
    left_out = target.left_out()
    for kind, (applicable, tried) in applicable_and_tried.items():
        reasons = dict.fromkeys(applicable, NOT_REACHED) | left_out[kind]
        left_out[kind] = {name: text for name, text in reasons.items() if name not in tried}
    left_out["workloads"] |= skipped
    for vocabulary, faults in target.faults_by_vocabulary(skipped).items():
        kind = faults_with(vocabulary)
        unmet = injected("faults") - injected(kind)
        if names := [name for name in faults if name in unmet]:
            left_out[kind] = dict.fromkeys(names, NOT_REACHED)
    return left_out
