"""All places of minitikv: the rare states that its cores and its client report in simulations."""

from __future__ import annotations

from collections.abc import Mapping

from splitbrain.cluster.client import coverage as client
from splitbrain.cluster.mvcc import coverage as mvcc
from splitbrain.cluster.pd import coverage as pd
from splitbrain.cluster.raft import coverage as raft
from splitbrain.cluster.store import coverage as store
from splitbrain.env.coverage import CoveragePoint, gathered

COVERAGE_POINTS: Mapping[str, CoveragePoint] = gathered(raft, store, mvcc, pd, client)
"""All places by name, in the order of the protocol's layers."""
