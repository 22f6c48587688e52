"""Bundled systems and plugins on the pods of a real cluster."""

from pathlib import Path

import pytest

import splitbrain

pytestmark = pytest.mark.deep
PLUGIN = str(Path(__file__).with_name("redis_plugin.py"))
ONE_ROUND = {"sequence-rounds": 1}


@pytest.fixture
def run_on(cluster, tmp_path, monkeypatch):
    monkeypatch.setenv("KUBECONFIG", str(cluster.kubeconfig))

    def run(deployment, workload, *, time_limit=600, **settings):
        return splitbrain.run(
            workload,
            on="kubernetes",
            context=cluster.context,
            namespace=deployment.namespace,
            selector=deployment.selector,
            time_limit=time_limit,
            rate=20,
            seed=1,
            results_dir=tmp_path,
            **settings,
        )

    return run


def leaders_of(result):
    return [event["node"] for event in result.events if event["kind"] == "leader"]


def test_strict_patroni_is_linearizable_across_a_failover(strict_patroni, run_on):
    [old] = strict_patroni.primaries()
    result = run_on(
        strict_patroni,
        "register",
        system="patroni",
        endpoints="postgresql://app@postgres-primary/app",
        sequences=["deposed-leader"],
        options=ONE_ROUND,
    )
    assert result.verdict == "valid", str(result)
    first, *_, last = leaders_of(result)
    assert first == old != last
    assert last in strict_patroni.primaries()


def test_serializable_reads_of_etcd_are_stale(etcd, run_on):
    result = run_on(
        etcd,
        "register",
        system="etcd",
        endpoints="http://etcd-0,http://etcd-1,http://etcd-2",
        sequences=["deposed-leader"],
        options={**ONE_ROUND, "read-from": "eventual"},
    )
    assert result.verdict == "invalid", str(result)
    assert "serializable reads" in result.cause
    assert len(set(leaders_of(result))) > 1


def test_the_verdict_states_that_watchers_keep_their_connections(etcd, run_on):
    faults = {"nemesis": "pause", "nemesis_interval": 2, "time_limit": 8}
    result = run_on(etcd, "watch", system="etcd", endpoints="http://etcd-client", **faults)
    assert result.verdict == "valid", str(result)
    assert "reconnecting after faults" in str(result)


@splitbrain.sequence(needs=("kill", "delete"))
async def kill_and_delete(play):
    """Kills the only pod's server, and then deletes the pod."""
    [node] = play.nodes
    for fault in ("kill", "delete"):
        await play.writes(3, node)
        await play.inject(fault, node)
        await play.heal()


def test_redis_and_plugins_follow_the_pod_of_a_deployment(redis, run_on):
    faults = {"sequences": [kill_and_delete], "nemesis": "kill,delete", "options": ONE_ROUND}
    for system, address in (("redis", "redis://redis"), ("hashes", "redis:6379")):
        before = set(redis.pods())
        result = run_on(
            redis, "register", system=system, load=[PLUGIN], endpoints=address, **faults
        )
        assert result.verdict == "valid", str(result)
        assert set(leaders_of(result)) == set(result.spec.nodes)
        assert set(redis.pods()) != before
        assert (
            redis.kubectl("exec", "deployment/redis", "--", "redis-cli", "dbsize").strip()
            == "0"
        )

    with pytest.raises(splitbrain.Unsupported, match=r"kubernetes\.clients=direct"):
        run_on(redis, "register", system="tikv", endpoints="redis:6379")
