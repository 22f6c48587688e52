"""The adapter between a workload's operations and the ``txn`` vocabulary.

A workload provides one function that runs an operation in a session. This client stores what is
known about the transaction (its footprint) in the completion's ``ext``, even if the transaction
failed or its outcome is unknown. Checkers need the footprint to find the write that a later read
saw.

The value of a ``txn`` operation is a list of these micro-operations on the workload's keys:

    ["r", k, null]            read; the result replaces null
    ["lock", k, null]         read and lock (a plain read in an optimistic transaction)
    ["w", k, v]               write
    ["append", k, v]          read a list and write it back with one more element
    ["insert", k, v]          write a key that must be absent
    ["delete", k, null]       delete
    ["scan", [k, k2], null]   read all keys in [k, k2), as [[k, v], ...]
    ["compare", k, v]         fail with ``compare-failed`` unless the value is v
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from typing import Any, Final, Literal, Self

import msgspec

from splitbrain.checkers.isolation.levels import allows, level_of, weaker
from splitbrain.checkers.transactions.evidence import Footprint
from splitbrain.checkers.transactions.invariants import InvariantChecker
from splitbrain.checkers.transactions.timestamps import TimestampChecker
from splitbrain.checkers.verdict import Checker
from splitbrain.checkers.workloads.final_reads import Skipped
from splitbrain.contracts.generator import Generator
from splitbrain.contracts.option import option
from splitbrain.contracts.shared_options import ConsistencyOptions
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.workload import (
    ClientState,
    OpenTransactions,
    Transactions,
    Txn,
    TxnOptions,
    Workload,
)
from splitbrain.errors import (
    NOT_REPORTED,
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
    """Options shared by all transactional workloads."""

    commit_path: Literal[
        "", "2pc", "by-region", "parallel", "async", "1pc", "group", "mixed"
    ] = option(
        "",
        "The commit protocol that transactions use. With 'mixed', transactions alternate "
        "between several protocols. By default, the system under test chooses the protocol.",
    )


OPTIONS = TxnWorkloadOptions.declarations()

WITHOUT_LOCKS: Final = "prefix"
"""The level of pessimistic transactions without locking reads, which can lose updates."""

ANSWERS: Final = frozenset(
    {"write-conflict", "deadlock", "lock-timeout", "already-exists", "aborted"}
)
"""Error codes with which a system may legitimately reject any transaction."""

_MIXED_PATHS: Final = ("async", "2pc", "1pc", "parallel", "by-region")

Act = Callable[[Transactions, Op, Footprint], Awaitable[Any]]
"""Runs one operation, and returns the value for its completion."""

Step = Callable[[Txn, Op, bool], Awaitable[Any]]
"""Runs one operation inside a transaction. The last argument selects locking reads."""

Naming = Callable[[Any], str]
"""Maps a workload's key to the system's key."""


class TxnClient(SessionClient):
    """A client that runs each operation by calling ``act``."""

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
        """Run the operation, and attach the transaction's footprint to its completion."""
        session, foot = self._session, Footprint()
        if session is None:
            raise HarnessError(
                "the client's invoke() method was called before the client was opened"
            )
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
        except Definite as rejection:
            has_observation = (
                rejection.observed is not None and rejection.observed is not NOT_REPORTED
            )
            observed = {"observed": rejection.observed} if has_observation else {}
            ext = {**_ext(foot), **observed, **mistake_ext(rejection)}
            return _completion(op, "fail", str(rejection), ext)
        except Undetermined as error:
            return _completion(op, "info", str(error), {**_ext(foot), **mistake_ext(error)})
        except Exception as error:  # noqa: BLE001 - after any other error the outcome is unknown
            ext = {**_ext(foot), **mistake_ext(error)}
            return _completion(op, "info", f"{type(error).__name__}: {error}", ext)
        return msgspec.structs.replace(op, type="ok", value=value, ext=_ext(foot) or None)

    async def _dump(self, session: Transactions, node: str | None) -> Mapping[str, Any]:
        """Dump a node, using a temporary session if it is not this client's node."""
        if node in (None, self._node):
            return await _dump_of(session)
        try:
            node_session: Transactions = await self._opener(node)
        except HarnessError:
            raise
        except Exception as error:  # any failure means that the node cannot be dumped
            raise Definite("no-dump", f"{node}: {error}") from error
        try:
            return await _dump_of(node_session)
        finally:
            await close_session(node_session)


async def _dump_of(session: Transactions) -> Mapping[str, Any]:
    if not hasattr(session, "dump"):
        raise Definite(
            "no-dump",
            "cannot read the node's stored records, because the client has no dump() method",
        )
    return await session.dump()


def _ext(foot: Footprint) -> dict[str, Any]:
    return foot.ext() if foot.start_ts else {}


def _completion(op: Op, kind: Any, error: str, ext: Mapping[str, Any]) -> Op:
    text = " ".join(error.split())
    return msgspec.structs.replace(op, type=kind, error=text, ext=ext or None)


