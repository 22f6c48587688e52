"""Group commit: commits many small transactions as one.

To the stores, a group is a single Percolator transaction. Its start_ts is just below that of its
oldest member. No other transaction uses this timestamp, because each member fetches two timestamps
when it begins. The group contains the mutations of all members, whose keys are disjoint, and has
one primary and one commit timestamp.

    member    start_ts  writes          the group    start_ts 6, primary a, commit_ts 12
    M1        7         a, b            locks        a b c d, all with start_ts 6
    M2        9         c, d            commit       the record (a, 12) commits both members

**Correctness.** Write conflicts are checked from timestamp 6, so none is missed: if none of M2's
keys was committed in (6, 12], none was committed in (9, 12]. Members read at their own start_ts,
which is below the group's commit_ts, so they do not see each other's writes. A transaction that
begins after a member was acknowledged gets a timestamp above 12.

**Expelled members.** A member fails if one of its keys was written after its own start_ts. It
commits separately if a key was written between the group's start_ts and its own, or is locked by a
live transaction. Before the group commits, it sends KvCleanup for every key of the expelled
members. This removes their locks, which would otherwise commit along with the primary, and leaves
protected rollback records that reject a late prewrite. The group commits only if every cleanup is
acknowledged.

**Abort.** Until the primary's commit is sent, the group rolls back if the member that owns the
primary is expelled or if any member exceeds its time limit. The other members then commit
separately.

Each remaining member has the same outcome as the group (see the table in ``commit``). The primary's
commit record is the durable decision, and no member is acknowledged until that record is confirmed.
Secondaries are committed in the background.

**When a group starts.** If no group is in progress, a transaction commits immediately, together
with any others from the same iteration of the event loop. Otherwise it waits. The next group starts
as soon as one of these conditions holds:

- No group is in progress.
- ``group_members_max`` transactions are waiting.
- The first transaction has waited for ``group_wait_s``.

A lone transaction therefore never waits. Concurrent groups have disjoint keys. A transaction that
shares a key with a running group waits for a later group, for at most the client's
``op_timeout_s``. Later transactions with any of the same keys queue behind it.

One :class:`Coordinator` can serve any number of clients on one event loop. It has no durable state.
If the process dies, other transactions resolve the group's locks by checking its primary.

Three kinds of transactions always commit separately, using the ``parallel`` path: pessimistic
transactions, whose locks carry their own start_ts; serializable transactions that have scanned a
range; and large transactions, which would not benefit.
"""

from __future__ import annotations

import asyncio
import functools
from collections.abc import Sequence

import msgspec

from splitbrain.cluster.client import coverage
from splitbrain.cluster.client.backoff import RetryBudget
from splitbrain.cluster.client.commit import Committer
from splitbrain.cluster.client.options import TxnOptions
from splitbrain.cluster.client.region_cache import RegionLocation
from splitbrain.cluster.client.region_client import Delivery, RegionClient, gather_all
from splitbrain.cluster.client.resolver import Resolver
from splitbrain.cluster.client.txn_state import TxnState, exception_for_key_error
from splitbrain.cluster.messages.key_errors import (
    ConflictReason,
    Locked,
    TxnError,
    WriteConflict,
)
from splitbrain.cluster.messages.txn import Cleanup, PrewriteReply
from splitbrain.errors import Definite, Undetermined

_KEYS_MAX = 64
_BATCH_BYTES = 256 * 1024
_REJECTED_PREWRITES_MAX = 8
"""The group is aborted after this many rejected prewrites in one region."""


