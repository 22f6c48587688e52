"""A hunt on real nodes: its draws, its feedback, and how it shares the machine."""

import json
import re
import shutil
import sys
from pathlib import Path
from types import SimpleNamespace

import msgspec
import pytest

from splitbrain.campaigns.drill.matrix import Catalogs
from splitbrain.campaigns.hunt import cluster_workers, observations
from splitbrain.campaigns.hunt.configurations import Choice, Steering, Target
from splitbrain.campaigns.hunt.draws import Hints
from splitbrain.campaigns.hunt.feedback import Feedback, behaviors_of
from splitbrain.campaigns.hunt.findings import HARNESS, HuntTotals, by_cause
from splitbrain.campaigns.hunt.log_templates import pattern_of, template_of
from splitbrain.campaigns.hunt.observations import KINDS, Observation, Observer
from splitbrain.campaigns.hunt.records import Records, write_page
from splitbrain.campaigns.hunt.recovery_watch import RecoveryWatch
from splitbrain.campaigns.hunt.tasks import Reply, Run
from splitbrain.commands.hunt import Screen
from splitbrain.contracts.spec import TestSpec
from splitbrain.errors import RequestError
from splitbrain.harness.driver import Progress
from splitbrain.nemesis.events import Event, split_points
from splitbrain.results.hunts import Cause, Finding
from splitbrain.runner.catalog import builtin
from splitbrain.runner.resolve import resolve
from splitbrain.runner.run import Abandoned, BrokenRun
from tests.campaigns.hunt.test_hunt import STALE, Scripted, hunt, run_with

OWN_SERVICE = str(Path(__file__).parents[3] / "examples/own_service/own_service.py")
SPEC = TestSpec(workload="register", substrate="local")

# --- draws ----------------------------------------------------------------------------------------


def draws(count, **settings):
    target = Target([], {"on": "local", **settings}, builtin())
    return [target.configuration(Choice(seed)) for seed in range(count)]


def test_draws_vary_every_setting_within_the_fault_model():
    specs = draws(80)
    assert not any(resolve(spec, builtin()).outside for spec in specs)
    assert {len(spec.nemesis) for spec in specs} > {0, 1, 2, 3}
    for fault in ("kill", "power", "partition", "pause"):  # among more than 25 kinds
        assert sum(fault in spec.nemesis for spec in specs) > len(specs) / 8, fault
    assert {0, 100} < {spec.rate_hz for spec in specs if spec.nemesis}
    for name in ("workload", "nodes", "concurrency", "nemesis_interval_s", "time_limit_s"):
        assert len({getattr(spec, name) for spec in specs}) > 2, name
    for name in ("keys", "key-life", "txn-length", "rotation", "targets", "at", "shapes"):
        assert len({spec.options.get(name) for spec in specs}) > 2, name


def test_a_variation_keeps_the_faults_that_led_to_a_behavior():
    target = Target([], {"on": "local"}, builtin())
    near = msgspec.structs.replace(target.configuration(Choice(0)), nemesis=("pause",))
    specs = [target.configuration(Choice(seed, near)) for seed in range(30)]
    assert sum("pause" in spec.nemesis for spec in specs) > 18
    assert any(spec.nemesis != near.nemesis for spec in specs)


def test_faults_leave_a_slow_system_time_to_start():
    target = Target(["register"], {"on": "local", "nemesis": "kill"}, builtin())
    specs = [target.configuration(Choice(n, None, Hints(startup_s=20))) for n in range(10)]
    assert min(spec.nemesis_interval_s for spec in specs) >= 6


def test_writers_keep_working_until_every_watcher_is_served():
    if not shutil.which("etcd"):
        pytest.skip("etcd is not installed")
    specs = draws(30, system="etcd")
    rests = {spec.workload: spec.options.get("served-clients") for spec in specs}
    assert (rests["watch"], rests["register"]) == (None, "rest")


