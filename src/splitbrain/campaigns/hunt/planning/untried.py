"""Compares what a hunt has tried with what applies to its target."""

from __future__ import annotations

from collections.abc import Mapping

from splitbrain.campaigns.hunt.outcomes.findings import HuntTotals
from splitbrain.campaigns.hunt.planning.chooser import ConfigurationChoice
from splitbrain.campaigns.hunt.planning.configurations import Target
from splitbrain.results.hunts import NOT_REACHED
from splitbrain.runner.catalog import Catalog, make_system
from splitbrain.runner.faults import faults_of


def untried(
    target: Target, totals: HuntTotals, skipped: Mapping[str, str], catalog: Catalog
) -> dict[str, dict[str, str]]:
    """Return the reason for each workload, fault and sequence that a hunt did not try.

    Args:
        skipped: the workloads that the hunt stopped using, with the reasons.
    """
    spec = target.configuration(ConfigurationChoice(0))
    nemeses = faults_of(spec, make_system(spec, catalog), catalog.families).nemeses
    faults = totals.tried.get("faults", {})
    groups = [
        name
        for name, fault in nemeses.items()
        if any(member.name in faults for member in fault.members)
    ]
    applicable_and_tried = {
        "workloads": (target.workloads, {*totals.tried.get("workloads", ())}),
        "faults": (target.faults, {*faults, *groups}),
        "sequences": (target.sequences, {*totals.sequences.get(spec.system, ())}),
    }
    left_out = target.left_out()
    for kind, (applicable, tried) in applicable_and_tried.items():
        reasons = dict.fromkeys(applicable, NOT_REACHED) | left_out[kind]
        left_out[kind] = {name: text for name, text in reasons.items() if name not in tried}
    left_out["workloads"] |= skipped
    return left_out