class Coordinator:
    """Collects transactions into groups and commits them.

    Seeded bugs override ``_group``.

    Attributes:
        group_count: the number of groups started so far.
        member_count: the total number of members in those groups.
    """

    def __init__(self, regions: RegionClient, resolver: Resolver) -> None:
        self._regions = regions
        self._resolver = resolver
        self._waiting_members: list[Member] = []
        self._running_groups: dict[Group, None] = {}
        self._busy_keys: set[bytes] = set()
        self._timer: asyncio.Task[None] | None = None
        self.group_count = self.member_count = 0

    def accepts(self, txn: TxnState) -> bool:
        """Return whether the transaction is eligible for group commit."""
        mutations = txn.mutations.values()
        size = sum(len(mutation.key) + len(mutation.value) for mutation in mutations)
        small = len(mutations) <= _KEYS_MAX and size <= txn.options.batch_bytes
        return small and not (txn.options.pessimistic or txn.scanned)

    async def commit(self, txn: TxnState) -> bool:
        """Commit as part of a group. Return False if the transaction must commit separately.

        Raises:
            Definite: the transaction did not commit.
            Undetermined: the transaction may have committed.
        """
        loop = asyncio.get_running_loop()
        member = Member(txn, loop.create_future(), txn.now_ns())
        self._waiting_members.append(member)
        if not self._running_groups:
            loop.call_soon(self._begin)
        elif len(self._waiting_members) >= self._regions.options.group_members_max:
            self._begin()
        else:
            self._schedule_next()
        commits_alone = False
        try:
            commits_alone = not await member.outcome
        finally:
            txn.over = not commits_alone
        return not commits_alone

    def _schedule_next(self) -> None:
        """Schedule the next group for when the first waiter has waited ``group_wait_s``."""
        if self._timer is None or self._timer.done():
            first = self._waiting_members[0]
            left_s = self._regions.options.group_wait_s - self._waited_s(first)
            self._timer = self._regions.background.start(self._begin_after(left_s))

    async def _begin_after(self, wait_s: float) -> None:
        # If the wait is already over, the transaction is blocked on a key. It starts when the key
        # is released.
        await self._regions.pacer.sleep(
            wait_s if wait_s > 0 else self._regions.options.group_wait_s
        )
        self._timer = None
        self._begin()

    def _waited_s(self, member: Member) -> float:
        return (self._regions.pacer.monotonic_ns() - member.since_ns) / 1e9

    # -- forming groups ----------------------------------------------------------------------

    def _begin(self) -> None:
        while members := self._ready_members():
            if not self._is_due(members):
                self._schedule_next()
                return
            chosen_members = set(members)
            self._waiting_members = [
                m for m in self._waiting_members if m not in chosen_members
            ]
            group = self._group(members)
            self._running_groups[group] = None
            self._busy_keys.update(group.txn.mutations)
            self.group_count += 1
            self.member_count += len(members)
            keys = frozenset(group.txn.mutations)
            task = self._regions.background.start(group.run(self._regions.new_budget()))
            task.add_done_callback(functools.partial(self._on_group_done, group, members, keys))

    def _group(self, members: Sequence[Member]) -> Group:
        return Group(self._regions, self._resolver, members)

    def _is_due(self, members: list[Member]) -> bool:
        options = self._regions.options
        return (
            not self._running_groups
            or len(members) >= options.group_members_max
            or self._waited_s(members[0]) >= options.group_wait_s
        )

    def _ready_members(self) -> list[Member]:
        """Return the waiters that share no key with a running group or an earlier waiter."""
        # Remove transactions that were canceled or have exceeded a time limit.
        self._waiting_members = [
            member
            for member in self._waiting_members
            if not member.outcome.done() and self._has_time(member)
        ]
        busy_keys, ready_members = set(self._busy_keys), list[Member]()
        for member in self._waiting_members:
            keys = member.txn.mutations.keys()
            if busy_keys.isdisjoint(keys):
                ready_members.append(member)
                if len(ready_members) == self._regions.options.group_members_max:
                    break
            busy_keys.update(keys)
        return ready_members

    def _has_time(self, member: Member) -> bool:
        """Return whether the member can keep waiting, and fail it if not.

        The usual operation timeout applies. Without it, a member could wait behind one group after
        another indefinitely.
        """
        limit_s = self._regions.options.op_timeout_s
        try:
            member.txn.check_age()
            if self._waited_s(member) >= limit_s:
                raise Definite(
                    "txn-timeout",
                    f"the transaction timed out after waiting {limit_s:g} s for keys that "
                    "another group commit is using",
                )
        except Definite as error:
            member.fail(error)
            return False
        return True

    def _on_group_done(
        self, group: Group, members: list[Member], keys: frozenset[bytes], _: asyncio.Task[None]
    ) -> None:
        """Clean up after a group.

        This is a done callback because a task that is canceled before it starts does not run its
        ``finally`` blocks.
        """
        for member in members:
            member.fail(Undetermined("client-dropped"))  # unless it already has an outcome
        del self._running_groups[group]
        self._busy_keys -= keys
        self._begin()


