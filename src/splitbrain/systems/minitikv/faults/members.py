"""Membership changes of a Raft group, without a placement driver, which would make one at a time.

change-members  the first region gets other voters: one after the other, or all by a joint change

The next change is requested without waiting for the last one, and another fault may request different
members meanwhile.  The leader has to refuse overlapping changes.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence, Set
from typing import Any

from splitbrain.contracts.spec import TestSpec
from splitbrain.env.random import Stream
from splitbrain.nemesis.base import Act, Outcome
from splitbrain.nemesis.bundled import NEW_MEMBERS, Description
from splitbrain.nemesis.needs import Needs
from splitbrain.systems.minitikv.faults import cluster_view
from splitbrain.systems.minitikv.faults.admin_actions import AdminActionFamily

_FIRST_ID = 1001
"""The first id of new peers, larger than those with which the cluster starts."""
_ROUNDS, _ROUND_T = 32, 0.5
"""A joint change takes three rounds: learners join, the voters change, the old voters leave.  The joint
configuration lasts for one round, in which another leader may be elected."""
_JOINT_PROBABILITY = 0.7
"""The probability of a joint change."""
_JOINT_ROLES = frozenset({"incoming_voter", "demoting_voter"})

Step = tuple[bool, list[list[Any]]]
"""A request: whether it is a joint change, and the changes."""


def _driver_conflict(spec: TestSpec, stores: int) -> str | None:
    if not spec.driven:
        return None
    return "needs a cluster without placement driver, which would change the members back"


def steps(
    roles: Mapping[str, str], voters: Set[str], leader: str, first_id: int, *, joint: bool
) -> Iterator[Step]:
    """The requests that are possible now on the way to exactly these voters.

    Args:
        roles: the role of each existing peer, by node.
        voters: the nodes that are to be voters in the end.
        leader: it cannot remove itself.
        first_id: the id of the next new peer.
        joint: replace the voters by one joint change, for which new voters first join as learners.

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
        yield (
            True,
            promotions + [["learn", node, 0] for node in leaving_voters if node != leader],
        )
    elif not joint:
        yield from ((False, [change]) for change in promotions)
        yield from ((False, [["remove", node, 0]]) for node in leaving_voters if node != leader)


class MemberFamily(AdminActionFamily):
    described = (
        Description(
            "change-members",
            "voters join and leave a Raft group, singly or several at once",
            "members changed",
            once=True,
            slowness=2,
            is_instant=True,
            caused_moments=NEW_MEMBERS,
            needs=Needs(action="peers", stores=3, extra_check=_driver_conflict),
        ),
    )

    _next_id = _FIRST_ID

    async def _carry_out(self, act: Act, stream: Stream) -> Outcome:
        regions = await self._regions_with_leader()
        if not regions:
            return self._no_leader_outcome(act)
        number, region = next(iter(regions.items()))
        nodes = self._world.client_nodes
        random_voters = stream.sample(nodes, stream.randint(min(2, len(nodes)), len(nodes)))
        if set(random_voters) == set(region.peers):
            random_voters = [
                node for node in nodes if (node in random_voters) != (node == random_voters[0])
            ]
        new_voters = frozenset(act.parameters.get("voters", random_voters))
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
        parameters = {**act.parameters, "voters": sorted(new_voters)}
        words = observation or f"region {number} has not got the voters that were asked for"
        proof = self._proof(region.leader, bool(observation), words)
        return (region.leader,), parameters, (proof,)

    async def _peers(
        self, number: int
    ) -> tuple[str, Sequence[int], Mapping[str, tuple[int, str]]]:
        """The region's leader, and according to it the epoch and each peer's id and role, by node."""
        region = (await cluster_view.regions(self._world)).get(number)
        if region is None:
            return "", (), {}
        region_reports = await cluster_view.ask_all(self._world, "regions")
        nodes = self._world.client_nodes
        for answer in region_reports.get(region.leader, {}).get("regions", ()):
            if answer["id"] == number:
                peers = answer.get("peers", ())
                return (
                    region.leader,
                    answer.get("epoch", ()),
                    {nodes[store - 1]: (id_, role) for id_, store, role in peers},
                )
        return "", (), {}