def txn_options(options: TxnWorkloadOptions, op: Op) -> TxnOptions:
    """Return the options for an operation's transaction.

    With mode ``both``, half of the transactions are pessimistic. Stale reads require a version, so
    a transaction without one reads from leaders. Final reads must see every acknowledged write,
    which neither read committed nor eventually consistent replicas guarantee. They therefore read a
    snapshot from the leader.
    """
    mode = options.txn_mode
    if mode == "both":
        # The parity of the index would not work, because it is constant under a steady load.
        mode = "pessimistic" if op.index.bit_count() % 2 else "optimistic"
    isolation: Any = options.isolation  # a system with other levels uses its own setting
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
    """Return an ``Act`` that runs each operation in one transaction, using its function's step."""

    async def act(session: Transactions, op: Op, foot: Footprint) -> Any:
        if op.f not in steps_by_function:
            raise HarnessError(
                f"unknown operation {op.f!r}: expected one of {', '.join(steps_by_function)}"
            )
        txn_opts = txn_options(options, op)
        locking = txn_opts.mode == "pessimistic" and options.locking_reads
        return await session.transact(
            lambda txn: steps_by_function[op.f](txn, op, locking), txn_opts, foot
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
    client_state: ClientState = ClientState.STATELESS,
) -> Workload:
    """Create a transactional workload, adding the timestamp and invariant checkers if supported."""
    options = TxnWorkloadOptions.of(spec)
    own_level = _promised_level(options)
    if not checkers and options.level and level_of(options.level) not in weaker(own_level):
        problem = f"the {name} workload checks only the transactions' own level, {own_level}"
        checkers = {"level": Skipped(problem, "undecided")}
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
        final_reads="any-node",
        client=lambda opener: TxnClient(opener, act),
        checkers=checkers,
        functions=functions,
        client_state=client_state,
        answers=ANSWERS.union(answers),
        stale=stale,
    )


class Guarantee(msgspec.Struct, frozen=True):
    """The isolation level to check, and whether transactions report timestamps."""

    level: str
    timestamps: bool

    @classmethod
    def of(cls, spec: TestSpec) -> Self:
        return cls(spec.level or _promised_level(TxnWorkloadOptions.of(spec)), spec.timestamps)

    def allows(self, kind: str) -> bool:
        return allows(self.level, kind)

    @property
    def reads_are_current(self) -> bool:
        return not self.allows("stale-read")

    @property
    def is_without_locks(self) -> bool:
        """Whether the level stands for pessimistic transactions that read current snapshots."""
        return self.timestamps and self.level == WITHOUT_LOCKS

    @property
    def allows_lost_updates(self) -> bool:
        return self.allows("lost-update")

    @property
    def needs_durability_check(self) -> bool:
        """False if the timestamp replay already finds every lost write, which it explains better."""
        return not (self.timestamps and self.reads_are_current)

    @property
    def orders_writes(self) -> bool:
        """Whether a write must overwrite every value that was acknowledged before it began."""
        return not (self.allows("G0-realtime") and self.allows_lost_updates)

    def reject_lost_updates(self, workload: str) -> None:
        """Raise RequestError if the level allows lost updates, which the workload cannot tolerate."""
        if self.allows_lost_updates:
            raise RequestError.about(
                f"the {workload} workload",
                f"cannot run at isolation level {self.level}, because "
                "that level allows lost updates. Use --option isolation=serializable, or "
                "another isolation level or locking mode that prevents lost updates",
            )


def _promised_level(options: TxnWorkloadOptions) -> str:
    """Derive the isolation level from the options, for a system that does not declare one.

    Pessimistic transactions that lock what they read are serialized by their locks. Without those
    locks, updates can be lost, unless the transaction is serializable and therefore validates its
    reads at commit.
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
    """Raise Unsupported if the system does not report the timestamps that a workload needs."""
    if not spec.timestamps:
        raise Unsupported.about(
            f"the {name} workload",
            f"requires transaction timestamps, which {spec.system} does not report",
        )


async def read(txn: Txn, key: str, *, locking: bool, kind: type | None = None) -> Any:
    """Read a key. If ``locking`` is true, also lock it, which makes the transaction serializable.

    Raises:
        Undecodable: the value is not of the type that the workload writes.
    """
    value = await (txn.get_for_update(key) if locking else txn.get(key))
    return value if kind is None else of_kind(value, kind, key)


async def run_micros(
    txn: Txn, micros: Sequence[Sequence[Any]], naming: Naming, *, mode: str, locking: bool
) -> list[list[Any]]:
    """Run micro-operations in order, and return them with the results of reads filled in.

    ``mode`` is the transaction's mode. If ``locking`` is true, the reads of a pessimistic
    transaction take locks.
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
            raise Definite("compare-failed", f"found {current}", observed=current)
    else:
        raise HarnessError(f"unknown micro-operation {kind!r}")
