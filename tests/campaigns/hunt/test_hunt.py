"""How a hunt follows up on failures and stores its results, and a real hunt that finds a bug."""

from __future__ import annotations

import asyncio
import itertools
import json
import re
import shlex
import signal
import sys
from pathlib import Path
from typing import Any

import msgspec
import pytest

from splitbrain.campaigns.drill.matrix import Catalogs
from splitbrain.campaigns.hunt.execution import Hunt, HuntRequest
from splitbrain.campaigns.hunt.outcomes.findings import (
    HARNESS,
    HuntTotals,
    Tally,
    finding_of,
)
from splitbrain.campaigns.hunt.planning.configurations import ConfigurationChoice
from splitbrain.campaigns.hunt.selftest import hunt_each, selftest_exit
from splitbrain.campaigns.hunt.tracking.records import Records
from splitbrain.campaigns.hunt.workers.tasks import (
    LocalWorkers,
    Reply,
    Report,
    Run,
    RunTwice,
    Shrink,
    perform,
)
from splitbrain.campaigns.shrink import search
from splitbrain.campaigns.shrink.execution import SmallRun
from splitbrain.checkers.verdict import Anomaly, Result
from splitbrain.cluster.client.region_client import Background
from splitbrain.commands.hunt import Screen
from splitbrain.contracts.spec import TestSpec
from splitbrain.errors import RequestError
from splitbrain.results.findings import damage
from splitbrain.results.findings.confidence import Counts
from splitbrain.results.findings.damage import STUCK
from splitbrain.results.hunts import Cause, Finding, Shrunk
from splitbrain.runner.result import RunResult
from splitbrain.runner.run import BrokenRun
from splitbrain.substrates.sim.python.overload import Overloaded
from splitbrain.substrates.tools import procfs
from splitbrain.systems.minitikv.faults.failpoint import FailPoint
from splitbrain.systems.minitikv.garbage import GarbageCollector
from splitbrain.systems.minitikv.sessions import TxnSession
from splitbrain.systems.minitikv.system import MinitikvSystem

STALE = Cause("stale-read", "linearizable", "register")
FAILING = TestSpec(
    workload="register",
    substrate="sim",
    time_limit_s=5,
    nemesis=("partition",),
    nemesis_interval_s=1,
    bugs=("ack-on-append",),
    seed=2,
)


SMALL = Shrunk(
    spec=msgspec.structs.replace(FAILING, seed=77),
    faults=1,
    nodes=3,
    operations=4,
    tries=9,
    seconds=1,
)


def run_with(cause: Cause | None, task: Run | Report) -> RunResult | BrokenRun:
    """Return the result of a run that fails with the given cause."""
    if cause is not None and cause.checker == HARNESS:
        return BrokenRun.of(AssertionError(), "")
    result = Result(verdict="valid", summary="")
    if cause is not None and cause.kind in STUCK:
        result = Result(verdict="unknown", summary="", reason=cause.kind)
    elif cause is not None:
        anomalies = (Anomaly(kind=cause.kind, explanation=""),)
        part = Result(verdict="invalid", summary="", anomalies=anomalies)
        result = Result(verdict="invalid", summary="", checkers={cause.checker: part})
    return RunResult(
        spec=task.spec,
        directory=Path(f"of {task.spec.seed}") if task.store else None,
        result=result,
        sentence="",
        operations=1,
        seconds=10,
        repeat_command="",
        coverage={"leader-changed": 3, "never": 0},
        digest="d",
        details=(f"seed {task.spec.seed}",),
    )


