"""Shrinking reduces a run to a small one with the same anomaly, and writes it as a pytest file."""

import runpy

import pytest
from hypothesis import given
from hypothesis import strategies as st

from splitbrain.campaigns.shrink.execution import shrink_spec, write_small_run
from splitbrain.campaigns.shrink.search import Search, minimize
from splitbrain.campaigns.shrink.spec import tidy_spec
from splitbrain.contracts.spec import ScriptedOperation, TestSpec
from splitbrain.harness.generator.simulate import invocations
from splitbrain.harness.generator.threads import clients
from splitbrain.results.runs import read_run
from splitbrain.runner import catalog as catalogs
from splitbrain.runner.request import ARGUMENTS, run_trial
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
    assert small.diagnosis.needs == ("partition",)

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


@pytest.mark.parametrize("name", catalogs.builtin().workloads)
def test_tidy_script_of_every_workload_differs_only_in_the_names_of_its_numbers(name):
    workload = catalogs.make_workload(TestSpec(workload=name), catalogs.builtin())
    ops = invocations(clients(workload.generator), max_ops=80, concurrency=5)
    script = [ScriptedOperation(time_ns=0, f=op.f, key=op.key, value=op.value) for op in ops]
    if name == "watch":  # its writers are further workers
        script.append(ScriptedOperation(time_ns=0, f="write-many", value=[[3, None], [4, 10]]))
    tidy = tidy_spec(TestSpec(workload=name, operations=tuple(script))).operations
    pairs = {
        pair
        for old, new in zip(script, tidy, strict=True)
        for pair in zip(leaves_of(old), leaves_of(new), strict=True)
    }
    assert len(pairs) == len({old for old, _ in pairs}) == len({new for _, new in pairs})


def leaves_of(operation):
    """Return the keys and the values in an operation, each with its role."""
    if operation.f == "txn":
        steps = operation.value
        return [leaf for _, *step in steps for leaf in zip("kv", map(repr, step), strict=False)]
    values = operation.value if isinstance(operation.value, list) else [operation.value]
    return [("k", repr(operation.key)), *(("v", repr(value)) for value in values)]
