"""``--system patroni``: PostgreSQL under Patroni and etcd."""

import os

import pytest

import splitbrain as sb
from splitbrain.campaigns.hunt.outcomes.findings import HuntTotals
from splitbrain.campaigns.hunt.outcomes.observations import Observer
from splitbrain.campaigns.hunt.planning.configurations import Target
from splitbrain.results.runs import read_run
from splitbrain.runner.catalog import builtin
from splitbrain.runner.draws import possible_faults
from splitbrain.runner.resolve import resolve
from splitbrain.runner.specify import make_spec
from splitbrain.systems.patroni import faults

pytestmark = pytest.mark.processes

CLUSTER = {"workload": "register", "system": "patroni", "nodes": 3, "rate": 20, "seed": 1}
ASYNCHRONOUS = {"patroni.mode": "asynchronous"}
LASTING = ("pause-postgres", "pause-etcd", "kill-etcd", "pause-patroni", "kill-patroni")


def resolved(**settings):
    return resolve(make_spec(CLUSTER | settings, builtin()), builtin())


@pytest.fixture(autouse=True)
def _installed():
    try:
        resolved()
    except sb.NotInstalled as error:
        pytest.skip(str(error))


@pytest.fixture
def run_cluster(tmp_path):
    def run(**settings):
        return sb.run(**CLUSTER | settings, results_dir=tmp_path)

    return run


def faults_that_were(outcome, run):
    counts = run.result.checkers["earned"].stats["faults"]
    return {name for name in counts if counts[name][outcome]}


def failovers(run):
    return Observer().observation(resolved(), read_run(run.directory)).failovers


def test_a_crashed_primary_is_replaced_without_losing_writes(run_cluster):
    run = run_cluster(faults=[(1, None, "kill-postgres", "leader")], time_limit=3)
    assert run.valid, str(run)
    assert failovers(run) == 1


@pytest.mark.deep
@pytest.mark.usefixtures("network_namespaces")
def test_a_quorum_survives_faults_of_each_component_and_the_loss_of_etcd(run_cluster):
    options = {"patroni.mode": "quorum"}
    try:
        resolved(options=options)
    except sb.Unsupported as error:
        pytest.skip(str(error))
    schedule = [(1 + 2 * i, 2 + 2 * i, name, "n3") for i, name in enumerate(LASTING)]
    schedule.append((15, 45, "partition-etcd", "leader"))
    run = run_cluster(
        workload="append", on="netns", faults=schedule, time_limit=46, options=options
    )
    assert run.valid, str(run)
    assert faults_that_were("effective", run) == {*LASTING, "partition-etcd"}
    assert failovers(run) == 1


@pytest.mark.deep
@pytest.mark.usefixtures("network_namespaces")
def test_faults_that_do_nothing_are_not_confirmed(run_cluster, monkeypatch):
    if os.geteuid() != 0:
        pytest.skip("without root, the test runs in a process that is not patched")
    monkeypatch.setattr(faults, "FAULTS_FILE", "ignored.json")
    names = {"pause-postgres", "kill-patroni", "partition-etcd"}
    run = run_cluster(
        on="netns", faults=[(1, 2, name, "n2") for name in sorted(names)], time_limit=3
    )
    assert faults_that_were("no_effect", run) == names


@pytest.mark.deep
@pytest.mark.parametrize("mode", ["asynchronous", "synchronous"])
def test_a_primary_that_outlives_patroni_loses_only_asynchronous_commits(run_cluster, mode):
    run = run_cluster(
        workload="set",
        faults=[(1, 31, "pause-patroni", "leader")],
        time_limit=36,
        options={"patroni.mode": mode},
    )
    assert failovers(run) == 1
    if mode == "synchronous":
        assert run.valid, str(run)
    else:
        assert run.invalid, str(run)
        assert "patroni.mode=asynchronous" in run.cause


@pytest.mark.deep
def test_an_asynchronous_switchover_loses_nothing_and_is_no_failover(run_cluster):
    run = run_cluster(
        faults=[(1, None, "transfer", "leader")], time_limit=5, options=ASYNCHRONOUS
    )
    assert run.valid, str(run)
    assert faults_that_were("effective", run) == {"transfer"}
    assert failovers(run) == 0


@pytest.mark.deep
def test_patroni_may_restart_while_etcd_is_down(run_cluster):
    schedule = [(1, 2, "kill-patroni", "n3"), (1, 8, "kill-etcd", "all")]
    run = run_cluster(faults=schedule, time_limit=10)
    assert run.valid, str(run)


def test_asynchronous_mode_withstands_only_routine_operations():
    test = resolved(options=ASYNCHRONOUS)
    assert {*possible_faults(test.spec, builtin(), test.system)} == {
        "transfer",
        "checkpoint",
        "vacuum",
    }


@pytest.mark.usefixtures("network_namespaces")
def test_a_hunt_with_slow_failovers_begins_with_a_single_play():
    settings = {"system": "patroni", "on": "netns", "nemesis": "partition"}
    chooser = Target(("kv", "register"), settings, builtin()).chooser(1)
    first, second = (chooser.choose(number, HuntTotals()).goal for number in (1, 2))
    assert (first.workload, first.names, first.rounds) == ("register", ("divergent-log",), 1)
    assert second.strikes_leader


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"nodes": 1}, "needs a standby"),
        ({"options": {"replication": "asynchronous"}}, "use patroni.mode"),
        ({"options": {**ASYNCHRONOUS, "patroni.strict": True}}, "has no effect"),
        ({"options": {"patroni.mode": "quorum"}}, "requires Patroni 4"),
        ({"system": "postgres", "nemesis": "kill-etcd"}, "--system patroni"),
    ],
)
def test_settings_that_would_be_ignored_are_rejected(settings, message, monkeypatch):
    monkeypatch.setattr("splitbrain.systems.patroni.system._version", lambda _: "3.0.2")
    with pytest.raises((sb.RequestError, sb.Unsupported), match=message):
        resolved(**settings)
