"""Searches for causes on fake nodes, whose bugs follow a seeded model."""

import random
from collections import Counter
from functools import cache
from itertools import count
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

import splitbrain as sb
from splitbrain.campaigns.shrink import execution, trials
from splitbrain.campaigns.shrink.candidates import Candidates
from splitbrain.campaigns.shrink.experiments import Experiments, key_of
from splitbrain.campaigns.shrink.promises import Promises
from splitbrain.campaigns.shrink.schedules import name_of, scope_of, started_faults
from splitbrain.campaigns.shrink.search import size_of
from splitbrain.campaigns.shrink.statement import diagnosis_of
from splitbrain.checkers.verdict import Anomaly, Result
from splitbrain.contracts.fault import Fault
from splitbrain.contracts.option import Option
from splitbrain.contracts.spec import ScheduledFault, ScriptedOperation, TestSpec
from splitbrain.env.signals import Signals
from splitbrain.errors import HostError
from splitbrain.history.history import History
from splitbrain.history.op import NEMESIS, Op
from splitbrain.results.findings.confidence import Counts
from splitbrain.results.findings.damage import damages_of
from splitbrain.results.findings.diagnosis import could_meet
from splitbrain.results.findings.identity import Identity
from splitbrain.results.findings.record import read_records
from splitbrain.results.runs import StoredRun
from splitbrain.runner import catalog as catalogs
from splitbrain.runner.resolve import resolve
from splitbrain.runner.result import RunResult


class Store(sb.SystemUnderTest):
    """Each of the options sync, quorum and acks is needed for a different kind of promise."""

    name = "store"
    client = staticmethod(lambda address, timeout_s: None)
    vocabularies = frozenset({"kv", "txn"})

    def faults(self, spec):
        kinds = [Fault.PARTITION, Fault.PAUSE]
        if "sync" in spec.options:
            kinds += [Fault.KILL, Fault.POWER]
        return sb.FaultModel(kinds)

    def consistency(self, spec):
        return "serializable" if "quorum" in spec.options else "read-committed"

    def explain(self, spec, kind, settings=None):
        return "" if "acks" in spec.options else "writes are not replicated"

    def draw_options(self, spec, choices):
        return dict.fromkeys(("sync", "quorum", "acks", "cache", "segment"), 1)

    def program(self, spec, node, links):
        return sb.Program(name="store", argv=("python3", "-m", "store"))

    class Deployment(sb.Deployment):
        async def is_leader(self, node):
            return False

        async def transfer_leader(self, leader, to):
            pass


OWN_OPTIONS = ("sync", "quorum", "acks", "cache", "segment", "undeclared")
CATALOG = replace(
    catalogs.builtin(),
    systems={"store": Store},
    options={
        **catalogs.builtin().options,
        **dict.fromkeys(OWN_OPTIONS, Option(words="A setting.")),
    },
)
SPEC = TestSpec(
    workload="register",
    system="store",
    nodes=("n1", "n2", "n3"),
    nemesis=("partition", "kill", "pause"),
    time_limit_s=12.0,
    options={**dict.fromkeys(OWN_OPTIONS, 1), "recovery-seconds": 120, "rotation": "storm"},
)
RECORDED = tuple(
    ScheduledFault(
        time_ns=(second + offset) * 10**9,
        f=f"{verb}-{name}",
        id=f"{name}-{second}",
        targets=targets,
        parameters={"leader": "n1", **parameters},
    )
    for second, name, targets, parameters in [
        (2, "kill", ("n1", "n2"), {}),
        (5, "partition", (), {"cut": [["n1", "n2"], ["n1", "n3"]]}),
        (8, "pause", ("n1",), {}),
    ]
    for offset, verb in enumerate(("start", "stop"))
)
FUNCTIONS = {30: "write", 95: "read"}
OPERATIONS = tuple(
    ScriptedOperation(
        time_ns=10**9 + n * 10**8, worker=n % 10, f=FUNCTIONS.get(n, "read"), key=n % 5 + 10
    )
    for n in range(100)
)


def history_of(spec, *, effective=True):
    def event(time_ns, f, value):
        return Op(time_ns=time_ns, process=NEMESIS, type="info", f=f, value=value)

    ops = [event(0, "phase", {"phase": "main"})]
    for fault in schedule_of(spec):
        value = {"id": fault.id, "targets": fault.targets, "parameters": fault.parameters}
        proof = [{"target": "n1", "effective": effective}]
        ops += [
            event(fault.time_ns, fault.f, {**value, **more}) for more in ({}, {"proof": proof})
        ]
    for each in spec.operations or OPERATIONS:
        fields = {"time_ns": each.time_ns, "process": each.worker, "f": each.f, "key": each.key}
        ops += [Op(type="invoke", **fields), Op(type="ok", **fields)]
    ops.append(event(max(op.time_ns for op in ops) + 1, "phase", {"phase": "heal"}))
    return History(sorted(ops, key=lambda op: op.time_ns))


