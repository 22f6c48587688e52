"""``is_leader`` has no terms, so the order of the claims shows which leader is the newest."""

import asyncio
from types import SimpleNamespace

import splitbrain as sb
from splitbrain.contracts.deployment import new_deployment
from splitbrain.contracts.testbed import NodeState
from splitbrain.systems.deployment_calls import DeploymentCalls


def test_a_deposed_leader_comes_last_and_is_not_queried_while_it_is_paused():
    claims, statuses = {"n1"}, {"n1": "running", "n2": "running"}

    class Deployment(sb.Deployment):
        async def is_leader(self, node):
            assert statuses[node] == "running"
            return node in claims

    nodes = {
        name: SimpleNamespace(state=lambda name=name: NodeState(status=statuses[name]))
        for name in statuses
    }
    spec = sb.TestSpec(workload="register", substrate="local")
    testbed = SimpleNamespace(nodes=nodes)
    calls = DeploymentCalls(new_deployment(Deployment, spec=spec, testbed=testbed))
    assert asyncio.run(calls.leaders()) == ["n1"]
    statuses["n1"] = "paused"
    claims.add("n2")
    assert asyncio.run(calls.leaders()) == ["n2"]
    statuses["n1"] = "running"
    assert asyncio.run(calls.leaders()) == ["n2", "n1"]
