"""A hunt on real nodes: its draws, and how it shares the machine."""

import json
import shutil
import sys
from pathlib import Path

import msgspec
import pytest

from splitbrain.campaigns.drill.matrix import Catalogs
from splitbrain.campaigns.hunt.drawing.draws import Hints
from splitbrain.campaigns.hunt.outcomes.findings import HARNESS, HuntTotals
from splitbrain.campaigns.hunt.outcomes.observations import Observation
from splitbrain.campaigns.hunt.planning.configurations import ConfigurationChoice, Target
from splitbrain.campaigns.hunt.workers import cluster_workers
from splitbrain.campaigns.hunt.workers.heartbeat import Heartbeat
from splitbrain.campaigns.hunt.workers.tasks import Reply, Run
from splitbrain.campaigns.recovery_watch import RecoveryWatch
from splitbrain.contracts.spec import TestSpec
from splitbrain.errors import RequestError
from splitbrain.harness.driver import Progress
from splitbrain.results.hunts import Cause
from splitbrain.runner.catalog import builtin
from splitbrain.runner.resolve import resolve
from splitbrain.runner.run import Abandoned, BrokenRun
from tests.campaigns.hunt.test_hunt import STALE, Scripted, hunt, run_with

OWN_SERVICE = str(Path(__file__).parents[3] / "examples/own_service/own_service.py")
SPEC = TestSpec(workload="register", substrate="local")

# --- draws ----------------------------------------------------------------------------------------


def draws(count, **settings):
    target = Target([], {"on": "local", **settings}, builtin())
    return [target.configuration(ConfigurationChoice(seed)) for seed in range(count)]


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
    assert any("isolate-pd-leader" in spec.options.get("shapes", "") for spec in specs)


def test_faults_leave_a_slow_system_time_to_start():
    target = Target(["register"], {"on": "local", "nemesis": "kill"}, builtin())
    specs = [
        target.configuration(ConfigurationChoice(n, Hints(startup_s=20))) for n in range(10)
    ]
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
    pytest.importorskip(driver, reason=f"pip install {driver}")
    specs = draws(20, system=system, endpoints=url)
    assert {fault for spec in specs for fault in spec.nemesis} <= {"lost-reply", "late-request"}
    assert not any(name.startswith(f"{system}.") for spec in specs for name in spec.options)
    assert len({spec.concurrency for spec in specs}) > 2


def test_the_error_of_a_target_is_not_hidden_by_unsupported_workloads():
    pytest.importorskip("aiormq", reason="pip install aiormq")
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
    workloads = {target.configuration(ConfigurationChoice(seed)).workload for seed in range(40)}
    assert {"own-kv", "register"} <= workloads
    assert "append" not in workloads
    hints = Hints(skipped=frozenset(workloads - {"own-kv"}))
    assert target.configuration(ConfigurationChoice(1, hints)).workload == "own-kv"


@pytest.mark.parametrize("has_worked", [False, True])
def test_a_workload_is_skipped_if_it_never_succeeds(has_worked):
    chooser = Target(["register"], {"on": "local"}, builtin()).chooser(1)
    for seen in [Observation()] * has_worked + [Observation(obstacle="timeout")] * 4:
        chooser.learn(SPEC, None, seen, 1.0)
    assert chooser.choose(6, HuntTotals()).hints.skipped == (
        set() if has_worked else {"register"}
    )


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
    assert (workers.tasks[1].spec.seed, workers.tasks[1].alone) == (1, not overloaded)
    assert [finding.cause.kind for finding in result.findings] == [cause.kind] * recurs
    assert result.own.undecided


@pytest.mark.parametrize("recurs", [False, True])
def test_a_failure_with_prefixed_keys_counts_only_if_it_recurs_on_a_new_cluster(
    recurs, tmp_path
):
    class Sharing(Crowded):
        def start(self, task):
            super().start(task)
            self.reply = msgspec.structs.replace(
                self.reply, has_prefixed_keys=len(self.tasks) == 1
            )

    workers = Sharing(STALE, overloaded=False, recurs=recurs)
    result, _ = hunt(tmp_path, workers, seconds=12, substrate="local", shrink=False)
    assert bool(result.findings) == recurs
    assert result.own.undecided
    assert result.exit_code == (1 if recurs else 3)
    shared, alone = (task.spec for task in workers.tasks[:2])
    assert alone.seed == shared.seed
    assert alone.time_limit_s > shared.time_limit_s  # the failure may depend on the uptime