def schedule_of(spec):
    return RECORDED if spec.nemesis else spec.schedule


def result_of(spec, kind, directory=None, *, effective=True):
    """A lost write's evidence is the only write, and the last read of its key."""
    history = history_of(spec, effective=effective)
    writes = [op for op in history if op.f == "write"]
    reads = [op for op in history if op.f == "read" and writes and op.key == writes[0].key]
    result = Result(verdict="valid", summary="")
    if kind == "no-progress":
        result = Result(verdict="unknown", summary="", reason=kind)
    elif kind and reads and reads[-1].time_ns > writes[0].time_ns:
        ops = tuple(op.index for op in (*writes, *reads[-2:]))
        anomaly = Anomaly(kind=kind, explanation="", ops=ops)
        result = Result(verdict="invalid", summary="", anomalies=(anomaly,))
    recording = StoredRun(path=directory, spec=spec, history=history, faults=schedule_of(spec))
    return RunResult(
        spec=spec, directory=directory, result=result, sentence="a verdict", operations=0,
        seconds=history[-1].time_ns / 1e9 + 3, repeat_command="", in_memory=recording,
    )  # fmt: skip


def has(spec, fault, *scopes):
    """Whether a test has this fault or a stronger one, on one of these sets of nodes."""
    return any(
        could_meet([fault], [name_of(each)])
        and (not scopes or scope_of([each], spec.nodes) in scopes)
        for each in started_faults(schedule_of(spec))
    )


LEADER = ("leader", "several")
BUGS = {
    "needs no fault": lambda spec: True,
    "needs a kill": lambda spec: has(spec, "kill"),
    "needs a graceful restart": lambda spec: has(spec, "restart"),
    "needs a partition of the leader": lambda spec: has(spec, "partition", *LEADER),
    "needs a pause of the leader": lambda spec: has(spec, "pause", *LEADER),
    "needs a kill of several nodes": lambda spec: has(spec, "kill", "several"),
    "needs a leader transfer": lambda spec: (
        has(spec, "transfer", *LEADER) or any(e.f == "start-transfer" for e in spec.schedule)
    ),
    "needs a graceful restart, and cache=1": lambda spec: (
        has(spec, "restart") and "cache" in spec.options
    ),
    "needs a partition and a graceful restart": lambda spec: (
        has(spec, "restart") and has(spec, "partition")
    ),
}


@cache
def candidates():
    first = result_of(resolve(SPEC, CATALOG).spec, "lost-write")
    lister, known = Candidates(first, Promises(first.spec, "lost-write", CATALOG)), {}

    def candidates_of(spec):
        if key_of(spec) not in known:
            known[key_of(spec)] = lister.of(spec, first, 10**11)
        return known[key_of(spec)]

    return first.spec, candidates_of


@pytest.mark.parametrize("has_existing_nodes", [False, True])
def test_existing_servers_get_no_kind_of_fault_that_the_run_did_not_have(has_existing_nodes):
    spec = resolve(SPEC, CATALOG).spec
    first = result_of(spec, "lost-write")
    lister = Candidates(first, Promises(spec, "lost-write", CATALOG))
    lister.has_existing_nodes = has_existing_nodes
    scheduled = replace(spec, nemesis=(), schedule=RECORDED)
    tests = [each.spec for each in lister.of(scheduled, first, 10**11)]
    kinds = {name_of(fault) for test in tests for fault in started_faults(test.schedule)}
    assert (kinds == set(SPEC.nemesis)) is has_existing_nodes


def claim_after(runs, has_bug, rate, seed):
    """Return the words of the statement before its counts, or None if it claims nothing."""
    chance, experiments = random.Random(seed), Experiments(*candidates(), attempts=5)
    for _ in range(runs):
        if (spec := experiments.propose(lambda _: True)) is None:
            break
        outcome = "failed" if has_bug(spec) and chance.random() < rate else "passed"
        experiments.record(spec, "other" if chance.random() < 0.05 else outcome)
    diagnosis = diagnosis_of(experiments)
    assert diagnosis.established != diagnosis.statement.startswith("not established: ")
    if not diagnosis.established:
        return None
    claim = diagnosis.statement.partition(":")[0]
    return claim.replace(" (a follower is enough)", "").replace(" of one node", "")


