"""The ``lock`` workload, which checks that a lock never has two holders.

A process that holds a lock releases it in its next operation. There are two implementations:

``locks=transactions``  A lock is a key that contains its holder's token or is absent. If the
                        holder crashes, the lock stays held, so locks are retired regularly.
``locks=service``       The system's native locks, which may be tied to a lease that the holder
                        renews.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final, Literal

import msgspec

from splitbrain.checkers.linearizable.checker import LinearizableChecker
from splitbrain.checkers.linearizable.model import Action
from splitbrain.checkers.linearizable.objects.locks import Lock
from splitbrain.checkers.linearizable.sequential_object import SequentialObject
from splitbrain.checkers.scope import splits_by_key
from splitbrain.checkers.verdict import Checker
from splitbrain.checkers.workloads.durability import Access, DataType, KeyHistory, Write
from splitbrain.checkers.workloads.lock import PAUSED_S, HoldersChecker
from splitbrain.contracts.generator import Context, Generator
from splitbrain.contracts.option import option
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.workload import ClientState, Locks, Txn, Workload
from splitbrain.env.random import Stream
from splitbrain.errors import Definite
from splitbrain.harness.generator.transform import AdaptiveGenerator
from splitbrain.history.history import History
from splitbrain.history.op import Op
from splitbrain.workloads.clients import SessionClient
from splitbrain.workloads.durability import (
    with_durability,
)
from splitbrain.workloads.txn_client import (
    Guarantee,
    TxnWorkloadOptions,
    read,
    steps,
    transactional,
)
from splitbrain.workloads.txn_keys import TxnWindow, final_by_key, sliding_txns
from splitbrain.workloads.witness_keys import with_witness_keys, write_and_read


class LockOptions(TxnWorkloadOptions, TxnWindow):
    keys = 3
    key_life = 60
    locks: Literal["transactions", "service"] | None = option(
        None,
        "Whether the lock workload builds locks from transactions or uses the system's lock "
        "service. The default is the service if the system has one.",
    )


OPTIONS = LockOptions.declarations()
_FUNCTIONS: Final = ("acquire", "release")
_ANSWERS: Final = frozenset({"lock-held", "not-held"})
_CONTENTION: Final = 4
"""While a holder is paused, one in this many acquisitions requests its lock."""

_Paused = Mapping[int, tuple[int, float]]
"""For each paused process, its lock and the seconds for which it has yet to sleep."""


def release_held_locks(generator: Generator) -> Generator:
    """Make each process that holds a lock release it next. Other processes follow the generator."""

    def release(op: Op, held_locks: Mapping[int, tuple[int, int]], ctx: Context) -> Op:
        if op.process not in held_locks:
            return op
        key, token = held_locks[op.process]
        return msgspec.structs.replace(op, f="release", key=key, value=token)

    return AdaptiveGenerator(
        generator=generator, alter=release, learn=_update_holders, memory={}, postpones=True
    )


def _update_holders(
    held_locks: Mapping[int, tuple[int, int]], event: Op
) -> Mapping[int, tuple[int, int]]:
    """Return the (lock, token) that each process holds after an event."""
    if event.f == "acquire" and event.type == "ok":
        return {**held_locks, event.process: (event.key, event.value)}
    released = event.f == "release" and (
        event.type == "ok" or (event.error or "").startswith("not-held")
    )
    if event.process in held_locks and (event.type == "info" or released):
        return {
            process: lock for process, lock in held_locks.items() if process != event.process
        }
    return held_locks


def _with_pauses(acquisitions: Generator) -> Generator:
    """Extend ``release_held_locks`` for holders that the ``client-pause`` fault has paused.

    Such a process sleeps before its release. Other processes keep requesting its lock, which would
    otherwise be retired before its lease expires.
    """

    def contend(op: Op, paused: _Paused, ctx: Context) -> Op:
        if not paused or op.value % _CONTENTION:
            return op
        locks = [key for key, _ in paused.values()]
        return msgspec.structs.replace(op, key=locks[op.value // _CONTENTION % len(locks)])

    def sleep(op: Op, paused: _Paused, ctx: Context) -> Op:
        _, seconds = paused.get(op.process, (None, 0.0))
        return (
            msgspec.structs.replace(op, f="sleep", key=None, value=seconds) if seconds else op
        )

    # The sleep replaces a release, which is offered again until it has been invoked.
    contending = AdaptiveGenerator(
        generator=acquisitions, alter=contend, learn=_update_paused, memory={}
    )
    return AdaptiveGenerator(
        generator=release_held_locks(contending), alter=sleep, learn=_update_paused, memory={}
    )


def _update_paused(paused: _Paused, event: Op) -> _Paused:
    if event.ext and PAUSED_S in event.ext:
        return {**paused, event.process: (event.key, event.ext[PAUSED_S])}
    if event.process not in paused:
        return paused
    if event.f == "sleep":
        return {**paused, event.process: (paused[event.process][0], 0.0)}
    return {process: pause for process, pause in paused.items() if process != event.process}


class LockClient(SessionClient):
    """Maps each operation to one call on a ``Locks`` session."""

    async def _do(self, session: Locks, op: Op) -> Any:
        await getattr(session, op.f)(_lock_name(op))
        return op.value


class TransactionalLock(Lock):
    """A lock that can also be read. A read returns the holder's token, or None."""

    name = "transactional-lock"
    family: str | None = None
    functions = (*_FUNCTIONS, "read")
    observing = ("read",)

    def apply(self, state: Any, f: str, value: Any) -> tuple[Any, Any] | None:
        """Apply an operation, using the same states as a plain lock."""
        if f == "read":
            return state, state[0] if state else None
        return super().apply(state, f, value)

    def action(self, invoke: Op, completion: Op | None) -> Action | None:
        """Ignore rejected operations, because their transactions were rolled back."""
        action = SequentialObject.action(self, invoke, completion)
        return action if invoke.f == "read" else super().action(invoke, completion)

    @splits_by_key
    def split(self, history: History) -> Mapping[Any, History]:
        """Treat each key as a separate lock."""
        return history.filter(lambda op: op.f in self.functions).by_key()


