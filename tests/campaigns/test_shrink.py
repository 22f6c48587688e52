"""Shrinking reduces a run to a small one with the same anomaly, and writes it as a pytest file."""

import runpy

import pytest
from hypothesis import given
from hypothesis import strategies as st

from splitbrain.campaigns.shrink import search as shrink_nodes
from splitbrain.campaigns.shrink.execution import shrink_spec, write_small_run
from splitbrain.campaigns.shrink.search import Search, SearchOnNodes, minimize
from splitbrain.checkers.verdict import Anomaly, Result
from splitbrain.contracts.spec import ScheduledFault, ScriptedOperation, TestSpec
from splitbrain.history.history import History
from splitbrain.history.op import NEMESIS, Op
from splitbrain.results.runs import StoredRun, read_run
from splitbrain.runner import catalog as catalogs
from splitbrain.runner.request import ARGUMENTS, run_trial
from splitbrain.runner.result import RunResult
from tests.runs import run_in_memory


@given(st.sets(st.integers(0, 60), min_size=1, max_size=6), st.integers(61, 200))
def test_minimize_keeps_exactly_the_needed_items(needed, size):
    tests = []

    def holds(part):
        tests.append(part)
        return needed <= set(part)

    assert minimize(range(size), holds) == tuple(sorted(needed))
    assert len(tests) < 25 * (1 + len(needed)), "far fewer attempts than there are subsets"


@pytest.mark.deep
def test_anomaly_without_operations_can_be_shrunk(monkeypatch):
    monkeypatch.setattr(Search, "evidence", lambda search: ())
    spec = TestSpec(
        workload="snapshot-reads",
        substrate="sim",
        nodes=("n1", "n2", "n3"),
        bugs=("commit-ts-early",),
        options={"slow-appliers": "n2=5,n3=5"},
        time_limit_s=3,
        rate_hz=30,
    )
    catalog = catalogs.builtin()
    search = Search("unsafe-timestamp", lambda tried: run_in_memory(tried, catalog), 20, None)
    small = search.shrink(spec)
    assert small.nodes == len(small.spec.operations) == 1
    assert "slow-appliers" not in small.spec.options


@pytest.mark.deep
def test_lost_write_shrinks_to_a_short_pytest_file(tmp_path):
    """The generated test fails if and only if the system has the bug."""
    catalog = catalogs.builtin()
    specs = (
        TestSpec(
            workload="register",
            substrate="sim",
            nemesis=("partition",),
            time_limit_s=8,
            rate_hz=30,
            seed=seed,
            bugs=("ack-on-append",),
            options={"check": "replicas"},
        )
        for seed in range(1, 20)
    )
    run = next(run for run in (run_in_memory(spec, catalog) for spec in specs) if run.kinds)
    kind = run.kinds_in_order[0]
    shrunk = shrink_spec(run.spec, kind, catalog, seconds=60)
    assert shrunk.faults <= 2
    assert shrunk.nodes <= 3
    assert shrunk.operations <= 20
    small = write_small_run(shrunk, kind, catalog, tmp_path)
    assert small.finished.report.is_file()

    test = runpy.run_path(str(small.test))[small.test.stem]
    arguments = {}
    test(lambda workload, **words: arguments.update(words, workload=workload))
    arguments = {name: arguments[name] for name in arguments.keys() & ARGUMENTS}
    seed = arguments.pop("seed")
    repeated_run = run_trial(arguments, store=tmp_path, seed=seed)
    history = list(read_run(small.finished.directory).history)
    final = next(op.index for op in history if op.value == {"phase": "final"})
    assert list(repeated_run.history)[:final] == history[:final]
    assert kind in repeated_run.kinds
    fixed = run_trial({**arguments, "bugs": ()}, store=tmp_path, seed=seed)
    # A correct cluster may reject the script's only write, but it must serve the final phase.
    assert fixed.valid or fixed.reason == "vacuous", str(fixed)
    assert any(op.type == "ok" for op in list(fixed.history)[final:])
    assert "recovery-seconds" not in arguments.get("options", {})


class Nodes:
    """Fakes real nodes. With a partition and at least three nodes, every second run fails."""

    def __init__(self):
        self.runs = []

    def run(self, spec, _catalog, *, store, on_directory, progress):
        directory = store / "register" / str(len(self.runs))
        directory.mkdir(parents=True)
        on_directory(directory)
        ops = [Op(time_ns=0, process=NEMESIS, type="info", f="phase", value={"phase": "main"})]
        for fault in spec.schedule:
            value = {"id": fault.id, "parameters": fault.parameters}
            ops.append(
                Op(time_ns=fault.time_ns, process=NEMESIS, type="info", f=fault.f, value=value)
            )
        for operation in spec.operations:
            fields = {
                "time_ns": operation.time_ns,
                "process": operation.worker,
                "f": operation.f,
                "key": operation.key,
            }
            ops += [Op(type="invoke", **fields), Op(type="ok", **fields)]
        history = History(sorted(ops, key=lambda op: op.time_ns))
        evidence = tuple(op.index for op in history if op.f in ("lose", "find"))
        has_partition = "start-partition" in {fault.f for fault in spec.schedule}
        fails = (
            len(evidence) == 4
            and has_partition
            and len(spec.nodes) > 2
            and len(self.runs) % 2 == 0
        )
        anomaly = Anomaly(kind="lost-write", explanation="", ops=evidence)
        verdict = "invalid" if fails else "valid"
        result = Result(verdict=verdict, summary="", anomalies=(anomaly,) if fails else ())
        self.runs.append((spec, fails))
        recording = StoredRun(path=directory, spec=spec, history=history, faults=spec.schedule)
        return RunResult(
            spec=spec, directory=directory, result=result, sentence="", operations=0, seconds=1,
            again="", in_memory=recording,
        )  # fmt: skip


def test_on_real_nodes_only_the_smallest_run_is_kept_and_its_failures_are_counted(
    tmp_path, monkeypatch
):
    nodes = Nodes()
    monkeypatch.setattr(shrink_nodes, "run", nodes.run)
    functions = {30: "lose", 70: "find"}
    spec = TestSpec(
        workload="register",
        schedule=[
            ScheduledFault(time_ns=n * 10**9, f=f"{verb}-{word}", id=word)
            for n, verb, word in [
                (5, "start", "kill"),
                (6, "stop", "kill"),
                (8, "start", "partition"),
                (12, "start", "pause"),
            ]
        ],
        operations=[
            ScriptedOperation(
                time_ns=n * 10**8 + 10**10, worker=n % 10, f=functions.get(n, "read"), key=n % 4
            )
            for n in range(100)
        ],
    )
    search = SearchOnNodes("lost-write", None, tmp_path, 1e9, lambda _best: None, attempts=5)
    small = search.shrink(spec)
    search.count()
    assert (small.faults, small.nodes, small.operations) == (1, 3, 2)
    assert small.tries < 50
    failures = [fails for tested, fails in nodes.runs if tested == small.spec]
    assert (search.tried, search.failed) == (5, sum(failures)) == (len(failures), sum(failures))
    (directory,) = tmp_path.glob("register/*")
    assert directory == search.run.directory == (tmp_path / "latest").resolve()
