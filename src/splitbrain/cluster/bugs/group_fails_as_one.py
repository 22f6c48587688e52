"""Bug: when one transaction in a group commit has a write conflict, all are reported as failed.

A group commit combines several transactions that share no keys. If one of them has a write
conflict, it is dropped from the group and the others are committed. With this bug, the client
reports the conflict to every transaction in the group, so the callers of the committed transactions
either give up or repeat work that has already taken effect.

The bug appears when transactions use group commit and compete for the same keys. No fault is
needed.

Probe: counts committed transactions that were reported as failed.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from splitbrain.cluster.bugs.base import CountedBug, Reproduction
from splitbrain.cluster.client.group_commit import Coordinator, Group, Member
from splitbrain.cluster.client.txn import TxnClient


class GroupFailsAsOne(CountedBug, TxnClient):
    id = "C08"
    name = "group-fails-as-one"
    anomalies = ("ghost-commit", "failed-write-visible", "G1a")
    finding = Reproduction(
        workload="append",
        options={"commit-path": "group"},
        spec={"time_limit_s": 5.0},
        share=20,
    )

    def __init__(
        self, *arguments: Any, coordinator: Coordinator | None = None, **options: Any
    ) -> None:
        super().__init__(*arguments, coordinator=coordinator, **options)
        if coordinator is None:
            self.coordinator = _Coordinator(self)


class _Coordinator(Coordinator):
    def __init__(self, client: GroupFailsAsOne) -> None:
        super().__init__(client.regions, client.resolver)
        self._client = client

    def _group(self, members: Sequence[Member]) -> Group:
        return _SharedOutcome(self._client, members)


class _SharedOutcome(Group):
    def __init__(self, client: GroupFailsAsOne, members: Sequence[Member]) -> None:
        super().__init__(client.regions, client.resolver, members)
        self._client = client

    def _acknowledge(self) -> None:
        error = next(filter(None, self._expelled.values()), None)
        if error is None:
            super()._acknowledge()
            return
        self._client._count(len(self._members))
        self._fail_all(error)