def test_a_driver_that_retries_often_loses_replies():
    if not shutil.which("etcd"):
        pytest.skip("etcd is not installed")
    for retries, counts in ((True, range(15, 30)), (False, range(8))):
        specs = draws(40, system="etcd", options={"driver-retries": retries})
        assert sum("lost-reply" in spec.nemesis for spec in specs) in counts


@pytest.mark.parametrize(
    ("system", "driver", "url"),
    [
        ("redis", "redis", "redis://127.0.0.1:1"),
        ("postgres", "psycopg", "postgresql://me@127.0.0.1:1/db"),
    ],
)
def test_existing_servers_get_only_client_faults(system, driver, url):
    pytest.importorskip(driver, reason=f"pip install 'splitbrain[{system}]'")
    specs = draws(20, system=system, endpoints=url)
    assert {fault for spec in specs for fault in spec.nemesis} <= {"lost-reply", "late-request"}
    assert not any(name.startswith(f"{system}.") for spec in specs for name in spec.options)
    assert len({spec.concurrency for spec in specs}) > 2


def test_the_error_of_a_target_is_not_hidden_by_unsupported_workloads():
    pytest.importorskip("aiormq", reason="pip install 'splitbrain[rabbitmq]'")
    with pytest.raises(RequestError, match="--endpoints"):
        draws(1, system="rabbitmq", endpoints="127.0.0.1:1")


def test_the_settings_of_the_user_stay_fixed():
    given = {"nodes": 4, "rate": 7.0, "time_limit": 9.0, "nemesis": "pause"}
    for spec in draws(20, **given, options={"keys": 2, "rotation": "storm"}):
        assert spec.nodes[:4] == ("n1", "n2", "n3", "n4")
        assert "n5" not in spec.nodes
        assert (spec.rate_hz, spec.time_limit_s, spec.nemesis) == (7, 9, ("pause",))
        assert (spec.options["keys"], spec.options["rotation"]) == (2, "storm")


def test_a_plugin_is_hunted_with_the_workloads_that_its_client_supports():
    catalog = Catalogs().of((OWN_SERVICE,))
    target = Target([], {"system": "own-service", "load": (OWN_SERVICE,)}, catalog)
    assert not target.simulated
    workloads = {target.configuration(Choice(seed)).workload for seed in range(40)}
    assert {"own-kv", "register"} <= workloads
    assert "append" not in workloads
    hints = Hints(skipped=frozenset(workloads - {"own-kv"}))
    assert target.configuration(Choice(1, None, hints)).workload == "own-kv"


# --- feedback -------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "lines",
    [
        (
            "2026-01-05 10:15:02.123 I | rafthttp: lost the connection with peer 8e9e05c5 (reader)",
            "2026-02-11 09:00:41.007 I | rafthttp: lost the connection with peer 91bc3c39 (writer)",
        ),
        (
            '2026-01-05 10:15:02 UTC [412] LOG:  restored log file "00000001" from archive',
            '2026-01-05 10:15:09 UTC [77] LOG:  restored log file "0000000A" from archive',
        ),
        (
            '{"t":{"$date":"2026-01-05"},"msg":"Starting rollback now","attr":{"id":1}}',
            '{"t":{"$date":"2026-01-06"},"msg":"Starting rollback now","attr":{"to":"n2"}}',
        ),
    ],
)
def test_lines_of_one_statement_share_a_template_whose_trigger_matches_them(lines):
    (template,) = set(map(template_of, lines))
    (point,) = split_points(f"log({pattern_of(template)})")
    assert all(re.search(Event.parse(point).pattern, line) for line in lines)


def totals_after(runs):
    """Return the totals of runs that each logged one line. A run's seed is its position."""
    totals = HuntTotals()
    for seed, line in enumerate(runs):
        spec = msgspec.structs.replace(SPEC, seed=seed, nemesis=("kill",))
        seen = Observation(behaviors={"log": frozenset({line})}, faults=2)
        totals += HuntTotals(runs=1) + behaviors_of(spec, seen, totals)
    return totals