class Member(msgspec.Struct, frozen=True, eq=False):
    """A transaction in a group.

    Attributes:
        outcome: resolves to True if the transaction committed, or to False if it must commit
            separately, in which case it has no locks left. On failure it raises Definite or
            Undetermined.
        since_ns: when the transaction started waiting.
    """

    txn: TxnState
    outcome: asyncio.Future[bool]
    since_ns: int

    def set_outcome(self, committed: bool) -> None:
        """Set the outcome, unless it is already set."""
        if not self.outcome.done():
            self.outcome.set_result(committed)

    def fail(self, error: Exception) -> None:
        if not self.outcome.done():
            self.outcome.set_exception(error)


class _GroupAborted(Definite):
    """The group was aborted, but most of its members can still commit separately."""

    def __init__(self) -> None:
        super().__init__(
            "group-given-up",
            "the group commit was abandoned, so each of its transactions commits separately",
        )


def _merged_txn(members: Sequence[Member], regions: RegionClient) -> TxnState:
    """Build the group's transaction, which expires as soon as any member's would."""
    txns = [member.txn for member in members]
    oldest = min(txns, key=lambda txn: txn.start_ts)
    began_ns = min(txn.began_ns for txn in txns)
    options = TxnOptions(
        commit_path="group",
        lock_ttl_ms=max(txn.options.lock_ttl_ms for txn in txns),
        heartbeat_s=oldest.options.heartbeat_s,
        limit_s=min((txn.began_ns - began_ns) / 1e9 + txn.options.limit_s for txn in txns),
        batch_bytes=_BATCH_BYTES,
    )
    group_txn = TxnState(oldest.start_ts - 1, options, regions.pacer, oldest.hook)
    group_txn.began_ns = began_ns
    group_txn.group_ts = group_txn.start_ts
    for txn in txns:
        group_txn.mutations.update(txn.mutations)
    return group_txn