class Scripted:
    """Fake workers whose runs fail with ``causes`` by seed, and reruns with ``repeat_cause``."""

    def __init__(
        self, causes: dict[int, Cause | None], repeat_cause: Cause | None = STALE
    ) -> None:
        self.causes, self.repeat_cause = causes, repeat_cause
        self.free = 1
        self.reply: Reply | None = None
        self.tasks: list[Run | Shrink | Report] = []

    def start(self, task: Run | Shrink | Report) -> None:
        self.tasks.append(task)
        cause = self.repeat_cause if task.store else self.causes.get(task.spec.seed)
        value: Any = SMALL if isinstance(task, Shrink) else run_with(cause, task)
        if isinstance(task, Report):
            value = SmallRun(
                shrunk=SMALL, finished=value, test=Path("test.py"), failed=1, tried=1
            )
        self.reply, self.free = Reply(task.number, value, processor_s=2), 0

    def replies(self, _timeout_s: float) -> list[Reply]:
        reply, self.reply, self.free = self.reply, None, 1
        return [reply] if reply else []

    def give_up(self) -> None:
        pass


class Watcher:
    def __init__(self) -> None:
        self.findings: list[Finding] = []
        self.errors: list[str] = []

    def progress(self, figures: Any) -> None:
        self.figures = figures

    def finding(self, finding: Finding) -> None:
        self.findings.append(finding)

    def complain(self, text: str) -> None:
        self.errors.append(text)


def hunt(
    directory: Path,
    workers: Any,
    *,
    seconds: int = 5,
    substrate: str = "sim",
    simulates_program: bool = False,
    watcher: Any = None,
    chooser: Any = None,
    nemesis: tuple[str, ...] = (),
    options: Any = (),
    **request_fields: Any,
) -> Any:
    """Run a hunt in which each run takes one second. The seeds are 1, 2, 3 and so on."""
    watcher = watcher or Watcher()
    now_s = [0]

    def configuration(choice: ConfigurationChoice) -> TestSpec:
        now_s[0] += choice.seed > 0
        seed = choice.seed and now_s[0]
        return TestSpec(
            workload="register",
            substrate=substrate,
            seed=seed,
            nemesis=nemesis,
            options=dict(options),
        )

    hunt_result = Hunt(
        HuntRequest(directory=directory, seconds=seconds, seed=1, **request_fields),
        configuration=configuration,
        workers=workers,
        reporter=watcher,
        catalogs=Catalogs(),
        stopped=lambda: False,
        chooser=chooser,
        simulates_program=simulates_program,
        clock=lambda: now_s[0],
    ).run()
    return hunt_result, watcher


def test_first_failure_of_a_cause_is_rerun_and_shrunk(tmp_path: Path) -> None:
    workers = Scripted({2: STALE, 4: STALE})
    hunt_result, watcher = hunt(tmp_path, workers)
    assert (hunt_result.exit_code, hunt_result.own.runs, hunt_result.own.simulated_s) == (
        1,
        5,
        50,
    )
    follow_ups = [task for task in workers.tasks if task.store or isinstance(task, Shrink)]
    assert list(map(type, follow_ups)) == [Run, Shrink, Report]
    (finding,) = watcher.findings
    assert (finding.rate, finding.identical) == (Counts(1, 1), True)
    assert (finding.small, finding.directory, finding.spec.seed) == (SMALL, "of 77", 2)
    assert finding.after_s == 4, "the CPU time of the runs so far"
    (stored_finding,) = Records(tmp_path).read().findings.values()
    assert finding.details == stored_finding.details == ("seed 77",), "from the shrunk run"
    assert (stored_finding.runs, stored_finding.small) == (2, SMALL)


def test_a_finding_is_printed_before_its_rerun_starts(tmp_path, capsys) -> None:
    class Printing(Scripted):
        def start(self, task):
            print(type(task).__name__, file=sys.stderr)
            super().start(task)

    hunt(tmp_path, Printing({1: STALE}), watcher=Screen(as_json=False), first=True)
    out, err = capsys.readouterr()
    order = re.findall(r"\b(Run|Shrink|Report|found)\b", err)
    assert (order, out) == (["Run", "found", "Run", "Shrink", "Report"], "")


