"""Titles and descriptions of the anomaly kinds, and of the reasons for an unknown verdict.

Verdict headlines use the titles, and the reference page is generated from these tables.

    >>> title_of("lost-write"), title_of("G1a")
    ('lost write', 'aborted read (G1a)')
    >>> title_of("G-single-realtime")
    'real-time order violation (G-single-realtime)'
"""

from __future__ import annotations

from collections.abc import Mapping
from string import Template
from typing import Final, NamedTuple


class KindDescription(NamedTuple):
    """The documentation of one anomaly kind.

    Attributes:
        title: a short noun phrase that can be followed by "on key 5".
        category: the section of the reference page that lists the kind.
        description: one or two sentences that make sense on their own.
    """

    title: str
    category: str
    description: str


class UnknownReason(NamedTuple):
    """The documentation of one reason for an unknown verdict.

    Attributes:
        meaning: a clause that is short enough for a headline.
        template: what to change in order to get a verdict from a run.  ``$time_limit`` stands
            for the way to run longer.
        file_advice: what to change for a history file, if that differs.
    """

    meaning: str
    template: str
    file_advice: str = ""

    @property
    def advice(self) -> str:
        """The advice for any run."""
        return self.advice_with("with `--time-limit`")

    def advice_with(self, time_limit: str) -> str:
        return Template(self.template).safe_substitute(time_limit=time_limit)


class _Entry(NamedTuple):
    title: str
    description: str


