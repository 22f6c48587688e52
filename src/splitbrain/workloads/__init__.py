"""Workloads, one file each: what clients do, what must hold, and how operations reach a system."""

from splitbrain.contracts.shared_options import ConsistencyOptions
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.workload import Workload
from splitbrain.errors import RequestError


def reject_unused_options(
    spec: TestSpec, workload: Workload, given: ConsistencyOptions
) -> None:
    """Raise RequestError if an option is meant for operations that the workload does not have."""
    if given.level is not None and workload.vocabulary != "txn":
        raise RequestError(f"--level is for transactions, and {spec.workload} has none")
    if given.read_from == "stale" and not workload.stale:
        raise RequestError(
            f"option read-from=stale: {spec.workload} reads no older versions; snapshot-reads and "
            "versioned do"
        )