class Group:
    """Commits transactions with disjoint keys as one transaction. Call ``run`` once.

    Seeded bugs override ``_acknowledge``.
    """

    def __init__(
        self, regions: RegionClient, resolver: Resolver, members: Sequence[Member]
    ) -> None:
        self.txn = _merged_txn(members, regions)
        self._regions = regions
        self._resolver = resolver
        self._committer = Committer(regions, resolver, self.txn, prewrite=self._prewrite)
        self._members = tuple(members)  # expelled members are removed
        self._owner = {key: member for member in members for key in member.txn.mutations}
        self._expelled: dict[Member, Definite | None] = {}

    async def run(self, budget: RetryBudget) -> None:
        """Commit and set every member's outcome. On cancellation, the caller must set them."""
        heartbeats = self._regions.background.start(self._committer.keep_alive())
        try:
            await self._committer.commit(budget)
        except Definite as error:
            await self._on_failure(error)
        except Undetermined as error:
            self._fail_all(error)
        else:
            self._acknowledge()
        finally:
            heartbeats.cancel()

    def _acknowledge(self) -> None:
        """Acknowledge all members that were not expelled."""
        self._copy_facts()
        for member in self._members:
            member.set_outcome(True)

    def _fail_all(self, error: Exception) -> None:
        """Fail every member that does not have an outcome yet."""
        for member in (*self._members, *self._expelled):
            member.fail(error)

    def _copy_facts(self) -> None:
        group = self.txn
        for member in self._members:
            txn = member.txn
            txn.group_ts, txn.primary = group.start_ts, group.primary
            txn.commit_ts, txn.prewritten_ns = group.commit_ts, group.prewritten_ns
            txn.requested_ns.update(group.requested_ns)

    async def _on_failure(self, error: Definite) -> None:
        """Handle a failed group: each member either fails or commits separately."""
        if not isinstance(error, _GroupAborted) and error.code != "txn-timeout":
            self._fail_all(error)
            return
        rollback_task = self._committer.rollback_task
        if rollback_task is not None:  # the group's locks would block its own members
            await asyncio.gather(rollback_task, return_exceptions=True)
        for member in self._members:
            self._expelled.setdefault(member, None)
        self._settle_expelled()

    # -- prewriting --------------------------------------------------------------------------

    async def _prewrite(self, budget: RetryBudget) -> bool:
        """Prewrite all keys and expel members that have conflicts. See :class:`.Committer`."""
        committer = self._committer
        committer.choose_primary()
        self._copy_facts()
        self.txn.prewriting = True
        await committer.prewrite_batches(committer.keys, budget, self._prewrite_batch)
        self._check_primary()
        if self._expelled:
            await self._expel(budget)
        return False

    async def _prewrite_batch(
        self, location: RegionLocation, keys: list[bytes], budget: RetryBudget
    ) -> PrewriteReply:
        delivery = Delivery()
        for _ in range(_REJECTED_PREWRITES_MAX):
            self._check_primary()
            member_keys = [key for key in keys if self._owner[key] not in self._expelled]
            if not member_keys:
                return PrewriteReply()
            request = self._committer.prewrite_request(member_keys)
            reply: PrewriteReply = await self._regions.send(
                request, location, budget, delivery=delivery
            )
            if not reply.errors:
                return reply
            await self._expel_conflicting(reply.errors, budget)
        raise _GroupAborted

    def _check_primary(self) -> None:
        if self._owner[self.txn.primary] in self._expelled:
            coverage.GROUP_ABORTED.reached()
            raise _GroupAborted

    async def _expel_conflicting(self, errors: Sequence[TxnError], budget: RetryBudget) -> None:
        """Expel the members whose keys have errors."""
        locks = [error.lock for error in errors if isinstance(error, Locked)]
        for error in errors:
            if isinstance(error, Locked):
                continue
            owner = self._owner.get(getattr(error, "key", b""))
            conflict = error if isinstance(error, WriteConflict) else None
            reason = None if conflict is None else conflict.reason
            if owner is None or reason is ConflictReason.SELF_ROLLED_BACK:
                raise exception_for_key_error(error)
            # A commit between the group's start_ts and the member's does not conflict with the
            # member.
            commits_alone = (
                conflict is not None and conflict.conflict_commit_ts <= owner.txn.start_ts
            )
            self._expelled.setdefault(
                owner, None if commits_alone else exception_for_key_error(error)
            )
        # Resolve the locks of finished transactions. A member that is blocked by a live transaction
        # commits separately.
        statuses = await self._resolver.resolve(locks, 0, budget) if locks else {}
        for lock in locks:
            if statuses[lock.start_ts].alive:
                self._expelled.setdefault(self._owner[lock.key], None)

    # -- expelling ---------------------------------------------------------------------------

    async def _expel(self, budget: RetryBudget) -> None:
        txn, committer = self.txn, self._committer
        coverage.GROUP_EXPELS.reached()
        await txn.reach_commit_step("before-expel")
        expelled_keys = [key for key in committer.keys if self._owner[key] in self._expelled]
        await gather_all(self._clean_up(key, budget.fork()) for key in expelled_keys)
        await txn.reach_commit_step("after-expel")
        committer.keys = tuple(
            k for k in committer.keys if self._owner[k] not in self._expelled
        )
        self._members = tuple(m for m in self._members if m not in self._expelled)
        for key in expelled_keys:
            del txn.mutations[key]
        self._settle_expelled()

    async def _clean_up(self, key: bytes, budget: RetryBudget) -> None:
        reply = await self._regions.ask(key, Cleanup(key, self.txn.start_ts), budget)
        if reply.error is not None:
            raise exception_for_key_error(reply.error)
        assert not reply.commit_ts, (
            f"key {key!r} of an expelled member was unexpectedly committed at {reply.commit_ts}"
        )

    def _settle_expelled(self) -> None:
        for member, error in self._expelled.items():
            if member.outcome.done():  # it may already be committing separately
                continue
            try:
                if error is not None:
                    raise error
                member.txn.check_age()
            except Definite as failure:
                member.fail(failure)
            else:
                member.txn.group_ts, member.txn.primary = 0, b""
                member.set_outcome(False)
