"""The runs of several workloads on one cluster."""

from __future__ import annotations

import os
import signal
import time
from pathlib import Path

import pytest
from msgspec.structs import replace

import splitbrain
from splitbrain.campaigns.drill.matrix import Catalogs
from splitbrain.campaigns.hunt.outcomes.findings import HuntTotals
from splitbrain.campaigns.hunt.outcomes.observations import Observer
from splitbrain.campaigns.hunt.planning.configurations import Target
from splitbrain.campaigns.hunt.workers.shared_runs import perform_shared
from splitbrain.campaigns.hunt.workers.tasks import Run
from splitbrain.env.signals import Signals
from splitbrain.errors import NotInstalled
from splitbrain.runner.shared_cluster import SharedCluster

pytestmark = pytest.mark.processes

OWN_SERVICE = Path(__file__).parents[3] / "examples/own_service/own_service.py"
DIGITS_ONLY = """
request = Client.request
Client.request = lambda self, method, key, body=None: request(
    self, method, "".join(filter(str.isdigit, key)), body
)
"""
ABORT_AT_PROBE = """
import http.server, os
parse = http.server.BaseHTTPRequestHandler.parse_request
http.server.BaseHTTPRequestHandler.parse_request = lambda self: (
    os.abort() if b"ya-" in self.raw_requestline else parse(self)
)
"""


def first_batch(workloads, catalogs, **settings):
    """Return the specs that a hunt runs on its first shared cluster."""
    settings = {"on": "local", "time_limit": 0.3, **settings}
    target = Target(workloads, settings, catalogs.of(settings.get("load", ())))
    chooser = target.chooser(1)
    choices = (chooser.choose(number, HuntTotals()) for number in range(1, 10))
    choice = next(each for each in choices if each.later)
    return [target.configuration(each) for each in (choice, *choice.later)]


def results_of(specs, catalogs, store):
    task = Run(1, specs[0], str(store), later=tuple(specs[1:]))
    reply = perform_shared(task, catalogs, signals=Signals(), observer=Observer())
    assert all(each.has_prefixed_keys == bool(specs[0].load) for each in reply.later)
    return [each.value for each in (reply, *reply.later)]


@pytest.mark.parametrize("ignores_prefixes", [False, True])
def test_a_plugin_shares_its_cluster_only_if_the_data_stays_apart(ignores_prefixes, tmp_path):
    plugin = tmp_path / "plugin.py"
    plugin.write_text(OWN_SERVICE.read_text() + DIGITS_ONLY * ignores_prefixes)
    (tmp_path / "server.py").write_bytes(OWN_SERVICE.with_name("server.py").read_bytes())
    catalogs = Catalogs()
    settings = {"system": "own-service", "load": (str(plugin),), "nodes": 1}
    specs = first_batch(["register", "own-kv"], catalogs, **settings)
    assert [(spec.workload, spec.concurrency) for spec in specs] == [
        ("own-kv", 10),
        ("register", 10),  # it uses the same keys as both other runs
        ("register", 2),
    ]
    plugin_again = replace(specs[0], seed=0)
    results = results_of([*specs, plugin_again], catalogs, tmp_path / "runs")
    assert [result.spec.seed for result in results] == [
        spec.seed for spec in specs[: 1 if ignores_prefixes else 3]
    ]
    assert not any(result.invalid for result in results)
    for result in results:
        assert f"splitbrain run {result.spec.workload} " in result.repeat_command
        assert (result.directory / "logs/n1.log").exists()
    assert len(list((tmp_path / "runs").glob("*/*/config"))) == 1  # only one run had nodes


@pytest.mark.deep
def test_a_crash_between_two_runs_is_reported(tmp_path):
    plugin = tmp_path / "plugin.py"
    plugin.write_text(OWN_SERVICE.read_text())
    (tmp_path / "server.py").write_text(
        ABORT_AT_PROBE + OWN_SERVICE.with_name("server.py").read_text()
    )
    catalogs = Catalogs()
    settings = {"system": "own-service", "load": (str(plugin),), "nodes": 1}
    # The second run waits this long for its first write.
    specs = first_batch(["register"], catalogs, **settings, options={"recovery-seconds": 10})
    first, second = results_of(specs, catalogs, tmp_path / "runs")
    assert not first.invalid
    assert "n1 crashed" in second.sentence
    assert (second.directory / "postmortem/nodes/n1/data.tar.gz").exists()
    assert not (first.directory / "data").exists()


@pytest.mark.deep
def test_a_crash_after_the_last_run_is_reported(tmp_path, monkeypatch):
    def crash(cluster, spec):
        node = cluster._testbed.node("n1")
        os.kill(node.host.pids()[0], signal.SIGABRT)
        while node.state().status == "running":
            time.sleep(0.01)
        return False

    monkeypatch.setattr(SharedCluster, "admit", crash)
    catalogs = Catalogs()
    settings = {"system": "own-service", "load": (str(OWN_SERVICE),), "nodes": 1}
    specs = first_batch(["register"], catalogs, **settings)
    (result,) = results_of(specs[:2], catalogs, tmp_path / "runs")
    assert "n1 crashed" in result.sentence
    assert splitbrain.check(result.directory, load=[OWN_SERVICE]).verdict == "invalid"


@pytest.mark.deep
@pytest.mark.parametrize(
    ("system", "nodes", "separate"),
    [
        ("postgres", 1, set()),
        ("postgres", 3, set()),
        ("mariadb", 1, set()),
        ("mongodb", 3, set()),
        ("redis", 1, set()),
        ("zookeeper", 3, set()),
        ("etcd", 3, {"watch"}),  # it changes the configuration of the servers
    ],
)
def test_the_workloads_of_a_database_share_one_cluster(system, nodes, separate, tmp_path):
    catalogs = Catalogs()
    # Otherwise, a separate workload may not be among the first that share a cluster.
    workloads = ["kv", "append", "set", *separate] if separate else []
    try:
        specs = first_batch(workloads, catalogs, system=system, nodes=nodes)
    except NotInstalled as error:
        pytest.skip(str(error))
    results = results_of(specs, catalogs, tmp_path)
    assert [result.sentence for result in results if result.invalid] == []
    assert all(result.operations for result in results)
    ran = {result.spec.workload for result in results}
    assert {spec.workload for spec in specs} - ran == separate