_KINDS_BY_CATEGORY: Final[Mapping[str, Mapping[str, _Entry]]] = {
    "Single keys": {
        "stale-read": _Entry(
            "stale read",
            "A read returned an old value, although a newer value had been acknowledged, or "
            "returned by another read, before this read began. Either the read was served "
            "from an outdated copy of the data, or the newer value was lost.",
        ),
        "lost-write": _Entry(
            "lost write",
            "A write was acknowledged, but it is missing from later reads or from the stored "
            "data. If it is missing only from reads, those reads may instead have been served "
            "from an outdated copy of the data.",
        ),
        "future-read": _Entry(
            "read of a future write",
            "A read returned a value before the write of that value began, or a transaction "
            "read a value that is newer than its snapshot.",
        ),
        "garbage-read": _Entry(
            "read of an unwritten value",
            "The system returned or stored a value that no operation wrote, or a value that "
            "cannot be decoded.",
        ),
        "failed-write-visible": _Entry(
            "read of a failed write",
            "A write was reported as failed, but its value was read.",
        ),
        "write-applied-twice": _Entry(
            "overwritten value reappeared",
            "A value that was written once was read both before and after another write. The "
            "write may have been applied twice, or a read returned an uncommitted or outdated value.",
        ),
        "not-linearizable": _Entry(
            "linearizability violation",
            "No order of the operations is consistent with both their results and their "
            "timing. This can happen even if no single pair of operations is contradictory.",
        ),
        "version-order": _Entry(
            "version order violation",
            "The revisions or versions that the server reported contradict the order that "
            "clients observed.",
        ),
        "stale-beyond-bound": _Entry(
            "staleness bound exceeded",
            "A read returned data that had been out of date for longer than the staleness "
            "bound allows.",
        ),
    },
    "Transactions": {
        "G0": _Entry(
            "write cycle (G0)",
            "Transactions overwrote each other's writes in a cycle, so different keys imply "
            "different transaction orders. This is also called a dirty write.",
        ),
        "G1a": _Entry(
            "aborted read (G1a)",
            "A transaction read a value that was written by a failed transaction.",
        ),
        "G1b": _Entry(
            "intermediate read (G1b)",
            "A transaction read a value that another transaction wrote and then changed again "
            "before it committed.",
        ),
        "G1c": _Entry(
            "circular information flow (G1c)",
            "Transactions read or overwrote each other's writes in a cycle, so none of them "
            "can have committed first.",
        ),
        "G-single": _Entry(
            "dependency cycle (G-single)",
            "A dependency cycle has exactly one anti-dependency (a read that missed a write). "
            "Read skew is an example: a transaction misses one write of another transaction, "
            "but observes a second one.",
        ),
        "G-nonadjacent": _Entry(
            "dependency cycle (G-nonadjacent)",
            "A dependency cycle has several anti-dependencies (reads that missed a write), and "
            "no two of them are adjacent. A long fork is an example, and snapshot isolation "
            "forbids it.",
        ),
        "G2-item": _Entry(
            "anti-dependency cycle (G2-item)",
            "A dependency cycle has two adjacent anti-dependencies (reads that missed a "
            "write), as in write skew. Snapshot isolation allows this, but serializability "
            "does not.",
        ),
        "G-single-predicate": _Entry(
            "phantom (G-single-predicate)",
            "A dependency cycle has exactly one anti-dependency, in which a select missed a "
            "row that matches its condition. Repeatable read allows this, but snapshot "
            "isolation does not.",
        ),
        "G-nonadjacent-predicate": _Entry(
            "dependency cycle (G-nonadjacent-predicate)",
            "A dependency cycle has several anti-dependencies, no two of them are adjacent, "
            "and at least one is a select that missed a matching row. Repeatable read allows "
            "this, but snapshot isolation does not.",
        ),
        "G2": _Entry(
            "predicate anti-dependency cycle (G2)",
            "A dependency cycle has two adjacent anti-dependencies, and includes a select that "
            "missed a matching row. Snapshot isolation and repeatable read allow this, but "
            "serializability does not.",
        ),
        "PMP": _Entry(
            "phantom read (PMP)",
            "One select of a transaction returned a row and another did not, although the row "
            "matches both conditions. This is also called predicate-many-preceders.",
        ),
        "precommitted-read": _Entry(
            "poll of an uncommitted message",
            "A transaction polled a message that it sent itself, or several transactions "
            "polled each other's messages.",
        ),
        "predicate-mismatch": _Entry(
            "wrong select result",
            "A select returned a row that does not match its condition, or returned the same "
            "version of a row twice.",
        ),
        "G-monotonic": _Entry(
            "non-monotonic view (G-monotonic)",
            "Transaction T1 observed one of transaction T2's writes, but a later read in T1 "
            "missed another of T2's writes.",
        ),
        "dirty-update": _Entry(
            "dirty update",
            "A committed transaction appended to a list that contained an element from a "
            "failed transaction.",
        ),
        "aborted-read": _Entry(
            "aborted read",
            "A read returned a value from a transaction that, according to the stored data, "
            "never committed.",
        ),
        "intermediate-read": _Entry(
            "intermediate read",
            "A read returned a value that the writing transaction overwrote before it committed.",
        ),
        "internal": _Entry(
            "internally inconsistent transaction",
            "A read contradicts an earlier read or write of the same transaction.",
        ),
        "incompatible-order": _Entry(
            "incompatible list orders",
            "Reads of one list disagree on the order of its elements, so no single order of "
            "appends explains them all.",
        ),
        "duplicate-elements": _Entry(
            "duplicate list element",
            "A read returned a list that contains an element twice, although the element was "
            "appended only once.",
        ),
        "lost-update": _Entry(
            "lost update",
            "Two transactions updated the same key, and the later one based its update on a "
            "value that did not include the earlier update.",
        ),
        "fractured-read": _Entry(
            "fractured read",
            "A read observed some of a transaction's writes, but not all of them.",
        ),
        "non-repeatable-read": _Entry(
            "non-repeatable read",
            "A transaction read the same key twice and got different values, although it did "
            "not write the key.",
        ),
        "write-skew": _Entry(
            "write skew",
            "Two concurrent transactions each changed data that the other had read, and both "
            "committed. Snapshot isolation allows this, but serializability does not.",
        ),
        "long-fork": _Entry(
            "long fork",
            "Two reads observed two independent writes in opposite orders: each read saw one "
            "write and missed the other.",
        ),
        "phantom": _Entry(
            "phantom in a range scan",
            "A serializable transaction scanned a key range and then committed, although "
            "another transaction had inserted a key into that range in the meantime.",
        ),
        "not-serializable": _Entry(
            "serializability violation",
            "A serializable transaction read some data and then committed, although another "
            "transaction had changed that data in the meantime.",
        ),
        "causality-violation": _Entry(
            "causality violation",
            "A transaction read an old value, although a newer write causally preceded it.",
        ),
        "cyclic-versions": _Entry(
            "cyclic version order",
            "The assumptions given with `--versions` lead to a contradiction: one version of "
            "a key would have to be both older and newer than another.",
        ),
        "version-changed": _Entry(
            "inconsistent historical reads",
            "Two reads of one key at the same past timestamp returned different values.",
        ),
        "wrong-total": _Entry(
            "wrong total balance",
            "The account balances in one read do not add up to the expected total, although "
            "transfers only move money between accounts.",
        ),
        "negative-balance": _Entry(
            "negative balance",
            "A read returned a negative account balance, although transfers must not overdraw "
            "an account.",
        ),
        "wrong-accounts": _Entry(
            "wrong set of accounts",
            "A read of all accounts omitted an account or its balance, or returned an account "
            "that does not exist.",
        ),
    },
    "Transaction timestamps and stored records": {
        "timestamp-order": _Entry(
            "timestamps out of order",
            "The same timestamp was issued twice, or a request received a smaller timestamp "
            "than one that was issued before the request began.",
        ),
        "stale-snapshot": _Entry(
            "stale snapshot",
            "A transaction began after another transaction's commit was acknowledged, but it "
            "read from a snapshot that is older than that commit.",
        ),
        "snapshot-changed": _Entry(
            "changed snapshot",
            "A snapshot read returned an outdated version of a key. The stored data shows that "
            "a newer version was committed at or before the snapshot's timestamp.",
        ),
        "commit-below-read": _Entry(
            "commit behind an earlier read",
            "After a read had been served at some timestamp, a transaction committed with an "
            "earlier timestamp. The commit changed a snapshot that had already been read.",
        ),
        "commit-ts-too-early": _Entry(
            "premature commit timestamp",
            "A two-phase commit requested its commit timestamp before all of its prewrites "
            "were acknowledged.",
        ),
        "commit-ts-mistold": _Entry(
            "misreported commit timestamp",
            "The commit timestamp that a client received differs from the timestamp that is "
            "stored with the transaction's writes.",
        ),
        "duplicate-commit-ts": _Entry(
            "duplicate commit timestamp",
            "Two transactions committed writes to the same key with the same timestamp.",
        ),
        "commit-order": _Entry(
            "commits out of order",
            "The stored commit records of a key are in an impossible order. For example, a "
            "transaction's commit timestamp is not greater than its start timestamp.",
        ),
        "write-overlap": _Entry(
            "undetected write conflict",
            "Two concurrent transactions wrote the same key and both committed, although the "
            "later commit should have been rejected.",
        ),
        "insert-over-value": _Entry(
            "insert over an existing value",
            "An insert succeeded although the key already had a value.",
        ),
        "torn-commit": _Entry(
            "torn commit",
            "The stored commit records of one transaction disagree: they have different "
            "timestamps, or a secondary key is committed and the primary key is not.",
        ),
        "half-transaction": _Entry(
            "partially stored transaction",
            "Some writes of an acknowledged transaction are stored, and others are missing.",
        ),
        "committed-and-rolled-back": _Entry(
            "commit and rollback of one transaction",
            "A key has both a commit record and a rollback record for the same transaction.",
        ),
        "ghost-commit": _Entry(
            "commit of a failed transaction",
            "A transaction is stored as committed, although it was reported to its client as failed.",
        ),
        "foreign-commit": _Entry(
            "commit of an unknown transaction",
            "The stored data contains a commit by a transaction that no client started.",
        ),
        "value-missing": _Entry(
            "missing stored value",
            "A commit record or lock exists for a write, but the written value is missing.",
        ),
        "two-locks": _Entry(
            "conflicting locks",
            "A key is locked by two transactions at the same time, and at least one of the "
            "locks is exclusive.",
        ),
        "lock-left": _Entry(
            "leftover lock",
            "A transaction still holds a lock, although lock resolution should have committed "
            "or rolled back all of its locks.",
        ),
    },
    "Sets": {
        "lost-element": _Entry(
            "lost element",
            "An element was added to a set, queue or log, but later reads, dequeues or polls "
            "did not return it.",
        ),
        "stale-element": _Entry(
            "temporarily missing element",
            "A read missed an element that was already in the set, and a later read returned "
            "it. This is an anomaly only if the set must be linearizable.",
        ),
        "duplicate-element": _Entry(
            "duplicate element",
            "A set, queue or log returned an element more often than it was added.",
        ),
        "phantom-element": _Entry(
            "unexpected element",
            "A set, queue or log returned an element that no client tried to add.",
        ),
        "missing-element": _Entry(
            "unreplicated element",
            "An element of a replicated set was still missing from a node after the time "
            "allowed for convergence.",
        ),
    },
    "Queues and logs": {
        "out-of-order": _Entry(
            "elements out of order",
            "A queue returned elements in a different order than they were enqueued, or the "
            "offsets of a log went backward.",
        ),
        "offset-conflict": _Entry(
            "two messages at one offset",
            "Two different messages were reported at the same offset of a log.",
        ),
        "wrong-offset": _Entry(
            "wrong consumer offset",
            "A consumer resumed from an offset beyond the last one that any consumer had read.",
        ),
    },
    "Object stores": {
        "corrupt-object": _Entry(
            "corrupt object",
            "The body, size or metadata that a read returned does not belong to one version of "
            "the object.",
        ),
        "destructive-upload": _Entry(
            "unfinished upload destroyed an object",
            "An object was missing or changed after an upload to its key was cut off or aborted.",
        ),
        "matched-missing-object": _Entry(
            "If-Match accepted for a deleted object",
            "A write with If-Match succeeded, although that version was gone and the object may "
            "have been deleted.",
        ),
        "condition-race": _Entry(
            "race between conditional requests",
            "Each condition may have held at some time during its request, but the server did "
            "not check it atomically with the write. For example, two writes both replaced the "
            "same version.",
        ),
        "ignored-put-condition": _Entry(
            "ignored condition of a put",
            "A put succeeded, although its If-Match or If-None-Match was false.",
        ),
        "ignored-multipart-condition": _Entry(
            "ignored condition of a multipart upload",
            "A multipart upload was completed, although its If-Match or If-None-Match was false.",
        ),
        "ignored-copy-condition": _Entry(
            "ignored condition of a copy",
            "A copy succeeded, although its condition was false for the destination.",
        ),
        "ignored-delete-condition": _Entry(
            "ignored condition of a delete",
            "A delete with If-Match succeeded, although the object had another version.",
        ),
        "ignored-read-condition": _Entry(
            "ignored condition of a read",
            "A get or head returned a version that its If-Match or If-None-Match excludes.",
        ),
        "wrong-rejection": _Entry(
            "wrongly rejected request",
            "The server wrongly reported a failed condition, an unmodified or missing object, "
            "or an invalid range.",
        ),
        "wrong-etag": _Entry(
            "wrong ETag",
            "A version had no ETag or two of them, or two versions with different bodies had "
            "the same one.",
        ),
        "unlisted-object": _Entry(
            "object missing from a listing",
            "A listing omitted an object, or its common prefix, although the object was "
            "acknowledged before the listing began and was not deleted.",
        ),
        "unlisted-during-overwrite": _Entry(
            "object missing from a listing during an overwrite",
            "A listing omitted an acknowledged object while that object was being overwritten. "
            "It must show either the old version or the new one.",
        ),
        "stale-listing": _Entry(
            "stale listing",
            "A listing showed a version that had been overwritten or deleted before the listing "
            "began, or listings contradict each other.",
        ),
        "empty-prefix": _Entry(
            "empty prefix in a listing",
            "A listing with a delimiter showed a common prefix, although no object had that "
            "prefix at any time during the listing.",
        ),
        "unsorted-listing": _Entry(
            "unsorted listing",
            "The entries of a listing were not in the order of their UTF-8 bytes.",
        ),
        "malformed-listing": _Entry(
            "malformed listing",
            "A listing had a duplicate or unwritten entry, an entry outside its "
            "range, or a page that was too large or repeated itself.",
        ),
    },
    "Watches": {
        "lost-event": _Entry(
            "lost watch event",
            "A watch moved past the revision of a change without delivering its event, and "
            "reported no compaction.",
        ),
        "duplicate-event": _Entry(
            "duplicate watch event",
            "A watch delivered the same event twice, on one stream or after it was resumed "
            "from a token.",
        ),
        "event-order": _Entry(
            "watch event out of order",
            "A watch delivered an event that is older than its start revision, or older than "
            "an event that it had already delivered.",
        ),
        "split-revision": _Entry(
            "revision split across batches",
            "The events of one revision arrived in separate batches, although the system "
            "guarantees atomic batches.",
        ),
        "false-progress": _Entry(
            "false progress notification",
            "A watch reported that it had delivered every event up to a revision, but an "
            "event up to that revision had not been delivered.",
        ),
        "stale-progress": _Entry(
            "stale progress notification",
            "A watch reported progress up to a revision that it had already passed. A client "
            "that resumes from there receives old events.",
        ),
        "phantom-event": _Entry(
            "watch event without a write",
            "A watch delivered a change that no client had made.",
        ),
        "failed-write-event": _Entry(
            "watch event of a failed write",
            "A write was reported as failed, but a watch delivered its event.",
        ),
        "revision-conflict": _Entry(
            "conflicting revisions",
            "Watches or responses reported two revisions for one write, or one revision for "
            "two writes that cannot share it.",
        ),
        "wrong-previous-value": _Entry(
            "wrong previous value",
            "The previous value in a watch event is not the value that its key had before "
            "the change.",
        ),
    },
    "Counters, locks and other services": {
        "wrong-sum": _Entry(
            "wrong final counter value",
            "A node's final counter value differs from the sum of the acknowledged adds, and "
            "the adds with an unknown outcome cannot explain the difference.",
        ),
        "impossible-sum": _Entry(
            "impossible sum",
            "A read returned a counter value or a balance that the writes invoked so far cannot "
            "produce, or that omits a write which the read must reflect.",
        ),
        "duplicate-value": _Entry(
            "duplicate increment result",
            "Two increments of a counter returned the same value, so one increment was lost.",
        ),
        "value-order": _Entry(
            "increments out of commit order",
            "One increment of a counter had a later commit timestamp than another, but it "
            "produced a smaller value.",
        ),
        "value-went-back": _Entry(
            "decreasing value",
            "One increment of a counter began after another had completed, but it produced a "
            "smaller value.",
        ),
        "revoked-key": _Entry(
            "incomplete revocation",
            "A read returned a key that is attached to a lease, although the lease had been "
            "revoked before the read began. Or a revoked lease accepted a key or a second "
            "revocation.",
        ),
        "lost-lease": _Entry(
            "lost lease or key",
            "A lease or one of its keys was missing, although the lease was neither revoked nor "
            "due to expire, or the key had been detached from it.",
        ),
        "two-holders": _Entry(
            "mutual exclusion violation",
            "Two processes held the same lock at the same time.",
        ),
        "duplicate-id": _Entry(
            "duplicate ID",
            "An ID generator returned the same ID more than once.",
        ),
        "wrong-echo": _Entry(
            "wrong echo reply",
            "The reply to an echo request differs from the request.",
        ),
    },
    "Replicas and nodes": {
        "divergence": _Entry(
            "nodes did not converge",
            "Two nodes returned different values after all writes had finished, all faults "
            "were healed, and the time allowed for convergence had passed.",
        ),
        "replica-divergence": _Entry(
            "diverged replicas",
            "Replicas of the same keys contain different data, although they "
            "have applied the same log entries.",
        ),
        "replicas-differ": _Entry(
            "diverged transaction records",
            "Replicas that have applied the same log entries have different locks or commit records.",
        ),
        "lost-witness": _Entry(
            "lost data",
            "A value was written and acknowledged before the first fault, and was never changed, "
            "but it is missing at the end of the test. The system may have lost all of its data.",
        ),
        "lost-table": _Entry(
            "lost table",
            "A node that had served the test's table later reported that the table does not exist.",
        ),
        "node-crash": _Entry(
            "node crash",
            "A node exited or failed an assertion without being killed by an injected fault, "
            "or a node could not restart after a power loss. With the option `strict-nodes`, a "
            "panic or a sanitizer report in a node's log also counts.",
        ),
        "unhandled-error": _Entry(
            "unhandled client error",
            "An operation raised an exception that the client does not handle. This is an "
            "anomaly only if the checker option `unhandled` is `fail`.",
        ),
    },
    "Sweeps": {
        "failed-check": _Entry(
            "failed check",
            "An assertion of the test, or the command of `--check`, failed in an attempt of a "
            "sweep.",
        ),
        "program-down": _Entry(
            "program down",
            "After a fault of a sweep, a program kept exiting, or never became ready again.",
        ),
    },
}