@pytest.mark.parametrize(
    ("rate", "runs", "right_min"),
    [(0.9, 30, 0.8), (0.7, 30, 0.6), (0.5, 60, 0.65), (0.3, 60, 0.25)],
)
def test_claims_are_mostly_established_and_hardly_ever_wrong(rate, runs, right_min):
    outcomes = Counter()
    for truth, has_bug in BUGS.items():
        for seed in range(20):
            claim = claim_after(runs, has_bug, rate, f"{truth} {seed}")
            is_right = claim and words(claim) <= words(truth) and truth.split()[2] in claim
            outcomes["right" if is_right else "wrong" if claim else "open"] += 1
    assert outcomes["right"] >= right_min * outcomes.total()
    assert outcomes["wrong"] <= 0.04 * outcomes.total()


def words(claim):
    return set(claim.replace(",", "").split())


@pytest.mark.parametrize("truth", BUGS)
def test_bug_that_always_occurs_gets_its_exact_cause(truth):
    assert words(claim_after(99, BUGS[truth], 1.0, 0)) == words(truth)


class Nodes:
    """Replaces ``run`` and the clock. ``kind_of`` returns what a run of a spec shows."""

    def __init__(self, monkeypatch, store, kind_of, *, effective=lambda spec: True):
        self.store, self.kind_of, self.effective = store, kind_of, effective
        self.now_s, self.runs, self.numbers = 0.0, [], count()
        monkeypatch.setattr(trials, "run", self.run)
        monkeypatch.setattr(trials, "time", SimpleNamespace(monotonic=lambda: self.now_s))
        monkeypatch.setattr(execution, "rewrite_report", lambda *_: None)

    def run(self, test, _catalog, *, on_directory, **_):
        directory = self.store / "register" / str(next(self.numbers))
        on_directory(directory)
        directory.mkdir(parents=True)
        spec = test.spec
        result = result_of(spec, self.kind_of(spec), directory, effective=self.effective(spec))
        self.now_s += min(result.seconds, spec.time_limit_s + 3)
        self.runs.append(result)
        return result

    def shrink(self, seconds, kind="lost-write", **arguments):
        directory = self.store / "register" / "first"
        directory.mkdir(parents=True)
        self.first = result_of(resolve(SPEC, CATALOG).spec, kind, directory)
        (damage,) = damages_of(self.first.result, self.first.history)
        return execution.shrink_on_nodes(
            self.first, Identity.of(damage), kind, CATALOG, self.store, seconds=seconds,
            **arguments,
        )  # fmt: skip


def loses_write_after_kill(spec):
    return "lost-write" if has(spec, "kill") and "cache" in spec.options else ""


def test_result_is_a_short_script_with_its_cause_and_the_rate_of_fresh_runs(
    tmp_path, monkeypatch
):
    nodes = Nodes(monkeypatch, tmp_path, loses_write_after_kill)
    small = nodes.shrink(3000, fixed=frozenset({"segment"}))
    assert small.diagnosis.statement == (
        "needs a kill of one node (a follower is enough), and cache=1: 4 of 4 runs failed, 0 of 3 "
        "with a graceful restart instead, and 0 of 3 with a pause instead; 5 of 5 runs of a "
        "smaller test failed, and 0 of 4 without cache=1"
    )
    assert (small.diagnosis.needs, small.diagnosis.unsettled) == (("kill",), ())
    assert (small.shrunk.faults, small.shrunk.operations) == (1, 2)
    assert all(set(OWN_OPTIONS) - {"cache"} <= run.spec.options.keys() for run in nodes.runs)
    assert {run.seed for run in nodes.runs} == {SPEC.seed}

    repeats = [run for run in nodes.runs if run.spec == small.finished.spec]
    assert repeats[0].directory == small.finished.directory
    assert small.rate == Counts(5, 5) == Counts(len(repeats) - 1, len(repeats) - 1)
    assert set(tmp_path.glob("register/*")) == {nodes.first.directory, small.test.parent}
    assert (tmp_path / "latest").resolve() == small.test.parent

    (own,), (original,) = map(read_records, (small.test.parent, nodes.first.directory))
    assert (own.rate, own.diagnosis) == (small.rate, small.diagnosis)
    assert (original.rate, original.diagnosis) == (Counts(), small.diagnosis)
    assert original.shrunk == f"../{small.test.parent.name}"
    assert own.original == f"../{nodes.first.directory.name}"


@pytest.mark.parametrize("obstacle", ["no effect", "other finding"])
def test_control_that_cannot_show_the_finding_establishes_nothing(
    obstacle, tmp_path, monkeypatch
):
    def is_hindered(spec, how):
        return obstacle == how and "start-restart" in {fault.f for fault in spec.schedule}

    nodes = Nodes(
        monkeypatch,
        tmp_path,
        lambda spec: (
            "stale-read" if is_hindered(spec, "other finding") else loses_write_after_kill(spec)
        ),
        effective=lambda spec: not is_hindered(spec, "no effect"),
    )
    diagnosis = nodes.shrink(600).diagnosis
    assert (diagnosis.established, diagnosis.needs) == (False, ())
    assert diagnosis.statement.startswith("not established: a kill of one follower is enough")
    assert diagnosis.unsettled == (
        "whether it fails with a graceful restart instead (no result)",
    )