class Slow(Scripted):
    """Fake workers on which the runs of one seed exceed the CPU limit, if they have that limit."""

    def __init__(self, slow_seed):
        super().__init__({})
        self.slow_seed = slow_seed

    def start(self, task):
        is_limited = isinstance(task, RunTwice) or not task.store
        if is_limited and task.spec.seed == self.slow_seed:
            value = BrokenRun.of(Overloaded("too slow"), "too slow")
        elif isinstance(task, RunTwice):
            value = f"seed {task.spec.seed} differs"
        else:
            super().start(task)
            return
        self.reply, self.free = Reply(task.number, value, processor_s=2), 0


def test_earlier_finding_that_exceeds_the_cpu_limit_is_still_reported(tmp_path):
    hunt(tmp_path, Scripted({2: STALE}))
    result, watcher = hunt(tmp_path, Slow(SMALL.spec.seed), simulates_program=True)
    assert result.exit_code == 1
    assert [(it.cause, it.gone) for it in watcher.findings] == [(STALE, "")]


def test_determinism_check_that_exceeds_the_cpu_limit_moves_to_another_seed(tmp_path):
    result, _ = hunt(tmp_path, Slow(1), simulates_program=True)
    assert result.nondeterminism == "seed 2 differs"


def test_next_hunt_retries_earlier_findings_first(tmp_path: Path) -> None:
    hunt(tmp_path, Scripted({2: STALE}))
    for still_fails in (True, False):
        workers = Scripted({77: STALE if still_fails else None})
        hunt_result, (watcher) = hunt(tmp_path, workers, seconds=1)
        assert workers.tasks[0].spec == SMALL.spec
        (finding,) = watcher.findings
        assert (finding.directory, finding.gone == "") == ("of 77", still_fails)
        assert hunt_result.exit_code == watcher.figures.findings == still_fails
    knowledge = Records(tmp_path).read()
    assert knowledge.runs == knowledge.places["leader-changed"].runs == 9 + 19 + 3, (
        "19 other seeds and 3 runs of the original test have passed"
    )
    assert knowledge.places.keys() == {"leader-changed"}


