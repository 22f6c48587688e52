"""The adapter from a workload's operations to the vocabulary ``txn``.

A workload provides one function that does an operation in a session.  This client puts what became
known of the transaction (its footprint) into the completion's ``ext``, even if it failed, or its
outcome is unknown: checkers need that to find the write that a later read saw.

Micro-operations, the lists of ``txn`` operations, with the workload's keys:

    ["r", k, null]            read; the result replaces null
    ["lock", k, null]         read and lock (a plain read in an optimistic transaction)
    ["w", k, v]               write
    ["append", k, v]          read a list and write it with one more element
    ["insert", k, v]          write a key that must be absent
    ["delete", k, null]       remove
    ["scan", [k, k2], null]   read all keys from k to before k2: [[k, v], ...]
    ["compare", k, v]         continue only if the value is v, else ``compare-failed``
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from typing import Any, Final, Literal, Self

import msgspec

from splitbrain.checkers.isolation.levels import weaker
from splitbrain.checkers.transactions.evidence import Footprint
from splitbrain.checkers.transactions.invariants import InvariantChecker
from splitbrain.checkers.transactions.timestamps import TimestampChecker
from splitbrain.checkers.verdict import Checker
from splitbrain.contracts.generator import Generator
from splitbrain.contracts.option import option
from splitbrain.contracts.shared_options import ConsistencyOptions
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.workload import (
    OpenTransactions,
    Transactions,
    Txn,
    TxnOptions,
    Workload,
)
from splitbrain.errors import (
    UNTOLD,
    Definite,
    HarnessError,
    RequestError,
    Undecodable,
    Undetermined,
    Unsupported,
)
from splitbrain.harness.validate import mistake_ext
from splitbrain.history.op import Op
from splitbrain.workloads.clients import SessionClient, close_session, of_kind
from splitbrain.workloads.txn_keys import FINAL


class TxnWorkloadOptions(ConsistencyOptions, owner="workloads"):
    """Options of every transactional workload."""

    commit_path: Literal[
        "", "2pc", "by-region", "parallel", "async", "1pc", "group", "mixed"
    ] = option(
        "",
        "Protocol by which transactions commit. With mixed, they alternate between protocols. "
        "By default the system chooses.",
    )


OPTIONS = TxnWorkloadOptions.declarations()

WITHOUT_LOCKS: Final = "prefix"
"""Reads use a current snapshot, but concurrent updates may be lost."""

ANSWERS: Final = frozenset(
    {"write-conflict", "deadlock", "lock-timeout", "already-exists", "aborted"}
)
"""Errors by which a system may reject any transaction."""

_MIXED_PATHS: Final = ("async", "2pc", "1pc", "parallel", "by-region")

Act = Callable[[Transactions, Op, Footprint], Awaitable[Any]]
"""Does one operation, and returns the value of its completion."""

Step = Callable[[Txn, Op, bool], Awaitable[Any]]
"""Does one operation inside a transaction; the last argument: lock the keys that it reads."""

Naming = Callable[[Any], str]
"""From the workload's key to the system's."""


class TxnClient(SessionClient):
    """Does operations by ``act``."""

    def __init__(
        self, opener: OpenTransactions, act: Act, session: Transactions | None = None
    ) -> None:
        super().__init__(opener, session)
        self._act = act
        self._node: str | None = None

    async def open(self, node: str) -> Self:
        client = await super().open(node)
        client._node = node
        return client

    async def invoke(self, op: Op) -> Op:
        """Do the operation; its completion has what became known of its transaction."""
        session, foot = self._session, Footprint()
        if session is None:
            raise HarnessError("this client was not opened")
        value: Any
        try:
            if op.f == "dump":
                value = await self._dump(session, op.node)
            elif op.f == "timestamp":
                value = await session.timestamp()
            else:
                value = await self._act(session, op, foot)
        except HarnessError:
            raise
        except Undecodable as garbage:
            return _completion(op, "fail", str(garbage), {**_ext(foot), **garbage.ext})
        except Definite as refusal:
            has_observation = refusal.observed is not None and refusal.observed is not UNTOLD
            observed = {"observed": refusal.observed} if has_observation else {}
            ext = {**_ext(foot), **observed, **mistake_ext(refusal)}
            return _completion(op, "fail", str(refusal), ext)
        except Undetermined as error:
            return _completion(op, "info", str(error), {**_ext(foot), **mistake_ext(error)})
        except Exception as error:  # noqa: BLE001 - after any other error the outcome is unknown
            ext = {**_ext(foot), **mistake_ext(error)}
            return _completion(op, "info", f"{type(error).__name__}: {error}", ext)
        return msgspec.structs.replace(op, type="ok", value=value, ext=_ext(foot) or None)

    async def _dump(self, session: Transactions, node: str | None) -> Mapping[str, Any]:
        """The content of a node; if it is not the client's own, by a session with that node."""
        if node in (None, self._node):
            return await _dump_of(session)
        try:
            node_session: Transactions = await self._opener(node)
        except HarnessError:
            raise
        except Exception as error:  # whatever failed, that node cannot be read
            raise Definite("no-dump", f"{node}: {error}") from error
        try:
            return await _dump_of(node_session)
        finally:
            await close_session(node_session)