def test_weaker_fault_that_failed_only_once_prevents_a_claim_but_is_not_returned(
    tmp_path, monkeypatch
):
    lucky_runs = iter(["lost-write"])

    def kind_of(spec):
        if has(spec, "kill"):
            return "lost-write"
        return next(lucky_runs, "") if has(spec, "restart") else ""

    small = Nodes(monkeypatch, tmp_path, kind_of).shrink(600)
    assert small.diagnosis.statement.startswith("not established: a graceful restart")
    assert "it failed once, but in 0 of 5 further runs" in small.diagnosis.statement
    assert small.diagnosis.statement.endswith(
        "the saved test is a stronger one with a kill, which fails more often"
    )
    assert has(small.finished.spec, "kill")
    assert small.rate == Counts(5, 5)


def test_stuck_cluster_keeps_its_recovery_time(tmp_path, monkeypatch):
    nodes = Nodes(monkeypatch, tmp_path, lambda spec: "no-progress" * has(spec, "partition"))
    small = nodes.shrink(600, "no-progress")
    assert small.diagnosis.needs == ("partition",)
    assert all(run.spec.options["recovery-seconds"] == 120 for run in nodes.runs)
    assert not any(run.spec.operations for run in nodes.runs)


@pytest.mark.parametrize("obstacle", ["never fails", "no time", "signal", "errors"])
def test_first_run_is_returned_if_no_other_run_fails(obstacle, tmp_path, monkeypatch):
    signals = Signals()

    def kind_of(_spec):
        signals.count += obstacle == "signal"
        if obstacle == "errors":
            raise HostError("the server did not start")
        return ""

    nodes = Nodes(monkeypatch, tmp_path, kind_of)
    seconds = 5 if obstacle == "no time" else 300
    small = nodes.shrink(seconds, signals=signals)
    assert list(tmp_path.glob("register/*")) == [nodes.first.directory] == [small.test.parent]
    assert (small.rate.failed, small.rate.tried > 0) == (0, obstacle == "never fails")
    assert small.diagnosis.statement.startswith("not established: ")
    assert ("the server did not start" in small.diagnosis.statement) == (obstacle == "errors")
    assert read_records(nodes.first.directory)[0].rate == small.rate
    assert nodes.now_s <= seconds
    assert obstacle != "signal" or len(nodes.runs) == 1


def shrink_simulation(monkeypatch, tmp_path, kind_of, **fields):
    """Save a simulated script with a power loss, of which each run shows ``kind_of`` its spec."""

    def run(test, _catalog, *, store):
        spec = getattr(test, "spec", test)
        return result_of(spec, kind_of(spec), store)

    monkeypatch.setattr(trials, "run", run)
    monkeypatch.setattr(execution, "run", run)
    power = tuple(
        replace(fault, f=fault.f.replace("kill", "power"), targets=("n1",))
        for fault in RECORDED[:2]
    )
    spec = replace(SPEC, substrate="sim", nemesis=(), schedule=power, operations=OPERATIONS)
    spec = replace(spec, **{"options": {"sync": 1, "acks": 1, "recovery-seconds": 0}, **fields})
    shrunk = size_of(result_of(spec, "lost-write"), spec)
    sought = Identity(symptoms=("stale-read",))
    return execution.write_small_run(shrunk, "lost-write", CATALOG, tmp_path, 60, sought=sought)


def test_weakest_simulation_is_saved_and_its_controls_need_no_final_phase(
    tmp_path, monkeypatch
):
    def kind_of(spec):
        return "lost-write" if has(spec, "power") or has(spec, "kill") else "no-progress"

    small = shrink_simulation(monkeypatch, tmp_path, kind_of)
    assert small.diagnosis.needs == ("kill",)
    assert has(small.finished.spec, "kill")
    assert small.shrunk.spec == small.finished.spec
    assert small.rate == Counts(5, 5)
    text = small.test.read_text()
    assert "start-power" not in text
    assert 'symptoms=["stale-read", "lost-write"]' in text


def test_rare_simulated_failure_states_its_seed_and_keeps_its_rate(tmp_path, monkeypatch):
    def kind_of(spec):
        return "lost-write" if spec.seed == SPEC.seed else ""

    options = {"acks": 1}
    small = shrink_simulation(
        monkeypatch, tmp_path, kind_of, schedule=(), operations=(), options=options
    )
    assert small.diagnosis.statement == (
        "needs no fault: it fails with its seed, and with 0 of 3 other seeds"
    )
    assert "failure_rate=(0, 3)" in small.test.read_text()