def test_summary_includes_the_totals_of_earlier_hunts(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    summaries = []
    for _ in range(2):
        hunt_result, _ = hunt(tmp_path, Scripted({}))
        Screen(as_json=False, verbose=True).end(
            HuntRequest(directory=tmp_path), hunt_result, ["leader-changed"]
        )
        summaries.append(capsys.readouterr().out)
    assert summaries[0].splitlines()[0] == summaries[1].splitlines()[0]
    assert "all hunts" not in summaries[0]
    assert f"all hunts in this directory: {2 * hunt_result.own.runs} runs" in summaries[1]


def test_finding_that_does_not_reproduce_is_kept_but_not_shrunk(tmp_path: Path) -> None:
    _, watcher = hunt(tmp_path, Scripted({3: STALE}, repeat_cause=None), first=True)
    (finding,) = watcher.findings
    assert (finding.rate, finding.small) == (Counts(0, 1), None)
    assert finding.details == ("seed 3",)


def test_stuck_cluster_is_rerun_with_a_longer_recovery_time(tmp_path: Path) -> None:
    stuck = Cause("no-progress", "earned", "register")
    workers = Scripted({3: stuck}, repeat_cause=stuck)
    hunt_result, watcher = hunt(tmp_path, workers, seconds=9, first=True)
    (finding,) = watcher.findings
    assert finding.spec.options == {"recovery-seconds": 120}
    assert (finding.rate.tried, finding.small, hunt_result.exit_code) == (1, None, 3)


def test_finding_on_real_nodes_reports_its_failure_rate(tmp_path: Path) -> None:
    workers = Scripted({3: STALE}, repeat_cause=STALE)
    _, watcher = hunt(
        tmp_path, workers, seconds=20, first=True, substrate="local", shrink=False
    )
    (finding,) = watcher.findings
    assert (finding.rate, finding.small) == (Counts(4, 4), None)
    assert all(task.store for task in workers.tasks)


def test_finding_on_real_nodes_is_gone_after_all_retries_pass(
    tmp_path: Path,
) -> None:
    hunt(tmp_path, Scripted({}, repeat_cause=STALE), seconds=20, first=True, substrate="local")
    workers = Scripted({}, repeat_cause=None)
    hunt_result, watcher = hunt(tmp_path, workers, seconds=20, substrate="local")
    (finding,) = watcher.findings
    assert (finding.gone != "", hunt_result.exit_code) == (True, 0)
    tries = [task.spec == finding.spec for task in workers.tasks]
    assert tries[:3] == [True] * 3, "enough after 4 failures in 4 repetitions"
    assert sum(tries) == 4, "this hunt's first configuration is the same spec"


@pytest.mark.parametrize("option", ["endpoints", "compose", "containers", "hosts"])
def test_hunt_does_not_touch_the_servers_of_an_earlier_hunt(tmp_path, option):
    for servers in ("old", "new"):
        workers = Scripted({})
        settings = {"substrate": "local", "options": {option: servers}}
        result, _ = hunt(tmp_path, workers, seconds=20, first=True, shrink=False, **settings)
        assert result.exit_code == 1
        assert {task.spec.options[option] for task in workers.tasks} == {servers}


def test_selftest_resumes_from_its_earlier_results(tmp_path: Path) -> None:
    broken = Cause("AssertionError", "harness", "register")
    causes_by_seed = {"easy": {1: STALE}, "hard": {1: broken}}
    hunted_bugs: list[str] = []

    def hunt_for(bug: str, request: HuntRequest) -> Any:
        hunted_bugs.append(bug)
        workers = Scripted(causes_by_seed[bug], repeat_cause=causes_by_seed[bug][1])
        ending = {"first": request.first, "past_errors": request.past_errors}
        return hunt(request.directory, workers, processor_s=10, **ending)[0]

    for limit_s, states in ((10, ["found", "missed"]), (20, ["found", "open"])):
        trials = hunt_each(
            causes_by_seed,
            tmp_path,
            limit_s=limit_s,
            seed=1,
            shrink=True,
            hunt=hunt_for,
            report=lambda _: None,
        )
        assert [trial.status for trial in trials] == states
    assert hunted_bugs == ["easy", "hard", "hard"]
    assert (trials[0].processor_s, selftest_exit(trials)) == (2, 3)


def test_unreadable_record_is_not_overwritten(tmp_path: Path, invoke: Any) -> None:
    file = tmp_path / "hunt.json"
    for text, words in (
        ('{"format": 99, "runs": {}}', "newer version of splitbrain"),
        ('{"format": 1, "runs": "many"}', "not a valid hunt record"),
        ("\x00" * 40, "not a valid hunt record"),
        ("[]", "not a valid hunt record"),
    ):
        file.write_text(text)
        result = invoke("hunt", "--minutes", "1", "--directory", tmp_path)
        assert (result.exit_code, words in result.output) == (2, True), result.output
        assert file.read_text() == text


def test_a_record_with_the_behaviors_of_an_earlier_version_is_continued(tmp_path) -> None:
    record = {"format": 1, "runs": 2, "behaviors": {"etcd": {"log": {"elected": {"runs": 2}}}}}
    (tmp_path / "hunt.json").write_text(json.dumps(record))
    assert hunt(tmp_path, Scripted({}))[0].total.runs == 7


def test_failure_to_save_is_reported_once(tmp_path: Path) -> None:
    class Damaging(Scripted):
        def start(self, task: Any) -> None:
            (tmp_path / "hunt.json").write_text("damaged")
            super().start(task)

    hunt_result, watcher = hunt(tmp_path, Damaging({}), seconds=40)
    assert (hunt_result.exit_code, len(watcher.errors)) == (4, 1)
    assert (tmp_path / "hunt.json").read_text() == "damaged"


@pytest.mark.parametrize(
    ("words", "code", "message"),
    [
        (("registr",), 2, "did you mean register"),
        (("--system", "redis", "--on", "sim"), 4, "redis"),
        (("--bug", "no-such"), 2, "unknown bug"),
        (("--minutes", "0"), 2, "0"),
        (("--minutes", "nan"), 2, "not a number"),
        (("--option", "kyes=3"), 2, "keys"),
        (("--nemesis", "kil"), 2, "did you mean kill"),
    ],
)
def test_invalid_arguments_are_rejected_before_the_hunt_starts(
    words: tuple[str, ...], code: int, message: str, invoke: Any, tmp_path: Path
) -> None:
    result = invoke("hunt", *words)
    assert (result.exit_code, message in result.output) == (code, True), result.output
    assert not (tmp_path / "store").exists()


def test_a_hunt_on_real_nodes_keeps_a_rate_of_zero(invoke: Any, monkeypatch: Any) -> None:
    rates = []

    def record_rate(self: Hunt) -> None:
        rates.append(self._configuration(ConfigurationChoice(1)).rate_hz)
        raise RequestError("stop before the first run")

    monkeypatch.setattr(Hunt, "run", record_rate)
    invoke("hunt", "register", "--on", "local", "--rate", "0")
    assert rates == [0]


def test_results_of_two_hunts_merge_in_either_order() -> None:
    def make_knowledge(runs: int, seed: int) -> HuntTotals:
        spec = TestSpec(workload="register", seed=seed)
        finding = Finding(cause=STALE, spec=spec, runs=runs, rate=Counts(0, runs))
        return HuntTotals(
            runs=runs,
            undecided={"budget": Tally(runs=1)},
            places={"p": Tally(runs=runs, configurations=(spec,))},
            findings={finding.key: finding},
        )

    for total in (
        make_knowledge(2, 1) + make_knowledge(3, 2),
        make_knowledge(3, 2) + make_knowledge(2, 1),
    ):
        (finding,) = total.findings.values()
        assert (total.runs, total.undecided["budget"].runs, total.places["p"].runs) == (5, 2, 5)
        assert (finding.runs, finding.spec.seed) == (5, 2)
    assert msgspec.convert(msgspec.to_builtins(total), HuntTotals) == total
    assert "worlds" in msgspec.to_builtins(total)["places"]["p"], "the key in hunt.json"


def failure_of(task: Run) -> Finding | None:
    return finding_of(perform(task, Catalogs()).value, task.spec)


def test_each_damage_in_a_run_has_its_own_explanation(monkeypatch) -> None:
    monkeypatch.setattr(MinitikvSystem, "explain", lambda self, spec, kind, *_: f"about {kind}")
    monkeypatch.setattr(damage, "_are_linked", lambda *_: False)
    reply = perform(Run(1, msgspec.structs.replace(FAILING, seed=4)), Catalogs())
    assert list(reply.evidence) == ["lost-write", "stale-read"]
    for kind, evidence in reply.evidence.items():
        assert f"  cause      likely, but not certain: about {kind}" in "\n".join(
            evidence.details
        )


def test_run_that_raises_an_error_is_a_finding() -> None:
    finding = failure_of(Run(1, TestSpec(workload="no-such", substrate="sim")))
    assert (finding.cause.kind, finding.cause.checker) == ("UnknownName", "harness")
    assert "no-such" in finding.sentence


async def crash(*_):
    raise AssertionError("a rollback after commit 7")


def crash_beside_background_work(start):
    def start_and_crash(self, work):
        start(self, crash())
        return start(self, work)

    return start_and_crash


def crash_in_a_forgotten_task(start):
    def start_and_forget(self, work):
        asyncio.get_running_loop().create_task(crash())
        return start(self, work)

    return start_and_forget


def crash_in_each_third_call(method):
    calls = itertools.count(1)
    return lambda *args, **kwargs: method(*args, **kwargs) if next(calls) % 3 else crash()


@pytest.mark.deep_except("*-runs", "*forgotten*", "TxnSession-*")
@pytest.mark.parametrize(
    ("owner", "method", "break_it", "origin", "store"),
    [
        (Background, "start", crash_beside_background_work, "test_hunt.crash", ""),
        (Background, "start", crash_beside_background_work, "test_hunt.crash", "runs"),
        (Background, "start", crash_in_a_forgotten_task, "test_hunt.crash", ""),
        (GarbageCollector, "round", lambda _: crash, "test_hunt.crash", ""),
        (TxnSession, "transact", crash_in_each_third_call, "the operation ", ""),
        (FailPoint, "start", lambda _: crash, "the operation start-failpoint", ""),
    ],
)
def test_uncaught_exception_is_a_finding_even_without_an_anomaly(
    owner, method, break_it, origin, store, tmp_path, monkeypatch
) -> None:
    spec = TestSpec(
        workload="bank",
        substrate="sim",
        time_limit_s=2,
        rate_hz=30,
        nemesis=("failpoint",),
        nemesis_interval_s=0.5,
        options={"gc-life-s": 3.0, "required-faults": "none"},
        seed=1,
    )
    task = Run(1, spec, store and str(tmp_path / store))
    assert failure_of(task) is None
    monkeypatch.setattr(owner, method, break_it(getattr(owner, method)))
    finding = failure_of(task)
    assert (finding.cause.checker, finding.cause.kind) == ("harness", "AssertionError")
    assert finding.sentence.startswith(f"AssertionError: a rollback after commit 7 in {origin}")
    assert finding.digest, "the digest is needed to compare a rerun"
    if store:
        assert finding.sentence in Path(finding.directory, "report.html").read_text()


def perform_with_one_seed(task: Any) -> Reply:
    search._RETRY_S = 0.0  # only in the worker process
    return perform(task, Catalogs())


class OneSeedWorkers(LocalWorkers):
    """Real workers that do not spend seconds on other seeds for each candidate that passes."""

    def start(self, task: Any) -> None:
        self.submit(task.number, perform_with_one_seed, task)


@pytest.mark.essential
def test_a_real_finding_has_a_report_and_repeats_exactly(tmp_path: Path, invoke: Any) -> None:
    spec = TestSpec(
        workload="bank",
        substrate="sim",
        nodes=("n1",),
        time_limit_s=0.5,
        bugs=("start-ts-cached",),
    )
    watcher = Watcher()
    with OneSeedWorkers(1) as workers:
        Hunt(
            HuntRequest(directory=tmp_path, seconds=200, first=True),
            configuration=lambda _: spec,
            workers=workers,
            reporter=watcher,
            catalogs=Catalogs(),
            stopped=lambda: False,
        ).run()
    assert all(finding.identical for finding in watcher.findings)
    (finding,) = (finding for finding in watcher.findings if finding.small is not None)
    assert finding.small.operations < 20
    assert (Path(finding.directory) / "report.html").exists()
    assert Path(finding.test).exists()
    assert "--bug start-ts-cached" in finding.command
    words = shlex.split(finding.short_command)[1:]
    assert invoke(*words).exit_code == 1
    old, new = (Path(it, "history.jsonl") for it in (finding.directory, "store/latest"))
    assert old.read_bytes() == new.read_bytes()
    assert json.loads(invoke(*words, "--seed", "5", "--dry-run").stdout)["seed"] == 5
    assert "--nodes cannot be used" in invoke(*words, "--nodes", "3").output


def test_signal_stops_the_hunt_and_its_workers(tool: Any, wait_for: Any) -> None:
    child = tool.start("hunt", "--jobs", 1, "--seed", 1, "--json")

    def children() -> list[procfs.Process]:
        return [process for process in procfs.processes() if process.parent == child.pid]

    wait_for(children, "a worker")
    workers = children()
    child.send_signal(signal.SIGTERM)
    out, err = child.communicate(timeout=60)
    row = json.loads(out)
    assert (row["interrupted"], row["exit"]) == (True, child.returncode), err
    assert not any(procfs.is_running(worker.pid, worker.start) for worker in workers)
    assert (tool.store / "hunt" / "index.html").exists()