async def _dump_of(session: Transactions) -> Mapping[str, Any]:
    if not hasattr(session, "dump"):
        raise Definite("no-dump", "the client has no dump method")
    return await session.dump()


def _ext(foot: Footprint) -> dict[str, Any]:
    return foot.ext() if foot.start_ts else {}


def _completion(op: Op, kind: Any, error: str, ext: Mapping[str, Any]) -> Op:
    text = " ".join(error.split())
    return msgspec.structs.replace(op, type=kind, error=text, ext=ext or None)


def txn_options(options: TxnWorkloadOptions, op: Op) -> TxnOptions:
    """How to run an operation's transaction; with mode ``both`` half of them are pessimistic.

    Stale reads need a version: a transaction without one reads from leaders.  Final reads have to see
    every acknowledged write.  Read committed does not promise that, so they read a snapshot; nor do
    replicas that answer from their own state, so they read from the leader.
    """
    mode = options.txn_mode
    if mode == "both":
        # Not the parity of the index: under a steady load all invocations have the same one.
        mode = "pessimistic" if op.index.bit_count() % 2 else "optimistic"
    isolation: Any = options.isolation  # a system with other levels follows its own setting
    if op.ext == FINAL and isolation == "read-committed":
        isolation = "snapshot"
    path: str = options.commit_path
    if path == "mixed":
        path = _MIXED_PATHS[op.index // 2 % len(_MIXED_PATHS)]
    read_from = options.read_from
    if read_from == "stale" or (op.ext == FINAL and read_from == "eventual"):
        read_from = "leader"
    reads_only = op.f == "read" or (op.f == "txn" and all(kind == "r" for kind, *_ in op.value))
    return TxnOptions(
        mode=mode, isolation=isolation, path=path, read_from=read_from, reads_only=reads_only
    )


def steps(options: TxnWorkloadOptions, **steps_by_function: Step) -> Act:
    """Does each operation in one transaction, by the step for its function."""

    async def act(session: Transactions, op: Op, foot: Footprint) -> Any:
        if op.f not in steps_by_function:
            raise HarnessError(f"this workload has no operation {op.f!r}")
        how = txn_options(options, op)
        locking = how.mode == "pessimistic" and options.locking_reads
        return await session.transact(
            lambda txn: steps_by_function[op.f](txn, op, locking), how, foot
        )

    return act


def transactional(
    name: str,
    act: Act,
    *,
    spec: TestSpec,
    generator: Generator,
    final_generator: Generator,
    functions: tuple[str, ...],
    checkers: Mapping[str, Checker] = {},
    answers: Iterable[str] = (),
    stale: bool = False,
) -> Workload:
    """A workload on transactions, also judged by their timestamps and records if there are any."""
    if spec.timestamps:
        checkers = {
            **checkers,
            "timestamps": TimestampChecker(),
            "invariants": InvariantChecker(),
        }
    return Workload(
        name=name,
        vocabulary="txn",
        generator=generator,
        final_generator=final_generator,
        client=lambda opener: TxnClient(opener, act),
        checkers=checkers,
        functions=functions,
        answers=ANSWERS.union(answers),
        stale=stale,
    )


class Guarantee(msgspec.Struct, frozen=True):
    """The isolation level that a test is checked against, and whether transactions have timestamps."""

    level: str
    timestamps: bool

    @classmethod
    def of(cls, spec: TestSpec) -> Self:
        return cls(spec.level or _promised_level(TxnWorkloadOptions.of(spec)), spec.timestamps)

    def implies(self, level: str) -> bool:
        return level in weaker(self.level)

    @property
    def allows_lost_updates(self) -> bool:
        return not self.implies("update-atomic")

    @property
    def needs_durability_check(self) -> bool:
        """False if the check by timestamps already finds every lost write, and explains it better."""
        return not (self.timestamps and self.implies("strong-snapshot-isolation"))

    @property
    def orders_writes(self) -> bool:
        """Whether a write must replace every value that was acknowledged before it began."""
        return self.implies("strong-read-uncommitted") or not self.allows_lost_updates

    def reject_lost_updates(self, workload: str) -> None:
        """Raise RequestError if the level allows lost updates, which the workload would report."""
        if self.allows_lost_updates:
            raise RequestError(
                f"{workload}: {self.level} allows lost updates; choose "
                "isolation=serializable, or a level and locks that rule them out"
            )


def _promised_level(options: TxnWorkloadOptions) -> str:
    """The isolation level that follows from the options, for a system that declares none.

    Pessimistic transactions that lock what they read are ordered by their locks.  Without those locks
    updates may be lost, but the reads of a serializable one must still be valid when it commits.
    """
    if options.isolation == "serializable":
        return "strong-serializable"
    if options.isolation == "read-committed":
        return "read-committed"
    if options.txn_mode != "optimistic" and not options.locking_reads:
        return WITHOUT_LOCKS
    is_pessimistic = options.txn_mode == "pessimistic"
    return "strong-serializable" if is_pessimistic else "strong-snapshot-isolation"


def require_timestamps(name: str, spec: TestSpec) -> None:
    """Reject (Unsupported) a system without timestamps, for a workload that is checked by them."""
    if not spec.timestamps:
        raise Unsupported(
            f"{name} needs the timestamps of transactions, which {spec.system} does not report"
        )


async def read(txn: Txn, key: str, *, locking: bool, kind: type | None = None) -> Any:
    """The key's value; with ``locking`` the key is locked, which makes the transaction serializable.

    Raises:
        Undecodable: it is not of the kind of this workload's values.
    """
    value = await (txn.get_for_update(key) if locking else txn.get(key))
    return value if kind is None else of_kind(value, kind, key)


async def run_micros(
    txn: Txn, micros: Sequence[Sequence[Any]], naming: Naming, *, mode: str, locking: bool
) -> list[list[Any]]:
    """Do micro-operations in order; return the same list with the results of reads.

    ``mode`` is that of the transaction.  With ``locking``, the reads of a pessimistic one lock.
    """
    pessimistic = mode == "pessimistic"
    results: list[list[Any]] = []
    for kind, key, value in micros:
        result = value
        if kind in ("r", "lock"):
            lock = pessimistic and (locking or kind == "lock")
            result = await read(txn, naming(key), locking=lock)
        elif kind == "scan":
            begin, end = (naming(bound) for bound in key)
            result = [list(pair) for pair in await txn.scan(begin, end)]
        else:
            await _change(txn, kind, naming(key), value, locking=pessimistic and locking)
        results.append([kind, key, result])
    return results


async def _change(txn: Txn, kind: str, key: str, value: Any, *, locking: bool) -> None:
    if kind == "w":
        await txn.put(key, value)
    elif kind == "append" and hasattr(txn, "append"):
        await txn.append(key, value)
    elif kind == "append":
        old = await read(txn, key, locking=locking, kind=list)
        await txn.put(key, [*(old or []), value])
    elif kind == "insert":
        await txn.insert(key, value)
    elif kind == "delete":
        await txn.delete(key)
    elif kind == "compare":
        current = await read(txn, key, locking=locking)
        if current != value:
            raise Definite("compare-failed", f"saw {current}", observed=current)
    else:
        raise HarnessError(f"a transaction has no micro-operation {kind!r}")
