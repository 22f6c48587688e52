"""``--stop-on-anomaly``, which stops a run at its first violation."""

import time
from types import SimpleNamespace

import pytest

import splitbrain as sb
from splitbrain.checkers.bands import phase_marks
from splitbrain.contracts.spec import TestSpec
from splitbrain.history.jsonl import JsonlWriter
from splitbrain.history.op import Op
from splitbrain.results.runs import read_run
from splitbrain.runner.catalog import builtin
from splitbrain.runner.resolve import resolve
from splitbrain.runner.specify import make_spec
from splitbrain.runner.stop_on_anomaly import StopOnAnomaly
from splitbrain.workloads.register import register
from tests.runs import run_stored


def test_simulation_stops_deterministically_at_the_first_violation(tmp_path):
    settings = {
        "workload": "register", "on": "sim", "bugs": ("ack-on-append",), "nemesis": "partition",
        "nemesis_interval": 1.0, "time_limit": 20.0, "seed": 2,
    }  # fmt: skip
    catalog = builtin()
    histories = []
    for _ in range(2):
        test = resolve(make_spec(settings, catalog), catalog)
        finished = run_stored(test, catalog, tmp_path, stop_on_anomaly=True)
        assert finished.verdict == "invalid"
        assert not finished.interrupted  # only a signal counts as an interruption
        histories.append(read_run(finished.directory).history)
    anomaly_ns = min(
        histories[0].at(anomaly.ops[-1]).time_ns for anomaly in finished.result.anomalies
    )
    end_ns = phase_marks(histories[0])["heal"]
    assert anomaly_ns < end_ns < anomaly_ns + 2e9
    assert histories[0] == histories[1]


def test_another_process_reads_the_history_as_it_grows(tmp_path):
    spec = TestSpec(workload="register", substrate="local")
    test = SimpleNamespace(spec=spec, workload=register(spec))
    steps = [
        (0, "invoke", "write", 1), (0, "ok", "write", 1),
        (0, "invoke", "write", 2), (0, "ok", "write", 2),
        (1, "invoke", "read", None), (1, "ok", "read", 1),
    ]  # fmt: skip
    with JsonlWriter(tmp_path / "history.jsonl") as writer:
        stopper = StopOnAnomaly(test, tmp_path, lambda _state, text: pytest.fail(text))
        for index, (process, kind, f, value) in enumerate(steps):
            assert not stopper(SimpleNamespace(has_anomaly=False, checked_s=1.0))
            writer.write(Op(index=index, process=process, type=kind, f=f, key="x", value=value))
            writer.flush()
        deadline = time.monotonic() + 60
        while (
            not (reason := stopper(SimpleNamespace(has_anomaly=False, checked_s=1.0)))
            and time.monotonic() < deadline
        ):
            time.sleep(0.05)
    stopper.close()
    assert reason == 'stopped by --stop-on-anomaly: key "x" is not linearizable'


STOPPING = {
    "on": "sim",
    "nodes": 3,
    "nemesis": "partition,kill",
    "nemesis_interval": 1.0,
    "seed": 2,
    "stop_on_anomaly": True,
}


def test_other_workloads_end_their_main_phase_and_still_read_everything(tmp_path):
    result = sb.run(
        "append", level="serializable", time_limit=120, results_dir=tmp_path, **STOPPING
    )
    assert result.invalid
    assert result.seconds < 100
    assert result.result.checkers["final-reads"].verdict == "valid"


@pytest.mark.deep
@pytest.mark.parametrize(
    "workload",
    [
        "append",
        "wr",
        "bank",
        "set",
        "txn-set",
        "queue",
        "lock",
        "long-fork",
        "write-skew",
        "monotonic",
        "mix",
        "snapshot-reads",
    ],
)
def test_unfinished_history_of_a_correct_system_does_not_stop_the_run(workload, tmp_path):
    result = sb.run(workload, time_limit=8, results_dir=tmp_path, **STOPPING)
    assert result.valid, str(result)
