"""Compares the replicas of each region of a running minitikv. See ``cluster.store.hashes``.

The leader of each region starts a check by proposing a log entry. Every replica then returns the
root of its hash tree at that entry. If the roots differ, the check descends into the differing
branches and compares their items.

The check can also wait until every region has recovered from the test's faults.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Any

from splitbrain.cluster.mvcc.codec import decode_key, decode_lock, decode_record, split_version
from splitbrain.cluster.storage.columns import Column
from splitbrain.contracts.testbed import Testbed
from splitbrain.env import Pacer

DIFFERENCES_MAX = 50
TEXT_MAX = 100
_REQUEST_TIMEOUT_S = 1.0
_GROWTH = 0.2
"""With ``growing``, the polling interval is this fraction of the time waited so far."""

Nodes = Mapping[str, Mapping[str, Any]]
"""The same hash tree node from each replica, by store name."""


class ReplicaCheck:
    """One comparison of the replicas of all regions.

    Args:
        nodes: the names of the stores, in the order of their ids.
        limit_s: how long to wait for replicas.
        poll_s: the interval between requests.
        growing: increase the interval over time, because replicas may be down for a long time.
        recovery: wait up to half of ``limit_s`` for every region to recover, and report what is
            unfinished.
        target_replicas: the number of replicas per region that the placement driver maintains, or 0
            without a placement driver.
        allocates_ids: returns whether the placement driver can allocate ids. None without a
            placement driver.
        safe_point: returns the timestamp up to which replicas may have collected garbage. None if
            garbage collection is off.
    """

    def __init__(
        self,
        testbed: Testbed,
        nodes: Sequence[str],
        pacer: Pacer,
        *,
        limit_s: float,
        poll_s: float,
        growing: bool = False,
        recovery: bool = False,
        target_replicas: int = 0,
        allocates_ids: Callable[[], Awaitable[bool]] | None = None,
        safe_point: Callable[[], Awaitable[int]] | None = None,
    ) -> None:
        self._testbed = testbed
        self._nodes = nodes
        self._pacer = pacer
        self._poll_s, self._growth = poll_s, _GROWTH if growing else 0.0
        self._recovery, self._target_replicas = recovery, target_replicas
        self._allocates_ids = allocates_ids
        self._safe_point = safe_point
        self._start_ns = pacer.monotonic_ns()
        self._end_ns = self._start_ns + int(limit_s * 1e9)
        self._half_ns = (self._start_ns + self._end_ns) // 2

    async def run(self) -> list[dict[str, Any]]:
        """Return a result for every region that any store reports, in the order of region ids.

        Each result has these keys:

        - ``region``: the id of the region.
        - ``index``: the log index at which the replicas were compared.
        - ``roots``: the root hash of each replica, by node.
        - ``skipped``: the replicas that have no hash tree, each with the reason.
        - ``keys``: the largest number of keys in a replica.
        - ``diff``: if the roots differ, the column, key and version of each difference, and the
          value ``held`` by each replica.
        - ``more``: the number of differences that were omitted from ``diff``.
        - ``unfinished``: with ``recovery``, the ways in which the region has not recovered.
        """
        while True:
            replicas = await self._replica_statuses()
            leaders = leaders_of(replicas)
            steps = (
                unfinished_steps(leaders, replicas, self._target_replicas)
                if self._recovery
                else {}
            )
            is_recovering = steps and self._pacer.monotonic_ns() < self._half_ns
            is_ready = leaders and all(leaders.values()) and not is_recovering
            if is_ready or not await self._wait():
                break
        if (
            self._recovery
            and leaders
            and self._allocates_ids
            and not await self._allocates_ids()
        ):
            problem = "cannot be split, because the placement driver does not allocate ids"
            steps.setdefault(min(leaders), []).append(problem)
        safe_point = 0 if self._safe_point is None else await self._safe_point()
        checks = [
            self._compare_region(region_id, leader, safe_point)
            for region_id, leader in sorted(leaders.items())
        ]
        compared = await asyncio.gather(*checks)
        return [
            {**region, "unfinished": steps[region["region"]]}
            if region["region"] in steps
            else region
            for region in compared
        ]

    async def _ask(self, node: str, verb: str, **arguments: Any) -> Mapping[str, Any]:
        """Send a control request. The reply is empty if the store is down or has no such peer."""
        try:
            return await self._testbed.node(node).control(
                verb, arguments, timeout_s=_REQUEST_TIMEOUT_S
            )
        except (ConnectionError, TimeoutError, ValueError):
            return {}

    async def _wait(self) -> bool:
        now_ns = self._pacer.monotonic_ns()
        if now_ns >= self._end_ns:
            return False
        await self._pacer.sleep(
            max(self._poll_s, self._growth * (now_ns - self._start_ns) / 1e9)
        )
        return True

    async def _replica_statuses(self) -> ReplicaStatuses:
        answers = await asyncio.gather(*(self._ask(node, "regions") for node in self._nodes))
        return {
            node: answer["regions"]
            for node, answer in zip(self._nodes, answers, strict=True)
            if "regions" in answer
        }

    async def _compare_region(
        self, region_id: int, leader: Mapping[str, Any], safe_point: int
    ) -> dict[str, Any]:
        nodes = [self._nodes[store - 1] for _, store, _ in leader.get("peers", ())]
        arguments = {"region": region_id, **({"safe_point": safe_point} if safe_point else {})}
        check = await self._ask(leader["node"], "hash", **arguments) if leader else {}
        report: dict[str, Any] = {"region": region_id, "index": 0, "roots": {}, "skipped": {}}
        if not check.get("started"):
            return {**report, "skipped": dict.fromkeys(nodes, "no-check")}
        entry = {"region": region_id, "index": check["index"], "term": check["term"]}
        roots = await self._roots(nodes, entry)
        hashed_roots = {
            node: root for node, root in roots.items() if root.get("state") == "hashed"
        }
        report["index"] = check["index"]
        report["roots"] = {node: root["hash"] for node, root in hashed_roots.items()}
        report["skipped"] = {
            node: str(root.get("state", "no-answer"))
            for node, root in roots.items()
            if node not in hashed_roots
        }
        report["keys"] = max((root["below"] for root in hashed_roots.values()), default=0)
        if len(set(report["roots"].values())) > 1:
            diffs = await self._find_differences(entry, "", hashed_roots)
            report |= {
                "diff": diffs[:DIFFERENCES_MAX],
                "more": max(0, len(diffs) - DIFFERENCES_MAX),
            }
        return report

    async def _roots(
        self, nodes: Sequence[str], entry: Mapping[str, Any]
    ) -> dict[str, Mapping[str, Any]]:
        """Return each replica's root, once all have applied the entry or the time limit is reached."""
        while True:
            requests = (self._ask(node, "hash-node", **entry) for node in nodes)
            roots = dict(zip(nodes, await asyncio.gather(*requests), strict=True))
            states = [root.get("state", "pending") for root in roots.values()]
            if "pending" not in states or not await self._wait():
                return roots

    async def _find_differences(
        self, entry: Mapping[str, Any], path: str, nodes: Nodes
    ) -> list[dict[str, Any]]:
        """Return the differences below ``path``, stopping soon after ``DIFFERENCES_MAX``."""
        if all(node["below"] <= len(node["items"]) for node in nodes.values()):
            return differences(nodes)
        diffs: list[dict[str, Any]] = []
        for digit, branches in enumerate(
            zip(*(n["branches"] for n in nodes.values()), strict=True)
        ):
            if len(set(branches)) == 1 or len(diffs) > DIFFERENCES_MAX:
                continue
            child_path = f"{path}{digit:x}"
            requests = (
                self._ask(node, "hash-node", path=child_path, **entry) for node in nodes
            )
            answers = dict(zip(nodes, await asyncio.gather(*requests), strict=True))
            children = {
                node: answer
                for node, answer in answers.items()
                if answer.get("state") == "hashed"
            }
            # If fewer replicas respond, a store has died, and only the roots can be compared.
            if len(children) > 1:
                diffs += await self._find_differences(entry, child_path, children)
        return diffs


