"""The ``kv`` workload: reads, writes, deletes, compare-and-swaps and appends on single raw keys.

Every write, compare-and-swap and append uses a unique string, so a value shows where it came from.
For example, ``w7+9+12`` is write 7 followed by appends 9 and 12. A compare-and-swap expects the
last known value of its key, so that it often succeeds.

An append is implemented as a read followed by a compare-and-swap loop, and takes effect at the
attempt that succeeds.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any, Final

import msgspec

from splitbrain.checkers.linearizable.checker import LinearizableChecker
from splitbrain.checkers.linearizable.model import make_model
from splitbrain.contracts.clients import OperationOptions
from splitbrain.contracts.generator import Context, Generator
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.workload import ClientState, Kv, OpenKv, Workload
from splitbrain.env.random import Stream
from splitbrain.errors import RequestError
from splitbrain.harness.generator.transform import AdaptiveGenerator
from splitbrain.history.op import Op
from splitbrain.workloads.clients import CONTENDED, CasOptions, KvClient, change
from splitbrain.workloads.keys import (
    FinalReads,
    KeyWindow,
    ReadShare,
    SlidingKeys,
    sliding_keys,
)
from splitbrain.workloads.witness_keys import with_witness_keys, write_and_read


class KvOptions(KeyWindow, ReadShare, CasOptions):
    read_share = 0.4


OPTIONS = KvOptions.declarations()

_KEYS_MAX: Final = 64
"""The number of keys whose last known values are kept."""

_CHANGES: Final = ("write", "write", "cas", "cas", "append", "append", "delete")


def expect_last_read(generator: Generator) -> Generator:
    """Make each cas expect the last known value of its key."""

    def compare(op: Op, last_read: Mapping[Any, Any], ctx: Context) -> Op:
        if op.f != "cas":
            return op
        return msgspec.structs.replace(op, value=[last_read.get(op.key), op.value])

    return AdaptiveGenerator(generator=generator, alter=compare, learn=_learn_value, memory={})


def _learn_value(last_read: Mapping[Any, Any], event: Op) -> Mapping[Any, Any]:
    """Return the last known values of the keys after an event."""
    if event.type == "fail" and event.ext is not None and "observed" in event.ext:
        value = event.ext["observed"]
    elif event.type != "ok" or event.f == "append":
        return last_read
    elif event.f == "cas":
        value = event.value[1]
    else:
        value = None if event.f == "delete" else event.value
    values = {**last_read, event.key: value}
    if len(values) > _KEYS_MAX:
        del values[min(values)]
    return values


class KvTextClient(KvClient):
    """A register client that also supports ``append`` on strings."""

    def __init__(self, open_kv: OpenKv, tries: int) -> None:
        super().__init__(open_kv)
        self._tries = tries

    async def _do(self, session: Kv, op: Op) -> Any:
        if op.f != "append":
            return await super()._do(session, op)
        key = str(op.key)
        await change(
            session, key, lambda old: (old or "") + op.value, kind=str, tries=self._tries
        )
        return op.value


def kv(spec: TestSpec) -> Workload:
    """Reads, writes, deletes, compare-and-swaps and appends on keys must be linearizable.

    Every update writes or appends a unique string, so the checker can determine which operations
    produced each value that is read. Each key is checked separately.
    """
    options = KvOptions.of(spec)
    reads, tries = options.read_share, options.attempts
    functions, methods = _supported(OperationOptions.of(spec).client_operations)
    changes = [f for f in _CHANGES if f in functions]

    def draw(stream: Stream, unique: int) -> tuple[str, Any]:
        f = "read" if stream.random() < reads else stream.choice(changes)
        prefix = {"write": "w", "cas": "c", "append": "+"}.get(f)
        return f, None if prefix is None else f"{prefix}{unique}"

    workload = Workload(
        name="kv",
        vocabulary="kv",
        generator=expect_last_read(sliding_keys(draw, options)),
        final_generator=FinalReads(),
        final_reads="any-node",
        client=lambda open_kv: KvTextClient(open_kv, tries),
        checkers={"linearizable": LinearizableChecker(make_model("kv"))},
        functions=functions,
        client_state=ClientState.STATELESS,
        methods=methods,
        answers=frozenset({"cas-mismatch", CONTENDED}),
    )
    return with_witness_keys(
        workload, spec, write_and_read("write", "w0", "w0"), window=options
    )


def _supported(operations: Collection[str]) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """Return the workload's functions and methods. A client program may omit cas or delete."""
    if "delete" in operations and "cas" not in operations:
        return ("read", "write", "delete"), ("get", "put", "delete")
    if "cas" in operations and "delete" not in operations:
        return ("read", "write", "cas", "append"), ("get", "put", "cas")
    return ("read", "write", "delete", "cas", "append"), ("get", "put", "delete", "cas")


WORKLOADS = {"kv": kv}


def kv_ops(*, keys: int = 6, **shares: int) -> Generator:
    """Return an endless generator of random ``KvClient`` operations, for use in a custom workload.

    Each write and each compare-and-swap (cas) stores a number that is unique in the test. A cas
    uses the last known value of its key as the expected value, so that it often succeeds.

    >>> from splitbrain.harness.generator import invocations, limit
    >>> ops = invocations(limit(1000, kv_ops(read=3, write=1, keys=2)))
    >>> 700 < sum(op.f == "read" for op in ops) < 800, {op.key for op in ops[:50]}
    (True, {0, 1})

    Args:
        keys: the number of keys in use at a time. After 100 to 200 operations, a key is replaced
            with a new one.
        shares: the relative frequencies of read, write, cas and delete.

    Raises:
        RequestError: an unknown operation was specified, or none at all.
    """
    functions = tuple(f for f, share in shares.items() for _ in range(share))
    unknown_functions = sorted(shares.keys() - {"read", "write", "cas", "delete"})
    if unknown_functions or not functions:
        problem = "no operations were specified"
        if unknown_functions:
            problem = f"unknown operation {unknown_functions[0]}"
        raise RequestError(
            f"kv_ops: {problem}. Specify the relative frequencies of read, write, cas and "
            "delete, for example read=3, write=1"
        )

    def draw(stream: Stream, unique: int) -> tuple[str, Any]:
        f = stream.choice(functions)
        return f, unique if f in ("write", "cas") else None

    return expect_last_read(SlidingKeys(draw=draw, width=keys))