def test_feedback_varies_the_run_with_a_rare_log_line():
    totals = totals_after(["saved a new checkpoint"] * 50 + ["truncated the log tail"] * 2)
    steering = Steering(1, Feedback(SPEC.system, KINDS))
    derived = [it for number in range(200) if (it := steering.choose(number, totals)).near]
    assert 40 < len(derived) < 80
    assert sum(choice.near.seed >= 50 for choice in derived) > 0.9 * len(derived)
    assert not any(choice.hints.trigger for choice in derived), "no line recurred within a run"
    unsteered = Steering(1, Feedback(SPEC.system, ()))
    assert not any(unsteered.choose(number, totals).near for number in range(50))


def test_an_expensive_run_is_not_varied():
    totals = totals_after(["saved a new checkpoint"] * 50 + ["truncated the log tail"] * 2)
    feedback = Feedback(SPEC.system, KINDS)
    for seed in range(52):
        cost_s = 60.0 if seed == 50 else 10.0
        feedback.learn(msgspec.structs.replace(SPEC, seed=seed), Observation(), cost_s)
    steering = Steering(1, feedback)
    seeds = {it.near.seed for n in range(200) if (it := steering.choose(n, totals)).near}
    assert seeds & {50, 51} == {51}


def test_only_a_line_in_several_periods_of_a_run_recurs(tmp_path, monkeypatch):
    (tmp_path / "logs").mkdir()
    observer, now_s = Observer(), 0.0
    observer.on_directory(tmp_path)
    monkeypatch.setattr(observations, "time", SimpleNamespace(monotonic=lambda: now_s))
    counts = dict.fromkeys(("ops", "ok", "fail", "info"), 0)
    for now_s in range(9):
        lines = ["served a request"] + ["started the server"] * (now_s == 0)
        lines += ["lost a peer"] * 5 * (now_s == 4) + ["won the election"] * (now_s % 3 == 1)
        with (tmp_path / "logs/n1.log").open("a") as log:
            log.write("\n".join(lines) + "\n")
        observer.progress(Progress(time_s=now_s, phase="main", faults=(), crashes=0, **counts))
    test = resolve(SPEC, builtin())
    run = SimpleNamespace(spec=test.spec, history=(), faults=(), events=())
    seen = observer.observation(test, run)
    assert seen.behaviors["log"] == {"served a request", "lost a peer", "won the election"}
    assert seen.recurring == {"won the election"}


def test_a_run_whose_line_recurred_is_repeated_once_with_faults_that_wait_for_the_line():
    totals = totals_after(["saved a new checkpoint"] * 50 + ["truncated the log tail"] * 2)
    target = Target([], {"on": "local", "nemesis": "kill"}, builtin())
    specs = (target.configuration(Choice(seed)) for seed in range(30))
    source = next(spec for spec in specs if spec.options["rotation"] == "chains")
    feedback = Feedback(SPEC.system, KINDS)
    feedback.learn(source, Observation(recurring=frozenset({"truncated the log tail"})), 1.0)
    steering = Steering(1, feedback)
    (choice,) = (it for n in range(200) if (it := steering.choose(n, totals)).hints.trigger)
    options = {**source.options, "at": "log(truncated +the +log +tail)"}
    options |= {"rotation": "turns", "moments": 0.5}
    assert target.configuration(choice) == msgspec.structs.replace(
        source, seed=choice.seed, options=options
    )
    fixed = Target([], {"on": "local", "options": {"at": "leader-change"}}, builtin())
    assert fixed.configuration(choice).options["at"] == "leader-change"


@pytest.mark.parametrize("has_worked", [False, True])
def test_a_workload_is_skipped_if_it_never_succeeds(has_worked):
    feedback = Feedback(SPEC.system, KINDS)
    blocked = [Observation(obstacle="timeout")] * 4
    notes = [feedback.learn(SPEC, it, 1.0) for it in [Observation()] * has_worked + blocked]
    assert feedback.hints().skipped == (set() if has_worked else {"register"})
    assert sum(map(bool, notes)) == (not has_worked)


