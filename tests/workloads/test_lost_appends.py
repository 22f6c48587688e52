"""At a strict level, appends that a failover has lost are reported as lost writes."""

import pytest

from splitbrain.contracts.spec import TestSpec
from splitbrain.history.history import History
from splitbrain.history.op import Op
from splitbrain.results.verdict_text import headline
from splitbrain.runner.catalog import builtin, parts_of
from splitbrain.runner.checking.evaluation import evaluate_run
from splitbrain.workloads.txn_keys import FINAL

SPEC = TestSpec(
    workload="append",
    substrate="local",
    nodes=("n1", "n2"),
    level="strong-serializable",
    timestamps=False,
)


@pytest.mark.parametrize(("last_read", "lost"), [([], 3), ([1, 2], 1)])
def test_each_lost_append_is_counted_once_and_a_late_one_is_not(last_read, lost):
    steps = [(0, "n1", [["append", key, value]]) for key in (0, 1) for value in (1, 2)]
    for at_s, values in ((1, []), (20, last_read)):
        steps += [(at_s, node, [["r", 0, values], ["r", 1, [2]]]) for node in SPEC.nodes]
    history = History(
        Op(
            process=0,
            type=kind,
            f="txn",
            value=micros,
            node=node,
            time_ns=at_s * 10**9,
            ext=FINAL if at_s else None,
        )
        for at_s, node, micros in steps
        for kind in ("invoke", "ok")
    )

    result = evaluate_run(parts_of(SPEC, builtin()), history)

    assert headline(result).startswith("lost write")
    assert result.stats["lost"] == lost
    assert sum(anomaly.kind == "lost-write" for anomaly in result.anomalies) == lost
