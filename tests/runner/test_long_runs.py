"""Long runs from end to end, with limits so low that a few seconds count as long."""

import io
import json
import math
import pickle
import shutil
from itertools import product
from pathlib import Path
from random import Random

import pytest
from click.testing import CliRunner
from msgspec.structs import replace

import splitbrain as sb
from splitbrain.checkers.budget import Budget, BudgetExhausted
from splitbrain.checkers.compose import compose, merge
from splitbrain.checkers.early import early_anomaly
from splitbrain.checkers.observations import unchecked
from splitbrain.checkers.split import keys, parts, rounds, sampler
from splitbrain.checkers.workloads.durability import ledger_of
from splitbrain.cli import main
from splitbrain.harness import disk_ledger
from splitbrain.history import streaming
from splitbrain.results.export import export
from splitbrain.runner import catalog
from splitbrain.runner.checking import check, ways
from splitbrain.runner.checking.long_history import Splitting, splitting_of
from splitbrain.workloads import txn_rounds

PLUGIN = """
import asyncio
import splitbrain as sb

DATA, COUNT, AGES = {{}}, [0], {{}}

class Session:
    def __init__(self, node, timeout):
        self.node = node

    async def whole(self, micros):
        await asyncio.sleep(0)
        COUNT[0] += 1
        results = []
        for f, key, value in micros:
            age = AGES.setdefault(key, len(AGES))
            if f == "append":
                DATA.setdefault(key, []).append(value)
            else:
                is_lost = COUNT[0] > 400 and ({lost})
                value = [] if is_lost else DATA.get(key, [])[:]
            results.append([f, key, value])
        return results

class Memory(sb.SystemUnderTest):
    name, vocabularies, client = "memory", frozenset({{"txn"}}), Session

    class Deployment(sb.Deployment):
        def drop_namespace(self):
            pass

    def consistency(self, spec):
        return "read-committed"

SYSTEMS = {{"memory": Memory}}
"""


@pytest.fixture
def make_long(monkeypatch):
    def lower_limits():
        monkeypatch.setattr(streaming, "LONG_BYTES", 10_000)
        monkeypatch.setattr(ways, "SMALL_BYTES", 0)
        monkeypatch.setattr(ways, "estimated_bytes", lambda *_: math.inf)
        monkeypatch.setattr(parts, "BLOCK_EVENTS", 200)
        monkeypatch.setattr(sampler, "SAMPLE_MAX", 500)
        monkeypatch.setattr(txn_rounds, "TRANSACTIONS", 200)
        monkeypatch.setattr(txn_rounds, "has_rounds", lambda _: True)
        monkeypatch.setattr(keys, "BATCH_OPERATIONS", 200)
        monkeypatch.setattr(disk_ledger, "WRITES_FIRST", 50)
        monkeypatch.setattr(disk_ledger, "WRITES_MAX", 20)
        for name, size in {"ROUND_MIN": 100, "LOOKAHEAD": 20, "SEARCH_FROM": 300}.items():
            monkeypatch.setattr(rounds, name, size)

    return lower_limits


@pytest.fixture(scope="module", params=[(), ("ack-on-append",)], ids=["valid", "invalid"])
def whole(request, tmp_path_factory):
    settings = {"on": "sim", "nemesis": "partition", "time_limit": "20s", "seed": 1}
    settings["options"] = {"trigger-seconds": 0}
    return sb.run(
        "register", bugs=request.param, results_dir=tmp_path_factory.mktemp("runs"), **settings
    )


def test_run_gets_the_same_verdict_and_figures_in_parts(whole, make_long, tmp_path):
    make_long()
    split = sb.check(whole.directory, report=tmp_path / "checked.html")
    assert split.verdict == whole.verdict
    assert [it.explanation for it in split.anomalies] == [
        it.explanation for it in whole.anomalies
    ]
    for name in ("stats", "final-reads"):
        assert split.checkers[name] == whole.result.checkers[name]
    for figure in ("availability", "outage_s", "recovery_s"):
        first, second = (
            it.checkers["availability"].stats[figure] for it in (split, whole.result)
        )
        assert first == second
    assert CliRunner().invoke(main, ["report", str(whole.directory)]).exit_code == 0
    for page in (whole.report.read_text(), (tmp_path / "checked.html").read_text()):
        assert f"of its {whole.operations:,} operations" in page
        assert "could not be shown" not in page