def test_one_kind_of_anomaly_in_several_workloads_is_one_finding(capsys):
    def found(kind, workload):
        cause = Cause(kind, f"checker of {workload}", workload)
        return Finding(cause=cause, spec=SPEC, sentence="INVALID", directory=workload)

    findings = [
        found("stale-read", "kv"),
        found("lost-write", "kv"),
        found("stale-read", "set"),
    ]
    assert by_cause(findings) == ((findings[0], findings[2]), (findings[1],))
    screen = Screen(as_json=False)
    for finding in findings:
        screen.finding(finding)
    out = capsys.readouterr().out
    assert out.count("INVALID") == 2
    assert "set/report.html" in out


def test_the_page_lists_behaviors_as_text(tmp_path):
    records = Records(tmp_path)
    totals = records.add(totals_after(["<b>rare</b> line", "usual line", "usual line"]))
    write_page(records, records.read(), builtin(), Catalogs())
    page = records.page.read_text()
    assert totals.faults == 6
    assert "6 faults injected" in page
    assert page.index("&lt;b&gt;rare&lt;/b&gt; line") < page.index("usual line")


# --- overload -------------------------------------------------------------------------------------


class Crowded(Scripted):
    """Fake workers whose first run fails with ``cause``. Its rerun does so only if ``recurs``."""

    def __init__(self, cause, *, overloaded, recurs):
        super().__init__({})
        self.cause, self.overloaded, self.recurs = cause, overloaded, recurs

    def start(self, task):
        self.tasks.append(task)
        fails = task.spec.seed == 1 and (len(self.tasks) == 1 or self.recurs)
        seen = Observation(overloaded=self.overloaded and not task.alone)
        value = run_with(self.cause if fails else None, task)
        self.reply, self.free = Reply(task.number, value, 1, seen), 0


@pytest.mark.parametrize("recurs", [False, True])
@pytest.mark.parametrize(
    ("cause", "overloaded"),
    [(STALE, True), (Cause("AssertionError", HARNESS, "register"), False)],
)
def test_a_doubtful_failure_counts_only_if_it_recurs_alone(cause, overloaded, recurs, tmp_path):
    workers = Crowded(cause, overloaded=overloaded, recurs=recurs)
    result, _ = hunt(tmp_path, workers, seconds=12, substrate="local", shrink=False)
    assert (workers.tasks[1].spec.seed, workers.tasks[1].alone) == (1, True)
    assert [finding.cause.kind for finding in result.findings] == [cause.kind] * recurs
    assert result.own.undecided


def test_another_anomaly_in_a_rerun_is_a_finding_of_its_own(tmp_path):
    class Changing(Crowded):
        def start(self, task):
            super().start(task)
            self.cause = msgspec.structs.replace(STALE, kind="lost-write")

    workers = Changing(STALE, overloaded=False, recurs=True)
    result, _ = hunt(tmp_path, workers, seconds=30, substrate="local", shrink=False)
    failed = {finding.cause.kind: finding.failed for finding in result.findings}
    assert failed.keys() == {STALE.kind, "lost-write"}
    assert failed[STALE.kind] == 1


class Pool:
    """A worker pool whose tasks end when the test says so."""

    free = 1

    def __init__(self, _jobs):
        self.running, self.ended = [], []

    def submit(self, number, *_):
        self.running.append(number)

    def status(self, _number):
        return None

    def replies(self, _timeout_s):
        replies, self.ended = self.ended, []
        self.running = [n for n in self.running if n not in {it.number for it in replies}]
        return replies


