"""An in-memory run is identical to a stored run of the same spec."""

import hashlib

import pytest
from msgspec.structs import replace

from splitbrain.checkers.runs.earned import OVERDUE
from splitbrain.cluster.coverage import COVERAGE_POINTS
from splitbrain.contracts.spec import TestSpec
from splitbrain.errors import Unsupported
from splitbrain.history.history import History
from splitbrain.results.runs import read_run
from splitbrain.runner import catalog as catalogs
from splitbrain.runner.checking.evaluation import evaluate_run
from splitbrain.substrates.sim.loop import Deadlock, SimLoop
from tests.runs import run_in_memory, run_stored


def test_history_and_verdict_match_those_of_a_stored_run(tmp_path):
    catalog = catalogs.builtin()
    spec = TestSpec(
        workload="append",
        substrate="sim",
        seed=3,
        time_limit_s=4,
        nemesis=("power", "partition"),
        nemesis_interval_s=0.5,
        bugs=("append-no-fsync",),
    )
    in_memory = run_in_memory(spec, catalog)
    stored = read_run(run_stored(spec, catalog, tmp_path).directory)
    history_bytes = (stored.path / "history.jsonl").read_bytes()
    assert in_memory.digest == hashlib.sha256(history_bytes).hexdigest()
    assert in_memory.history == stored.history
    assert in_memory.spec == stored.spec
    assert in_memory.faults == stored.faults
    assert in_memory.result.verdict == stored.result.verdict
    assert in_memory.result.anomalies == stored.result.anomalies


def test_only_simulations_run_in_memory():
    with pytest.raises(Unsupported, match="local"):
        run_in_memory(TestSpec(workload="register", substrate="local"), catalogs.builtin())


def test_coverage_is_counted_per_run():
    spec = TestSpec(workload="append", substrate="sim", seed=3, time_limit_s=2)
    first, second = (run_in_memory(spec, catalogs.builtin()).coverage for _ in range(2))
    assert first == second
    assert first["txn-write-conflict"]
    assert first.keys() <= COVERAGE_POINTS.keys()


def test_ctrl_c_is_not_masked_by_a_cleanup_error(monkeypatch):
    def interrupted(_loop, _main):
        try:
            raise KeyboardInterrupt
        finally:
            raise Deadlock("nothing is ready")

    monkeypatch.setattr(SimLoop, "run", interrupted)
    with pytest.raises(KeyboardInterrupt):
        run_in_memory(TestSpec(workload="register", substrate="sim"), catalogs.builtin())


@pytest.mark.parametrize(
    ("option", "reason"), [("require-recovery", "no-answer"), ("strict-nodes", None)]
)
def test_only_require_recovery_forbids_an_operation_that_never_completed(option, reason):
    catalog = catalogs.builtin()
    spec = TestSpec(
        workload="register",
        substrate="sim",
        nodes=("n1",),
        time_limit_s=1,
        options={option: True},
    )
    result = run_in_memory(spec, catalog)
    ops = list(result.history)
    reads = [op for op in ops if (op.f, op.type) == ("read", "ok")]
    read = reads[len(reads) // 2]
    ops[read.index] = replace(read, type="info", value=None, error=OVERDUE)
    # A process cannot continue after an unknown outcome.
    ops[read.index + 1 :] = [
        replace(op, process=op.process + spec.concurrency) if op.process == read.process else op
        for op in ops[read.index + 1 :]
    ]
    assert evaluate_run(catalogs.parts_of(result.spec, catalog), History(ops)).reason == reason
