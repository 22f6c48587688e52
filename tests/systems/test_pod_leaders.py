"""The leaders that are reported for pods."""

import asyncio

import splitbrain as sb
from splitbrain.contracts.deployment import new_deployment
from splitbrain.systems import pod_leaders


class Pods(sb.Deployment):
    async def term_of_pod(self, node):
        while self.terms[node] == "paused":  # noqa: ASYNC110 - polls
            await asyncio.sleep(0.001)
        return int(self.terms[node])


async def watch(terms):
    spec = sb.TestSpec(workload="register", nodes=tuple(terms))
    observer = new_deployment(Pods, spec=spec, system=sb.SystemUnderTest(), terms=terms)
    leaders = pod_leaders.PodLeaders(observer)
    await leaders.start()
    return leaders


def test_a_deposed_leader_is_listed_after_its_successor(monkeypatch):
    for name in ("_POLL_S", "_RETRY_S", "ROLE_TIMEOUT_S"):
        monkeypatch.setattr(pod_leaders, name, 0.005)

    async def main():
        terms = {"a": 1, "b": 0, "c": "an error"}
        leaders = await watch(terms)
        assert leaders.current() == ["a"]
        for change, expected in (
            ({"a": "paused"}, []),
            ({"b": 1}, ["b"]),
            ({"a": 1}, ["b", "a"]),
            ({"a": 2, "c": -1}, ["a", "b", "c"]),
            ({"a": 0, "b": "an error"}, []),
        ):
            terms |= change
            while leaders.current() != expected:  # noqa: ASYNC110 - polls
                await asyncio.sleep(0.001)
        await leaders.close()

    asyncio.run(asyncio.wait_for(main(), 60))


def test_a_multi_primary_cluster_has_no_leader():
    assert asyncio.run(watch({"a": 1, "b": 1})).current() == []