def test_killed_run_is_checked_as_far_as_it_got(whole, make_long, tmp_path):
    make_long()
    file = shutil.copytree(whole.directory, tmp_path / "run") / "history.jsonl"
    data = file.read_bytes()
    file.write_bytes(data[: data.index(b"\n", len(data) * 3 // 4) - 1])
    result = sb.check(file.parent)
    assert (result.verdict, result.reason) == (
        ("unknown", "unfinished") if whole.valid else ("invalid", None)
    )


@pytest.mark.parametrize("format_", ["edn", "jsonl"])
def test_export_and_the_check_of_its_file(whole, make_long, tmp_path, format_):
    def exported(**options):
        export(whole.directory, text := io.StringIO(), format=format_, **options)
        return text.getvalue()

    expected = exported(), exported(key="3")
    make_long()
    assert (exported(), exported(key="3")) == expected
    (tmp_path / "file").write_text(expected[0])
    checked = CliRunner().invoke(main, ["check", str(tmp_path / "file"), "--model", "register"])
    assert checked.exit_code == whole.exit_code
    assert "cannot be checked in parts" not in checked.output


@pytest.mark.parametrize(
    ("megabytes", "model", "expected"),
    [
        (1, "register", ("whole",)),
        (60, "list-append", ("whole", "parts")),
        (60, "rw-register", ("parts", "whole")),
        (1000, "register", ("parts", "whole")),
    ],
)
def test_file_that_fits_in_memory_is_checked_whole(tmp_path, megabytes, model, expected):
    with (tmp_path / "file").open("wb") as file:
        file.truncate(megabytes << 20)
    assert ways.choose_ways(tmp_path / "file", 2 << 30, "jsonl", model) == expected


@pytest.mark.parametrize("is_raised", [True, False])
def test_parts_follow_if_the_whole_check_runs_out_of_memory(
    whole, monkeypatch, tmp_path, is_raised
):
    def exhaust(*_):
        if is_raised:
            raise BudgetExhausted("memory")
        return check.CheckedHistory(check.over_budget(BudgetExhausted("memory")), sb.History())

    monkeypatch.setattr(check, "choose_ways", lambda *_: ("whole", "parts"))
    monkeypatch.setattr(check, "_check_recorded_file", exhaust)
    export(whole.directory, tmp_path / "file", format="jsonl")
    result = sb.check(tmp_path / "file", model="register", budget_seconds=1e6)
    assert result.verdict == whole.verdict


def test_times_in_another_field_are_not_ignored(make_long, tmp_path):
    make_long()
    # By their times, the read and the write overlap.
    steps = [
        (0, "invoke", "write", 1),
        (0, "ok", "write", 4),
        (1, "invoke", "read", 2),
        (1, "ok", "read", 3),
    ]
    lines = [
        f"{{:process {process}, :type :{kind}, :f :{f}, :key 1, "
        f":value {1 if f == 'write' else 'nil'}, :timestamp {time}}}"
        for process, kind, f, time in steps
    ]
    (tmp_path / "file").write_text("\n".join(lines))
    result = sb.check(tmp_path / "file", model="register", format="edn", nil_reads="value")
    assert result.verdict == "valid"


def test_file_that_cannot_be_split_is_checked_whole(make_long, tmp_path):
    make_long()
    events = [{"process": 0, "type": it, "f": "read"} for it in ("invoke", "ok")] * 300
    arguments = ["check", str(tmp_path / "file"), "--model", "register"]
    (tmp_path / "file").write_text("\n".join(map(json.dumps, events)))
    checked = CliRunner().invoke(main, arguments)
    assert checked.exit_code == 0
    assert (
        "cannot be checked in parts, because its operations do not all have" in checked.output
    )
    events = [{**event, "key": 1} for event in [*events, events[-1]]]
    (tmp_path / "file").write_text("\n".join(map(json.dumps, events)))
    assert "file:601: process 0 completes read" in CliRunner().invoke(main, arguments).output


@pytest.mark.deep_except("False-*", "*second*")
@pytest.mark.parametrize(
    ("lost", "verdict"),
    [
        ("False", "valid"),
        ("age < 10", "invalid"),
        ("age < 10 and self.node == 'second'", "invalid"),
    ],
)
def test_late_loss_of_the_first_round_is_found(make_long, monkeypatch, tmp_path, lost, verdict):
    make_long()
    (tmp_path / "memory.py").write_text(PLUGIN.format(lost=lost))
    with monkeypatch.context() as patch:
        patch.delattr(Splitting, "check")  # the worker process must have done it
        result = sb.run(
            "append",
            system="memory",
            load=tmp_path / "memory.py",
            endpoints="first,second",
            rate=0,
            time_limit=2,
            results_dir=tmp_path,
            options={"catch-up-seconds": 0.3},
        )
    again = sb.check(result.directory, load=tmp_path / "memory.py")
    assert "rounds, each checked separately" in again.checkers["isolation"].summary
    for checked in (result.result, again):
        assert checked.verdict == verdict, checked.summary
        assert {anomaly.kind for anomaly in checked.anomalies} <= {"lost-write"}


@pytest.mark.parametrize(
    ("workload", "needs_memory"), [("register", False), ("set", False), ("bank", True)]
)
def test_dry_run_warns_about_the_disk_and_memory(workload, needs_memory):
    arguments = [
        "run",
        workload,
        "--on",
        "sim",
        "--rate",
        "0",
        "--time-limit",
        "9000d",
        "--dry-run",
    ]
    result = CliRunner().invoke(main, arguments)
    assert json.loads(result.stdout)["time_limit_s"] == 9000 * 86400
    assert "but the disk of" in result.stderr
    assert ("as much memory" in result.stderr) == needs_memory


def test_long_edn_file_notes_a_loss_that_nil_reads_hide(make_long, tmp_path):
    make_long()
    steps = [(f, key, 1) for key in range(100) for f in ("write", "read")] + [
        ("read", 0, "nil")
    ]
    lines = [
        f"{{:process 0, :type :{kind}, :f :{f}, :value [{key} {value}]}}"
        for f, key, value in steps
        for kind in ("invoke", "ok")
    ]
    (tmp_path / "file").write_text("\n".join(lines))
    result = sb.check(tmp_path / "file", model="register", independent=True)
    assert result.verdict == "valid"
    assert "the history is INVALID: key 0" in result.assumed[-1]


STORE = Path(__file__).with_name("memory_store.py")
SMALL_KEYS = {"ops-per-key-min": 20, "ops-per-key-max": 30}
WEAK = {"level": "serializable"}
OTHER_WORKLOADS = [
    ("set", SMALL_KEYS),
    *(
        pytest.param(*case, marks=pytest.mark.deep)
        for case in [
            ("bank", {}),
            ("predicate", {}),
            ("set", {**SMALL_KEYS, "linearizable": False}),
            ("register", {**SMALL_KEYS, "guarantee": "eventual", "converge-seconds": 0}),
            ("unique-ids", {}),
            ("bank", WEAK),
            ("predicate", WEAK),
            *product(
                ("txn-set", "queue", "lock", "long-fork", "write-skew", "monotonic"), ({}, WEAK)
            ),
        ]
    ),
]


def run_in_memory_store(directory, workload, options, endpoints, rate=1000, time_limit=1.5):
    return sb.run(
        workload,
        system="memory",
        load=shutil.copy(STORE, directory),
        endpoints=endpoints,
        rate=rate,
        time_limit=time_limit,
        seed=1,
        results_dir=directory,
        options={"catch-up-seconds": 0.2, **options},
    )


@pytest.mark.deep_except("set")
@pytest.mark.parametrize("workload", ["set", "bank", "predicate", "unique-ids"])
def test_other_workloads_find_a_late_loss(make_long, monkeypatch, tmp_path, workload):
    make_long()
    monkeypatch.delattr(Splitting, "check")  # the worker process must have done it
    options = SMALL_KEYS if workload == "set" else {}
    # The store loses its keys at call 500, which a slow machine must also reach.
    result = run_in_memory_store(
        tmp_path, workload, options, "forgetful", rate=300, time_limit=5
    )
    assert result.invalid
    assert f"of its {result.operations:,} operations" in result.report.read_text()
    assert "could not be shown" not in result.report.read_text()


def damaged(history, random):
    """Give some operations another outcome, or make a node return old results from some time on."""
    ends = [op for op in history if op.type == "ok"]
    chosen = random.choice(ends[-random.choice([30, len(ends)]) :])
    if (kind := random.randrange(4)) == 0:
        return {chosen.index: replace(chosen, type=random.choice(["fail", "info"]))}
    changed, first, nodes = {}, {}, random.choice([("a",), ("a", "b")])
    for op in ends:
        request = repr((op.f, op.key, history.at(history.invocation(op.index)).value))
        value = first.setdefault(request, op.value)
        is_affected = op.node in nodes and (kind > 1 or op.key == chosen.key)
        if op.index >= chosen.index and is_affected:
            changed[op.index] = (
                replace(op, type="info") if kind == 3 else replace(op, value=value)
            )
    return changed


@pytest.mark.parametrize(("workload", "options"), OTHER_WORKLOADS)
def test_other_workloads_get_the_same_verdict_in_parts(make_long, tmp_path, workload, options):
    make_long()
    run = run_in_memory_store(tmp_path, workload, options, "a,b")
    assert run.valid, run.sentence
    assert "could not be shown" not in run.report.read_text()
    splitting = splitting_of(
        catalog.parts_of(run.spec, catalog.load([str(STORE)], catalog.builtin()))
    )
    pickle.dumps(splitting)
    recorded = run.history
    for seed in range(25):
        history = recorded.with_ops(damaged(recorded, Random(seed)))
        whole = compose(splitting.checkers).check(history, {}, Budget())
        results = splitting.complete(splitting.begin(Budget()), [history], Budget()).results
        split = merge({name: results[name] for name in splitting.checkers})
        assert split.verdict == whole.verdict, (seed, split.summary, whole.summary)
        if whole.verdict == "valid":
            assert bool(unchecked(split)) == bool(unchecked(whole)), seed
        if whole.verdict != "invalid":
            prefix = history[: Random(seed).randrange(len(history))]
            may_lag = splitting.options["may-lag"]
            assert not early_anomaly(splitting.checkers, prefix, Budget(), may_lag=may_lag), (
                seed
            )
        if durability := getattr(splitting.checkers.get("durability"), "durability", None):
            on_disk = disk_ledger.DiskLedger(durability)
            for op in history:
                on_disk.observe(op)
            assert [*on_disk.reads_to_repeat()] == [
                *ledger_of(history, durability).reads_to_repeat()
            ]


@pytest.mark.parametrize("lost", [None, 0, 299])
@pytest.mark.parametrize(
    ("model", "write", "read"),
    [
        ("set", "add", "read"),
        ("g-set", "add", "read"),
        ("fifo-queue", "enqueue", "drain"),
        ("total-queue", "enqueue", "drain"),
    ],
)
def test_files_of_other_models_are_checked_by_key(
    make_long, tmp_path, model, write, read, lost
):
    make_long()
    steps = [(write, key, 7, 7) for key in range(300)]
    steps += [(read, key, None, [7] * (key != lost)) for key in range(300)]
    events = [
        {"process": 0, "type": kind, "f": f, "key": key, "value": value}
        for f, key, *values in steps
        for kind, value in zip(("invoke", "ok"), values, strict=True)
    ]
    (tmp_path / "file").write_text("\n".join(map(json.dumps, events)))
    result = sb.check(tmp_path / "file", model=model, report=tmp_path / "report.html")
    assert [anomaly.key for anomaly in result.anomalies] == [lost] * (lost is not None)
    assert result.anomalies or "3 parts, each checked separately" in result.summary


@pytest.mark.parametrize("is_long", [False, True])
def test_queues_that_were_never_read_are_reported(make_long, tmp_path, is_long):
    if is_long:
        make_long()
    steps = [("enqueue", 0), ("dequeue", 0), *(("enqueue", key) for key in range(1, 600))]
    events = [
        {"process": 0, "type": kind, "f": f, "key": key, "value": 7}
        for f, key in steps
        for kind in ("invoke", "ok")
    ]
    (tmp_path / "file").write_text("\n".join(map(json.dumps, events)))
    result = sb.check(tmp_path / "file", model="fifo-queue")
    assert result.verdict == "valid"
    assert unchecked(result)[0].startswith("599 of 600 keys")