def test_another_anomaly_in_a_rerun_is_a_finding_of_its_own(tmp_path):
    class Changing(Crowded):
        def start(self, task):
            super().start(task)
            self.cause = msgspec.structs.replace(STALE, kind="lost-write")

    workers = Changing(STALE, overloaded=False, recurs=True)
    result, _ = hunt(tmp_path, workers, seconds=30, substrate="local", shrink=False)
    failed = {finding.cause.kind: finding.rate.failed for finding in result.findings}
    assert failed.keys() == {STALE.kind, "lost-write"}
    assert failed[STALE.kind] == 0


class Pool:
    """A worker pool whose tasks end when the test says so."""

    free = 1

    def __init__(self, _jobs):
        self.running, self.ended, self.heartbeats = [], [], {}

    def submit(self, number, *_):
        self.running.append(number)

    def status(self, number):
        return self.heartbeats.get(number)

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


@pytest.mark.parametrize(("rate_hz", "free"), [(0.0, [0, 0, 1, 0]), (100.0, [1, 0, 1, 0])])
def test_a_first_run_at_full_speed_gets_the_cpu_time_that_it_can_use(
    monkeypatch, rate_hz, free
):
    monkeypatch.setattr(cluster_workers, "LocalWorkers", Pool)
    monkeypatch.setattr(cluster_workers, "jobs_here", lambda *_, **__: 3)
    now_s = busy_s = 0.0
    workers = cluster_workers.ClusterWorkers(
        None, usage=lambda: (busy_s, now_s), clock=lambda: now_s
    )

    def free_in(phase, load):
        nonlocal now_s, busy_s
        workers._pool.heartbeats[1] = Heartbeat(phase)
        for _ in range(4):
            now_s, busy_s = now_s + 1, busy_s + load
            workers.replies(0)
        return workers.free

    workers.start(Run(1, TestSpec(workload="register", substrate="local", rate_hz=rate_hz)))
    assert free_in("start", 0.1) == 1
    workers.start(Run(2, TestSpec(workload="register", substrate="local")))
    phases = [("start", 0.1), ("main", 0.9), ("main", 0.1), ("final", 0.9)]
    assert [free_in(*phase) for phase in phases] == free


def test_a_waiting_cluster_is_reported_once_and_holds_up_no_run(monkeypatch):
    monkeypatch.setattr(cluster_workers, "LocalWorkers", Pool)
    monkeypatch.setattr(cluster_workers, "jobs_here", lambda *_, **__: 2)
    warnings = []
    workers = cluster_workers.ClusterWorkers(None, complain=warnings.append, clock=lambda: 0.0)
    waiting = Heartbeat("final", slow_recovery_s=11, unserved_nodes=("n2",))

    def free_after(number, heartbeat):
        workers._pool.heartbeats[number] = heartbeat
        workers.replies(0)
        return workers.free

    workers.start(Run(1, SPEC))
    assert [free_after(1, Heartbeat(phase)) for phase in ("start", "main")] == [0, 1]
    workers.start(Run(2, SPEC))
    assert [free_after(2, it) for it in (Heartbeat("main"), waiting, waiting)] == [0, 1, 1]
    (warning,) = warnings
    assert "clients of n2" in warning
    workers.start(Run(3, SPEC, alone=True))
    assert (free_after(1, waiting), workers._pool.running) == (0, [1, 2, 3])
    assert free_after(3, waiting) == 1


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
        *("hunt", "--load", OWN_SERVICE, "--system", "own-service"),
        *("--option", "own-service.stale=true"),
        *("--on", "local", "--time-limit", 2, "--jobs", 2, "--seed", 1),
        *("--first", "--no-shrink", "--stop-on-anomaly", "--json"),
    )
    out, err = child.communicate(timeout=200)
    row = json.loads(out)
    assert (child.returncode, row["substrate"]) == (1, "local"), err
    finding = row["findings"][0]
    assert "--option own-service.stale=true" in finding["command"]
    assert (tool.directory / finding["directory"] / "report.html").exists()
    assert row["processor_seconds"] > 0


@pytest.mark.deep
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
    assert "had no verdict: too few operations succeeded" in completed.stdout
