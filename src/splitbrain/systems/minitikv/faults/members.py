"""Raft membership changes, requested directly rather than through a placement driver.

A placement driver would make only one change at a time. This fault requests the next change without
waiting for the previous one, and another injection may concurrently request different members. The
leader must reject overlapping changes.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence, Set
from typing import Any

from splitbrain.contracts.fault import Injection, Proof
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.system import SystemUnderTest
from splitbrain.env.random import Stream
from splitbrain.systems.minitikv.faults import cluster_view
from splitbrain.systems.minitikv.faults.base import NEW_MEMBERS, RegionFault
from splitbrain.systems.minitikv.faults.cluster_view import Region
from splitbrain.systems.minitikv.node_roles import has_pd

_FIRST_ID = 1001
"""The first id for new peers, which is larger than any id in the initial cluster."""
_ROUNDS, _ROUND_T = 32, 0.5
"""The number of rounds, and the length of each in election timeouts.

A joint change takes three rounds: learners join, the voters change, and the old voters leave. The
joint configuration lasts for one round, during which a new leader may be elected.
"""
_JOINT_PROBABILITY = 0.7
_JOINT_ROLES = frozenset({"incoming_voter", "demoting_voter"})

Step = tuple[bool, list[list[Any]]]
"""A request: whether it is a joint change, and the changes."""


def steps(
    roles: Mapping[str, str], voters: Set[str], leader: str, first_id: int, *, joint: bool
) -> Iterator[Step]:
    """Yield the requests that can be made now to move toward the given set of voters.

    Args:
        roles: the role of each existing peer, by node.
        voters: the desired final set of voters.
        leader: the current leader, which cannot remove itself.
        first_id: the id of the next new peer.
        joint: whether to replace the voters in one joint change. New voters then join as learners
            first.

    >>> roles = {"n1": "voter", "n2": "voter"}
    >>> list(steps(roles, {"n1", "n3"}, "n1", 7, joint=False))
    [(False, [['add', 'n3', 7]]), (False, [['remove', 'n2', 0]])]
    >>> list(steps({**roles, "n3": "learner"}, {"n1", "n3"}, "n1", 8, joint=True))
    [(True, [['add', 'n3', 0], ['learn', 'n2', 0]])]
    """
    if _JOINT_ROLES.intersection(roles.values()):
        yield True, []  # leave the joint configuration
        return
    missing_voters = sorted(voters - roles.keys())
    kind = "learn" if joint else "add"
    yield from ((False, [[kind, node, first_id + n]]) for n, node in enumerate(missing_voters))
    learners = [node for node, role in sorted(roles.items()) if role == "learner"]
    yield from ((False, [["remove", node, 0]]) for node in learners if node not in voters)
    promotions = [["add", node, 0] for node in learners if node in voters]
    leaving_voters = [
        node for node, role in sorted(roles.items()) if role == "voter" and node not in voters
    ]
    if joint and not missing_voters and (promotions or leaving_voters):
        demotions = [["learn", node, 0] for node in leaving_voters if node != leader]
        yield True, promotions + demotions
    elif not joint:
        yield from ((False, [change]) for change in promotions)
        yield from ((False, [["remove", node, 0]]) for node in leaving_voters if node != leader)


class ChangeMembers(RegionFault):
    """Changes which replicas are voting members of the first region's Raft group.

    The voters are added and removed either one at a time, or all together through joint consensus.
    To confirm that the fault took effect, splitbrain checks that the region's leader reports
    exactly the requested voters. The change is undone afterward only in a fault sequence.
    """

    name = "change-members"
    description = (
        "Changes the voting members of a Raft group, one at a time or through joint consensus."
    )
    legend = "members changed"
    admin_action = "peers"
    min_stores = 3
    slowness = 2
    is_instant = True
    caused_moments = NEW_MEMBERS
    optional_parameters = ("voters",)

    _next_id = _FIRST_ID

    @classmethod
    def missing(cls, spec: TestSpec, system: SystemUnderTest) -> str | None:
        if reason := super().missing(spec, system):
            return reason
        if has_pd(spec):
            return (
                "needs a cluster without a placement driver, because the placement driver "
                "would revert the changes"
            )
        return None

    async def _change(
        self, injection: Injection, regions: Mapping[int, Region], stream: Stream
    ) -> Proof:
        number, region = next(iter(regions.items()))
        nodes = self.run.client_nodes
        random_voters = stream.sample(nodes, stream.randint(min(2, len(nodes)), len(nodes)))
        if set(random_voters) == set(region.peers):
            random_voters = [
                node for node in nodes if (node in random_voters) != (node == random_voters[0])
            ]
        new_voters = frozenset(injection.parameters.get("voters", random_voters))
        joint = stream.random() < _JOINT_PROBABILITY

        async def change() -> None:
            leader, epoch, peers = await self._peers(number)
            if not leader:
                return
            if leader not in new_voters:
                new_leader = next((node for node in sorted(new_voters) if node in peers), None)
                if new_leader is not None:
                    await self._admin("transfer-leader", leader, region=number, to=new_leader)
            roles = {node: role for node, (_, role) in peers.items()}
            for is_joint, changes in steps(
                roles, new_voters, leader, self._next_id, joint=joint
            ):
                self._next_id += len(changes)
                changes_with_ids = [
                    [kind, node, id_ or peers[node][0]] for kind, node, id_ in changes
                ]
                # Another request may have removed a peer that this change keeps.
                needs_epoch = any(not id_ and kind != "remove" for kind, _, id_ in changes)
                request = {
                    "changes": changes_with_ids,
                    "joint": is_joint,
                    "epoch": epoch if needs_epoch else None,
                }
                await self._admin("peers", leader, region=number, **request)

        async def observe() -> str | None:
            _, _, peers = await self._peers(number)
            voters = {node for node, (_, role) in peers.items() if role == "voter"}
            if voters != new_voters or len(peers) != len(voters):
                return None
            return f"voters of region {number}: {', '.join(sorted(voters))}"

        observation = await self._repeat_until(
            change, observe, rounds=_ROUNDS, round_t=_ROUND_T
        )
        injection.parameters["voters"] = sorted(new_voters)
        if (
            self.run.spec.sequences
        ):  # later plays expect that any minority of the nodes may fail
            new_voters = frozenset(nodes)
            await self._repeat_until(change, observe, rounds=_ROUNDS, round_t=_ROUND_T)
        failure = f"region {number} did not reach the requested set of voters"
        return self._conclude(injection, region.leader, observation, failure)

    async def _peers(
        self, number: int
    ) -> tuple[str, Sequence[int], Mapping[str, tuple[int, str]]]:
        """Return the region's leader, its epoch, and each peer's id and role by node."""
        region = (await cluster_view.regions(self.run)).get(number)
        if region is None:
            return "", (), {}
        region_reports = await self.ask_all("regions")
        nodes = self.run.client_nodes
        for response in region_reports.get(region.leader, {}).get("regions", ()):
            if response["id"] == number:
                peers = {
                    nodes[store - 1]: (id_, role)
                    for id_, store, role in response.get("peers", ())
                }
                return region.leader, response.get("epoch", ()), peers
        return "", (), {}


NEMESES = {"change-members": ChangeMembers}
