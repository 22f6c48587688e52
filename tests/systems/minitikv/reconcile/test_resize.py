"""A cluster grows from three stores to five and shrinks again, while clients run and nodes die."""

import pytest

from splitbrain.contracts.spec import TestSpec
from splitbrain.runner import catalog
from tests.runs import run_in_memory


@pytest.mark.deep
def test_bank_keeps_its_total_while_the_cluster_grows_and_shrinks():
    spec = TestSpec(
        workload="bank",
        substrate="sim",
        nodes=("n1", "n2", "n3", "n4", "n5"),
        nemesis=("resize", "kill"),
        options={"spares": 2, "regions": 6},
        time_limit_s=14,
        nemesis_interval_s=2,
        concurrency=4,
        seed=2,
    )
    run = run_in_memory(spec, catalog.builtin())
    assert run.result.verdict == "valid", run.result
    ends = [op.value for op in run.history if op.f == "start-resize" and "proof" in op.value]
    steps = [proof["observed"].split("; ") for end in ends for proof in end["proof"]]
    assert steps[:2] == [
        [
            "resized from 3 to 5 stores",
            "add store n4: the cluster has 3 of 5 stores",
            "add store n5: the cluster has 4 of 5 stores",
        ],
        [
            "resized from 5 to 3 stores",
            "drain store n5: the cluster has 5 stores, but needs only 3",
            "remove store n5: it no longer holds any data",
            "drain store n4: the cluster has 4 stores, but needs only 3",
            "remove store n4: it no longer holds any data",
        ],
    ]
    assert any(op.f == "start-kill" for op in run.history)