# -- differences between replicas --------------------------------------------------------------


def differences(nodes: Nodes) -> list[dict[str, Any]]:
    """Return the column, key, version and values of each item that differs between the replicas.

    ``nodes`` has the same tree node from each replica, including its items.
    """
    values_by_item: dict[tuple[int, str], dict[str, str]] = {}
    for node, tree in nodes.items():
        for column, key, value in tree["items"]:
            values_by_item.setdefault((column, key), {})[node] = value
    diffs = []
    for (column_id, stored_key), values in sorted(values_by_item.items()):
        if len(values) == len(nodes) and len(set(values.values())) == 1:
            continue
        column = Column(column_id)
        key, version = _key_and_version(column, bytes.fromhex(stored_key))
        held = {
            node: _value_text(column, bytes.fromhex(values[node])) if node in values else None
            for node in nodes
        }
        diffs.append(
            {"column": column.name.lower(), "key": key, "version": version, "held": held}
        )
    return diffs


def _key_and_version(column: Column, stored_key: bytes) -> tuple[str, int]:
    """Return the user's key and the timestamp of its version, which is 0 if it has none."""
    version = 0
    key = stored_key
    try:
        if column in (Column.DEFAULT, Column.WRITE):
            key, version = split_version(stored_key)
        if column is not Column.RAW:
            key = decode_key(key)
    except ValueError:
        return f"0x{stored_key.hex()}", 0
    return _text(key), version


