"""A role keeps its meaning while the leader cannot respond, and any other choice is reported."""

from types import SimpleNamespace

import pytest

import splitbrain as sb
from splitbrain.contracts.known_leaders import KnownLeaders
from splitbrain.contracts.testbed import NodeState

ISOLATE = ("partition", {"shape": "isolate-leader"})


@pytest.mark.parametrize(
    ("reported", "status", "leaders"),
    [
        ([], "paused", ["n3"]),
        (["n1"], "paused", ["n3", "n1"]),
        (["n1"], "running", ["n1"]),
        (["n2"], "paused", ["n2"]),
    ],
)
def test_leader_remains_until_another_node_replaces_it(reported, status, leaders):
    node = SimpleNamespace(state=lambda: NodeState(status=status))
    testbed, known = SimpleNamespace(node=lambda _: node), KnownLeaders()
    known.update("db", ["n3", "n1"], testbed)  # n1 has been deposed, but still claims to lead
    assert list(known.update("db", reported, testbed)) == leaders
    assert not known.update("another service", [], testbed)


@pytest.mark.deep
@pytest.mark.processes
def test_roles_refer_to_a_paused_leader(tmp_path):
    # No node can replace the leader, because all of them are paused.
    roles = [ISOLATE, ("kill", "follower"), ("kill", "leader")]
    faults = [(3, 5, "pause", "all"), *((3.5, 5, *fault) for fault in roles)]
    result = sb.run(
        "register", on="local", nodes=3, faults=faults, time_limit=6, results_dir=tmp_path
    )
    pause, *later = (fault for fault in result.faults if fault.f.startswith("start-"))
    leader = pause.parameters["leader"]
    struck = {}
    for fault in later:
        fallback = fault.parameters["fallback"]
        assert fallback["last_leader"] == leader
        struck[fallback["role"]] = (fault.targets or fault.parameters["cut"][0])[0]
    assert struck["isolate-leader"] == struck["leader"] == leader != struck["follower"]
    assert "no leader was known" not in str(result)


def test_verdict_names_the_node_that_was_struck_instead_of_the_leader():
    faults = [(3, 4, "pause", "leader"), (3.1, 4, *ISOLATE)]
    result = sb.run(
        "register",
        on="sim",
        nodes=3,
        faults=faults,
        time_limit=5,
        rate=20,
        seed=1,
        results_dir=None,
    )
    partition = next(fault for fault in result.faults if fault.f == "start-partition")
    assert "no leader was known for the partition fault (isolate-leader)" in str(result)
    assert f"struck {partition.parameters['cut'][0][0]} at random" in str(result)
