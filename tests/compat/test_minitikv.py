"""Released minitikv names that only ``_compat`` provides."""

from __future__ import annotations

from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.topology import replicas_of
from splitbrain.data_access.documents import aggregated, changed
from splitbrain.systems.minitikv import OPTIONS, SYSTEMS, Minitikv
from splitbrain.systems.minitikv.places import PLACE_OPTIONS


def test_old_system_and_option_tables_exist() -> None:
    assert {"minitikv": Minitikv} == SYSTEMS
    assert {"pd", "spares"} == PLACE_OPTIONS.keys()
    assert {"slow-disks", "replicas", "retry", "gc-life-s"} <= OPTIONS.keys()


def test_replicas_of_uses_the_option_or_defaults_to_three() -> None:
    assert replicas_of(TestSpec(workload="append"), 4) == 3
    assert replicas_of(TestSpec(workload="append", options={"replicas": 2}), 4) == 2


def test_aggregations_and_updates_are_single_calls() -> None:
    assert aggregated([{"a": 1}, {"a": 2}], [{"$match": {"a": 2}}]) == [{"a": 2}]
    assert changed(None, {"_id": 1}, {"$inc": {"a": 2}}) == {"_id": 1, "a": 2}
