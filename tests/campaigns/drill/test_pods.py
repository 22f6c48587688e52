"""The rules for scenarios on Kubernetes that need no cluster."""

import pytest

from splitbrain.campaigns.drill.form import MalformedDrill
from splitbrain.campaigns.drill.matrix import Catalogs, read_drill
from splitbrain.campaigns.drill.plan import shard_members

DRILL = """
[[scenario]]
name = "simulated"
workload = "register"
on = "sim"

[[scenario]]
name = "pods"
workload = "register"
system = "etcd"
on = "kubernetes"
context = "test"
namespace = "etcd"
selector = "app=etcd"
nemesis = ["partition", "delete"]
endpoints = %s
"""


@pytest.fixture
def read_without_kubectl(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", str(tmp_path))

    def read(endpoints):
        (tmp_path / "pods.toml").write_text(DRILL % endpoints)
        return read_drill(tmp_path / "pods.toml", Catalogs()).scenarios

    return read


def test_scenarios_on_pods_share_a_shard_and_are_skipped_without_kubectl(read_without_kubectl):
    scenarios = read_without_kubectl('"http://etcd"')
    assert ["kubectl" in scenario.missing for scenario in scenarios] == [False, True, True]
    assert [shard_members(scenarios, number, 3) for number in (1, 2, 3)] == [{0}, set(), {1, 2}]


@pytest.mark.parametrize("endpoints", ['"http://me:secret@etcd"', '["http://me:secret@etcd"]'])
def test_password_is_rejected_without_being_printed(read_without_kubectl, endpoints):
    with pytest.raises(MalformedDrill, match=r"pods\.toml:16: .*endpoints") as error:
        read_without_kubectl(endpoints)
    assert "secret" not in str(error.value)