def _lock_name(op: Op) -> str:
    return f"lock-{op.key:08d}"


def _draw(stream: Stream, keys: tuple[int, ...], unique: int) -> tuple[str, Any, Any, int]:
    return "acquire", stream.choice(keys), unique, unique + 1


def lock(spec: TestSpec) -> Workload:
    """A lock must never have two holders (requires a lock service or transactions).

    Each client acquires a randomly chosen lock, and releases it in its next operation. The workload
    uses the system's lock service if there is one. Otherwise, it implements the locks with
    transactions.
    """
    options, guarantee = LockOptions.of(spec), Guarantee.of(spec)
    acquisitions = sliding_txns(_draw, options)
    default_locks = "service" if spec.vocabulary == "lock" else "transactions"
    if (options.locks or default_locks) == "service":
        return Workload(
            name="lock",
            vocabulary="lock",
            generator=_with_pauses(acquisitions),
            client=LockClient,
            checkers={"lock": HoldersChecker()},
            functions=_FUNCTIONS,
            client_state=ClientState.STATEFUL,
            answers=_ANSWERS,
        )
    guarantee.reject_lost_updates("lock")

    async def acquire(txn: Txn, op: Op, locking: bool) -> Any:
        holder = await read(txn, _lock_name(op), locking=locking)
        if holder is not None:
            raise Definite("lock-held", f"by {holder}")
        await txn.put(_lock_name(op), op.value)
        return op.value

    async def release(txn: Txn, op: Op, locking: bool) -> Any:
        if await read(txn, _lock_name(op), locking=locking) != op.value:
            raise Definite("not-held")
        await txn.delete(_lock_name(op))
        return op.value

    async def read_holder(txn: Txn, op: Op, locking: bool) -> Any:
        return await txn.get(_lock_name(op))

    checkers: dict[str, Checker] = {"lock": HoldersChecker()}
    if guarantee.reads_are_current:
        checkers["model"] = LinearizableChecker(TransactionalLock())
    workload = transactional(
        "lock",
        steps(options, acquire=acquire, release=release, read=read_holder),
        spec=spec,
        generator=release_held_locks(acquisitions),
        final_generator=final_by_key("read", len(spec.nodes)),
        functions=_FUNCTIONS,
        client_state=ClientState.STATEFUL,
        checkers=checkers,
        answers=_ANSWERS,
    )
    workload = with_witness_keys(workload, spec, write_and_read("acquire", 1, 1))
    if guarantee.reads_are_current or guarantee.timestamps:
        return workload
    return with_durability(
        workload, spec, _Holder(), _accesses, "lock {}".format, key_noun="lock"
    )


class _Holder(DataType):
    """The token in a lock, for the durability check. A write acquires or releases its token."""

    def missing(self, key: KeyHistory, value: Any) -> Sequence[Write]:
        last_writes = {write.value: write for write in key.writes}
        return [
            write
            for token, write in last_writes.items()
            if write.end and (write.invoke.f == "acquire") != (value == token)
        ]

    def describe_loss(self, key: KeyHistory, write: Write, value: Any) -> tuple[str, str]:
        found = "no holder" if value is None else f"token {value}"
        return f"{write.invoke.f}d the lock with token {write.value}", f"returned {found}"


def _accesses(op: Op) -> list[Access]:
    kinds = {"read": "r", "acquire": "w", "release": "w"}
    return [(kinds[op.f], op.key, op.value)] if op.f in kinds else []


WORKLOADS = {"lock": lock}