def test_clusters_are_added_while_the_cpu_has_room(monkeypatch):
    monkeypatch.setattr(cluster_workers, "LocalWorkers", Pool)
    now_s = busy_s = 0.0
    workers = cluster_workers.ClusterWorkers(
        4, usage=lambda: (busy_s, now_s), clock=lambda: now_s
    )
    pool = workers._pool

    def free_after(seconds, load):
        nonlocal now_s, busy_s
        for _ in range(seconds):
            now_s, busy_s = now_s + 1, busy_s + load
            workers.replies(0)
        return workers.free

    workers.start(Run(1, SPEC))
    assert [free_after(1, 0.1), free_after(4, 0.9), free_after(4, 0.1)] == [0, 0, 1]
    workers.start(Run(2, SPEC, alone=True))
    assert (free_after(4, 0.1), pool.running) == (0, [1])
    pool.ended = [Reply(1, BrokenRun.of(Abandoned("ended by a second signal"), ""))]
    assert (workers.replies(0), pool.running) == ([], [1]), "its history is being checked"
    pool.ended = [Reply(1, None)]
    assert workers.replies(0) == [], "an aborted run is not a finding"
    assert (free_after(4, 0.1), pool.running) == (0, [2])


@pytest.mark.parametrize("is_excused", [False, True])
def test_only_an_unexplained_crash_ends_the_wait_for_recovery(is_excused, tmp_path):
    fault = {"id": "d1", "fault": "disk-error", "targets": ["n1"], "proof": []}
    crash = {"reason": "exit code 1", "disk_error": "Input/output error" * is_excused}
    rows = [
        {"process": 0, "type": "invoke", "f": "read"},
        *[{"process": -1, "type": "info", "f": "start-disk-error", "value": fault}] * 2,
        {"process": -1, "type": "info", "f": "node-crash", "node": "n1", "value": crash},
    ]
    lines = (json.dumps({"index": n, "time_ns": n, **row}) for n, row in enumerate(rows))
    (tmp_path / "history.jsonl").write_text("\n".join(lines) + "\n")
    watch, decisions = RecoveryWatch(1, ()), []
    for phase, time_s in (("main", 30), ("final", 50), ("final", 70)):
        counts = dict.fromkeys(("ops", "ok", "fail", "info", "crashes"), 1)
        state = Progress(time_s=time_s, phase=phase, faults=(), **counts)
        decisions.append(bool(watch.stop_reason(state, tmp_path)))
    assert decisions == [False, False, not is_excused]


# --- real processes -------------------------------------------------------------------------------


@pytest.mark.processes
def test_a_hunt_finds_the_stale_reads_of_a_plugin(tool):
    child = tool.start(
        *("hunt", "--load", OWN_SERVICE, "--system", "own-service", "--option", "stale=true"),
        *("--on", "local", "--time-limit", 2, "--jobs", 2, "--seed", 1),
        *("--first", "--no-shrink", "--stop-on-anomaly", "--json"),
    )
    out, err = child.communicate(timeout=200)
    row = json.loads(out)
    assert (child.returncode, row["substrate"]) == (1, "local"), err
    finding = row["findings"][0]
    assert "--option stale=true" in finding["command"]
    assert (tool.directory / finding["directory"] / "report.html").exists()
    assert row["processor_seconds"] > 0


@pytest.mark.processes
def test_a_hunt_on_endpoints_skips_a_workload_that_the_client_program_rejects(tool):
    (tool.directory / "client.py").write_text(
        "import json, sys\n"
        "for line in sys.stdin:\n"
        "    request = json.loads(line)['body']\n"
        "    kind = 'init_ok' if request['type'] == 'init' else 'error'\n"
        "    body = {'type': kind, 'code': 10, 'in_reply_to': request['msg_id']}\n"
        "    print(json.dumps({'src': 'n1', 'dest': 'c1', 'body': body}), flush=True)\n"
    )
    completed = tool.call(
        "hunt", "append", "--client-program", f"{sys.executable} client.py",
        "--endpoints", "unused", "--concurrency", 1, "--rate", 10, "--time-limit", 1,
        "--minutes", 0.15, timeout_s=100,
    )  # fmt: skip
    assert completed.returncode == 3, completed.stderr
    assert "testing client-program" in completed.stderr
    assert "skipping the workload append" in completed.stderr
    assert "1 run: vacuous" in completed.stdout