def _value_text(column: Column, value: bytes) -> str:
    try:
        if column is Column.WRITE:
            record = decode_record(value)
            short = "" if record.short_value is None else f": {_text(record.short_value)}"
            return f"{record.kind.name.lower()} of {record.start_ts}{short}"
        if column is Column.LOCK:
            lock = decode_lock(value)
            return f"{lock.kind.name.lower()} lock of {lock.start_ts}"
    except ValueError:
        pass
    return _text(value)


def _text(data: bytes) -> str:
    try:
        text = data.decode()
    except UnicodeDecodeError:
        text = f"0x{data.hex()}"
    return text if len(text) <= TEXT_MAX else f"{text[:TEXT_MAX]}... ({len(data)} bytes)"


# -- whether each region has recovered from the faults -----------------------------------------

ReplicaStatuses = Mapping[str, Sequence[Mapping[str, Any]]]
"""The statuses of the replicas on each store that responds."""


def leaders_of(replicas: ReplicaStatuses) -> dict[int, Mapping[str, Any]]:
    """Return the status of each region from its leader with the latest epoch, or {} if it has none.

    A replica without an epoch is still waiting for its first snapshot. If no other replica reports
    its region, the region removed that replica and then ceased to exist.

    >>> leaders_of({"n1": [{"id": 7, "role": "follower", "epoch": [1, 1]}], "n2": [{"id": 8}]})
    {7: {}}
    """
    leaders: dict[int, Mapping[str, Any]] = {}
    for node, regions in replicas.items():
        for region in regions:
            if "epoch" not in region:
                continue
            leader = leaders.setdefault(region["id"], {})
            is_newer = region["epoch"] >= leader.get("epoch", [0, 0])
            if region["role"] == "leader" and is_newer:
                leaders[region["id"]] = {**region, "node": node}
    return leaders


def unfinished_steps(
    leaders: Mapping[int, Mapping[str, Any]], replicas: ReplicaStatuses, target_replicas: int
) -> dict[int, list[str]]:
    """Describe, for each region, the ways in which it has not yet recovered from the faults.

    Args:
        replicas: the statuses of all replicas. A replica that was removed before its first snapshot
            arrived has no epoch. It is ignored, because it has no data and cannot learn of its
            removal.
        target_replicas: the number of replicas per region that the placement driver maintains, or 0
            without a placement driver.

    >>> peers = [[1, 1, "voter"], [2, 2, "learner"]]
    >>> region = {"id": 7, "peer": 1, "role": "leader", "peers": peers}
    >>> unfinished_steps({7: region}, {"n1": [region], "n2": [], "n3": []}, target_replicas=3)
    {7: ['has 1 of 3 voters', 'has a learner']}
    >>> unfinished_steps({7: {**region, "transferee": "n2"}}, {"n1": [region]}, target_replicas=0)
    {7: ['rejects writes during a leader transfer to n2']}
    """
    texts: dict[int, list[str]] = {}
    voters = min(target_replicas, len(replicas))
    for region_id, leader in leaders.items():
        if not leader:
            texts[region_id] = ["has no leader"]
            continue
        roles = [role for _, _, role in leader["peers"]]
        members = {peer for peer, _, _ in leader["peers"]}
        removed_on = [
            node
            for node, regions in replicas.items()
            for region in regions
            if region["id"] == region_id and region["peer"] not in members and "epoch" in region
        ]
        locked_nodes = [
            node
            for node, regions in replicas.items()
            if any(r["id"] == region_id and r.get("forgotten_locks") for r in regions)
        ]
        states = {
            f"has {roles.count('voter')} of {voters} voters": target_replicas
            and roles.count("voter") != voters,
            "has a learner": target_replicas and "learner" in roles,
            "is in a joint configuration": target_replicas
            and not {"voter", "learner"}.issuperset(roles),
            "is about to be merged": "merging" in leader,
            f"rejects writes during a leader transfer to {leader.get('transferee')}": "transferee"
            in leader,
            "has a leader without a timestamp": not leader.get("has_timestamp", True),
            f"has a removed replica on {' and '.join(removed_on)}": removed_on,
            f"has leaked in-memory locks on {' and '.join(locked_nodes)}": locked_nodes,
        }
        if any(states.values()):
            texts[region_id] = [text for text, applies in states.items() if applies]
    return texts
