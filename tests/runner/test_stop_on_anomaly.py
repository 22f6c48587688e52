"""``--stop-on-anomaly``, which stops a run at its first violation."""

import time
from contextlib import closing

import pytest

import splitbrain as sb
from splitbrain.checkers.bands import phase_marks
from splitbrain.contracts.spec import TestSpec
from splitbrain.history.jsonl import JsonlWriter
from splitbrain.history.op import Op
from splitbrain.results.runs import read_run
from splitbrain.runner.catalog import Parts, builtin, load, parts_of
from splitbrain.runner.checking.follower import Follower
from splitbrain.runner.checking.long_history import is_checked_in_parts
from splitbrain.runner.resolve import resolve
from splitbrain.runner.specify import make_spec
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
    parts = Parts(spec=spec, workload=register(spec), system=None, catalog=builtin())
    steps = [
        (0, "invoke", "write", 1), (0, "ok", "write", 1),
        (0, "invoke", "write", 2), (0, "ok", "write", 2),
        (1, "invoke", "read", None), (1, "ok", "read", 1),
    ]  # fmt: skip
    follower = Follower(parts, tmp_path, seeks_violation=True)
    with JsonlWriter(tmp_path / "history.jsonl") as writer, closing(follower):
        for index, (process, kind, f, value) in enumerate(steps):
            follower.poll(None)
            assert follower.violation is None
            writer.write(Op(index=index, process=process, type=kind, f=f, key="x", value=value))
            writer.flush()
        deadline = time.monotonic() + 60
        while follower.violation is None and time.monotonic() < deadline:
            time.sleep(0.05)
            follower.poll(None)
    assert follower.violation == 'key "x" is not linearizable'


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


PLUGIN = """
from msgspec.structs import replace
import splitbrain as sb

class Suspicious:
    split, prefixes, scope = "key", True, "key"  # the plugin's own attributes

    def check(self, history, options, budget):
        if history[-1].f == "phase" and history[-1].value["phase"] == "end":
            return sb.Result(verdict="valid", summary="finished")
        anomaly = sb.Anomaly(kind="unfinished", explanation="unfinished")
        return sb.Result(verdict="invalid", summary="unfinished", anomalies=(anomaly,))

@sb.checker_scope(split="key", prefixes=True)
class Declared(Suspicious):
    pass

class Inheriting(Declared):
    def __init__(self):
        self.limit = 1

class Overriding(Declared):
    def check(self, history, options, budget):
        return super().check(history, options, budget)

def workload(spec):
    base = sb.bundled("workload", "register")(spec)
    return replace(base, checkers={{**base.checkers, "totals": {checker}()}})

WORKLOADS = {{"custom": workload}}
"""


@pytest.mark.parametrize(
    ("checker", "has_promised"),
    [("Suspicious", False), ("Declared", True), ("Inheriting", True), ("Overriding", False)],
)
def test_plugin_stops_a_run_only_if_it_has_declared_so(tmp_path, checker, has_promised):
    plugin = tmp_path / f"{checker.lower()}.py"
    plugin.write_text(PLUGIN.format(checker=checker))
    settings = {"on": "sim", "nodes": 1, "time_limit": 1, "seed": 1, "stop_on_anomaly": True}
    result = sb.run("custom", load=plugin, results_dir=tmp_path, **settings)
    events = (result.directory / "events.jsonl").read_text()
    assert ("stopped by --stop-on-anomaly" in events) == has_promised
    assert ("need the finished history: totals" in events) != has_promised
    parts = parts_of(result.spec, load([str(plugin)], builtin()))
    assert is_checked_in_parts(parts) == has_promised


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