DESCRIPTIONS: Final[Mapping[str, KindDescription]] = {
    kind: KindDescription(title, category, description)
    for category, kinds in _KINDS_BY_CATEGORY.items()
    for kind, (title, description) in kinds.items()
}
"""Every kind that a bundled checker reports, without the suffixes in ``ORDER_SUFFIXES``."""

ORDER_SUFFIXES: Final[Mapping[str, KindDescription]] = {
    "process": KindDescription(
        "session order violation",
        "Transactions",
        "The suffix `-process` means that the anomaly violates session order: each client's "
        "transactions must take effect in the order in which that client ran them. Without "
        "this requirement, the result would be allowed.",
    ),
    "realtime": KindDescription(
        "real-time order violation",
        "Transactions",
        "The suffix `-realtime` means that the anomaly violates real-time order: a "
        "transaction must take effect after all transactions that completed before it began. "
        "Without this requirement, the result would be allowed. A stale read is the usual "
        "cause.",
    ),
}
"""Suffixes that the isolation checkers append to a kind, as in ``G-single-realtime``."""


def description_of(kind: str) -> KindDescription | None:
    """Return the description of a kind, with or without a suffix, or None for a custom kind."""
    base_kind, _, suffix = kind.rpartition("-")
    if base_kind in DESCRIPTIONS and suffix in ORDER_SUFFIXES:
        order = ORDER_SUFFIXES[suffix]
        description = f"{DESCRIPTIONS[base_kind].description} {order.description}"
        return KindDescription(f"{order.title} ({kind})", order.category, description)
    return DESCRIPTIONS.get(kind)


