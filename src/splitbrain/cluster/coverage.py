"""All coverage points of minitikv: rare states that its nodes and client report in simulations."""

from __future__ import annotations

from collections.abc import Mapping

from splitbrain.cluster.client import coverage as client
from splitbrain.cluster.mvcc import coverage as mvcc
from splitbrain.cluster.pd import coverage as pd
from splitbrain.cluster.raft import coverage as raft
from splitbrain.cluster.store import coverage as store
from splitbrain.env.coverage import CoveragePoint, collect_coverage_points

COVERAGE_POINTS: Mapping[str, CoveragePoint] = collect_coverage_points(
    raft, store, mvcc, pd, client
)
"""All coverage points by name, ordered by protocol layer."""
