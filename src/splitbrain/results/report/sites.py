"""The section on a run's sites: latency at each, and the replicas and leaders of each region."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.topology import distance_ms, site_of
from splitbrain.history.history import History
from splitbrain.results.report.page import ReportData
from splitbrain.results.report.size_limits import NAME_MAX, cut, fit
from splitbrain.results.stored_result import Calls, Region, regions_of, sites_of
from splitbrain.results.text import clock, span

_FUNCTIONS_MAX = 6
_REGIONS_BUDGET = 60_000
_LEADERS_MAX = 5


def sites_section(data: ReportData) -> Mapping[str, Any] | None:
    """The template's data; None for a run without sites."""
    spec = data.spec
    if spec is None or not spec.topology:
        return None
    history = data.history if isinstance(data.history, History) else History(data.history)
    sites = sites_of(spec, history)
    if not sites:
        return None
    regions = regions_of(spec, history, data.events)
    functions = sorted({f for site in sites.values() for f in site.functions})
    shown_functions = functions[:_FUNCTIONS_MAX] if len(functions) > 1 else []
    rows, left_out = fit(
        [_region_row(spec, [*sites], region) for region in regions], _REGIONS_BUDGET
    )
    return {
        "apart": f"{distance_ms(spec, *spec.nodes[:2]):g} ms",
        "names": [*sites],
        "functions": [cut(f, NAME_MAX) for f in shown_functions],
        "rows": [
            {
                "site": name,
                "nodes": cut(", ".join(site.nodes), NAME_MAX),
                "calls": site,
                "took": [
                    _latency_text(site),
                    *(_latency_text(site.functions.get(f)) for f in shown_functions),
                ],
            }
            for name, site in sites.items()
        ],
        "regions": rows,
        "more_regions": left_out,
        "replicas_known": any(region.replicas for region in regions),
    }


def _latency_text(calls: Calls | None) -> str:
    """p50 and p99 as text; empty if nothing succeeded."""
    if calls is None or calls.p50_ms is None or calls.p99_ms is None:
        return ""
    return f"{span(calls.p50_ms * 1e6)} / {span(calls.p99_ms * 1e6)}"


def _region_row(spec: TestSpec, names: Sequence[str], region: Region) -> Mapping[str, Any]:
    """The nodes with a replica at each site, and whether each of them leads."""
    leader_texts = [
        f"{cut(leader.node, NAME_MAX)} from {clock(int(leader.at_s * 1e9))}"
        for leader in region.leaders
    ]
    replicas = region.replicas
    if not replicas and region.leader is not None:
        replicas = {site_of(spec, region.leader): (region.leader,)}
    return {
        "region": "" if region.region is None else f"region {region.region}",
        "replicas": [
            [(cut(node, NAME_MAX), node == region.leader) for node in replicas.get(name, ())]
            for name in names
        ],
        "led": ", ".join(leader_texts[-_LEADERS_MAX:]),
        "earlier": max(0, len(leader_texts) - _LEADERS_MAX),
    }