def title_of(kind: str) -> str:
    """Return the title of a kind.  The title of a custom kind is its name, split into words."""
    description = description_of(kind)
    if description is not None:
        return description.title
    return " ".join(kind.replace("-", " ").replace("_", " ").split()) or "anomaly"


UNKNOWN_REASONS: Final[Mapping[str, UnknownReason]] = {
    "budget": UnknownReason(
        "the checker ran out of time or memory",
        "raise `--option check-seconds`, or recheck this run with `splitbrain check "
        "--budget-seconds`",
        "raise `--budget-seconds`, or record a history with fewer concurrent operations per key",
    ),
    "vacuous": UnknownReason(
        "too few operations succeeded to check anything",
        "fix the errors that clients report, or run longer $time_limit",
        "check that `--model` matches the history, and that the history contains successful "
        "writes and reads",
    ),
    "no-effect": UnknownReason(
        "a requested fault had no confirmed effect",
        "run longer $time_limit, or remove the fault from `--nemesis` or `--faults`",
    ),
    "refused": UnknownReason(
        "too many operations failed while no fault was active",
        "check the clients' errors and the nodes' logs; if the system is overloaded, "
        "lower `--rate` or raise `--option op-timeout`; if these failures are expected, lower "
        "`--option min-response-fraction`",
    ),
    "unexplained-errors": UnknownReason(
        "an object store sent unexplained conflicts or truncated bodies",
        "look up these requests in the logs of the server and of any proxy in front of it; to "
        "test the other requests, leave these out with `--option skip-requests`",
    ),
    "no-failover": UnknownReason(
        "no node replaced the isolated leader, so no failover was tested",
        "check whether the leader can still reach what decides the failover, such as a lock "
        "service; if a failover takes longer, raise `--option failover-seconds` and "
        "`--nemesis-interval`; if the leader is fixed, pass `--option failover-seconds=0`",
    ),
    "no-progress": UnknownReason(
        "the system did not recover after the last fault was healed",
        "check the nodes' logs; if recovery is only slow, raise `--option recovery-seconds`",
    ),
    "lost-redundancy": UnknownReason(
        "the cluster could not spare a minority after the faults were healed",
        "check the logs of the nodes that were not paused; if a node only catches up slowly, "
        "raise `--option recovery-seconds`",
    ),
    "no-answer": UnknownReason(
        "an operation hung far beyond the client's timeout",
        "make the client enforce its timeout; if operations need more time, raise `--option "
        "op-timeout`",
    ),
    "not-recovered": UnknownReason(
        "the replicas did not recover after the last fault was healed",
        "check the nodes' logs; if recovery is only slow, raise `--option recovery-seconds`",
    ),
    "not-compared": UnknownReason(
        "too few replicas were available to compare",
        "use more `--nodes`, or skip the comparison with `--check none`",
    ),
    "unfinished": UnknownReason(
        "the run ended early",
        "fix the error that ended the run, if there was one, and run the test again",
    ),
    "pod-stuck": UnknownReason(
        "a pod did not become ready again",
        "check the pod's log and events in the report; if recovery is only slow, raise `--option "
        "ready-seconds`",
    ),
    "pod-exit": UnknownReason(
        "a container exited, and it is unclear whether the database crashed",
        "check the pod's log and events in the report; if a memory limit or a liveness probe "
        "ended the container, relax it; declare an intended exit with the option "
        "`kubernetes.expected-exit`, and a harmless panic with `expected-log`",
    ),
    "pod-joined": UnknownReason(
        "a pod joined the selection during the test, and escaped its faults",
        "let any scaling or rollout finish before the test; if the pod is not part of the "
        "database, narrow `--selector`",
    ),
    "pod-leaders": UnknownReason(
        "several pods still claimed to be the leader during the final reads",
        "check the pods' logs for a split brain; if the demotion is only slow, raise the option "
        "`recovery-seconds`",
    ),
    "pod-gap": UnknownReason(
        "new pods escaped a network fault for most of its time",
        "make faults last longer with `--nemesis-interval`, or run longer $time_limit",
    ),
    "pod-event": UnknownReason(
        "the history has a pod event that this version cannot interpret",
        "check the run with the version of splitbrain that recorded it",
    ),
    "lost-assertions": UnknownReason(
        "a failed assertion of a node may have been lost",
        "make sure that the node's processes only append whole lines to the file in "
        "`ANTITHESIS_SDK_LOCAL_OUTPUT`, or unset that variable for all but one of them",
    ),
    "unread": UnknownReason(
        "the final reads could not confirm every acknowledged write",
        "check that every node serves reads at the end; if recovery is slow, raise `--option "
        "recovery-seconds`",
    ),
    "unobserved": UnknownReason(
        "some acknowledged messages were never read, so they may be lost",
        "check that the final reads succeed; if recovery is slow, raise `--option recovery-seconds` "
        "and `--option catch-up-seconds`",
        "record a history that ends by reading or draining all remaining messages",
    ),
    "watch-behind": UnknownReason(
        "a watch did not catch up before the end of the test",
        "check that every node serves watches at the end; if they are slow, raise `--option "
        "catch-up-seconds`",
    ),
    "too-early": UnknownReason(
        "the last reads came too early to show whether the nodes converge",
        "check that every node serves reads at the end; if recovery is slow, raise `--option "
        "recovery-seconds`",
        "record final reads later, or lower `--converge-seconds` if the system should converge sooner",
    ),
    "undecided": UnknownReason(
        "the isolation level could be neither proven nor ruled out",
        "check a different `--level`",
        "check a different `--level`, or record a history that ends by reading every key",
    ),
    "no-evidence": UnknownReason(
        "some transactions cannot be checked because their timestamps or outcomes are unknown",
        "make the client record the timestamps of every transaction, or run again with another "
        "`--seed`",
    ),
    "order": UnknownReason(
        "the verdict depends on an order of events that the history leaves ambiguous",
        "record more precise times from a single clock, or omit the times and give each event "
        "an index that defines its position",
    ),
    "refused-request": UnknownReason(
        "a checker rejected the history or its options",
        "correct the history or the option that the checker rejected",
    ),
    "checker-crashed": UnknownReason(
        "a checker crashed",
        "fix the checker, or report the bug if the checker is bundled; `--json` prints the traceback",
    ),
    "launcher-failed": UnknownReason(
        "splitbrain's own code failed on a node, and stopped it",
        "read the node's log, and report a bug in splitbrain unless the machine caused the error",
    ),
    "broken-contract": UnknownReason(
        "a checker returned a malformed result",
        "fix the checker so that it returns a well-formed `Result`",
    ),
    "test-error": UnknownReason(
        "a sweep's test or application failed without a failed assertion",
        "fix the exception or the exit that the verdict names; a check must fail with `assert`",
    ),
    "bypassed": UnknownReason(
        "a sweep's sandbox refused a connection or a write, or traffic bypassed the proxy",
        "use the addresses that the sweep provides, or allow the link or path that the verdict names",
    ),
    "no-check": UnknownReason(
        "a sweep had no check, so it could only list leads",
        "give the sweep a check, or dismiss the harmless leads and make the others fail it",
    ),
    "blind-check": UnknownReason(
        "a sweep's check noticed none of the damage that was done to test it",
        "make the check assert that the action has taken effect exactly once",
    ),
    "leaked-state": UnknownReason(
        "state has leaked between the attempts of a sweep",
        "keep a program's files in `{data}`, and the test's objects in the test or its fixtures",
    ),
    "unswept": UnknownReason(
        "a call that may write got no fault in a sweep",
        "make the call occur in every attempt and inside an action",
    ),
    "unconfirmed": UnknownReason(
        "an attempt of a sweep failed, but passed when it was repeated",
        "read the calls of the attempt in the report, because the failure may depend on timing",
    ),
    "unchecked": UnknownReason(
        "the application was still writing after a sweep's test had ended",
        "check the result of the action with `sweep.eventually`",
    ),
    "interrupted": UnknownReason(
        "a sweep was interrupted before its last attempt",
        "run the sweep again",
    ),
    "error": UnknownReason(
        "an error stopped a sweep before its last attempt",
        "fix the error that the verdict names, and run the sweep again",
    ),
}
"""Every ``Result.reason`` that splitbrain reports.  Advice marks flags with Markdown backticks."""
