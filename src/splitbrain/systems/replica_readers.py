"""Reads single replicas, with the deployment's own method or else with its ``kv`` client."""

from __future__ import annotations

import asyncio
import contextlib
import copy
import itertools
import math
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

from msgspec.structs import replace

from splitbrain.checkers.runs.replica_comparison import key_entry
from splitbrain.contracts.deployment import Deployment
from splitbrain.contracts.replicas import ReplicaReader
from splitbrain.contracts.shared_options import ConsistencyOptions
from splitbrain.errors import Definite, Undecodable, Unsupported
from splitbrain.systems.clients import Prefixed
from splitbrain.systems.common.sessions import closing
from splitbrain.systems.deployment_calls import DeploymentCalls

_KEYS_MAX: Final = 300
_BARRIER_POLLS: Final = 20
_POLL_S: Final = 0.05


class ReportedContents(ReplicaReader):
    """Calls ``replica_contents``, which is its own barrier."""

    def __init__(self, calls: DeploymentCalls) -> None:
        self._calls = calls

    async def read(self, node: str) -> Mapping[str, object]:
        return dict(await self._calls.method("replica_contents", node))


class LocalReads(ReplicaReader):
    """Reads the keys that the test wrote. The barrier is a counter in one further key.

    Args:
        deployment: returns a deployment whose clients read from their own node.
        keys: the written keys, which are collected during the test.
    """

    def __init__(self, deployment: Callable[[], Deployment], keys: set[str]) -> None:
        self._deployment = deployment
        self._keys = keys
        self._barrier = 0
        self._writer = ""

    async def _open(self, node: str) -> contextlib.AbstractAsyncContextManager[Any]:
        session = await DeploymentCalls(self._deployment()).session("kv", node)
        return closing(Prefixed(session, ""))  # the wrapper always has a close method

    def _barrier_key(self) -> str:
        """Return a small number, because some clients support no other keys."""
        return next(key for key in map(str, itertools.count()) if key not in self._keys)

    async def write_barrier(self, node: str) -> None:
        await self._write_counter(node, self._barrier_key())
        self._writer = node

    async def _write_counter(self, node: str, key: str) -> None:
        self._barrier += 1
        async with await self._open(node) as session:
            await session.put(key, self._barrier)

    async def is_replicated(self, entry: str, nodes: Sequence[str]) -> bool:
        """Whether all nodes return new writes of the key, which rules out caches and shards."""
        key = next(key for key in self._keys if key_entry(key) == entry)
        for _ in range(2):  # a cached value may happen to expire once
            await self._write_counter(self._writer, key)
            for node in nodes:
                async with await self._open(node) as session:
                    if not await self._sees_counter(session, key):
                        return False
        return True

    async def read(self, node: str) -> Mapping[str, object]:
        if not self._keys:
            raise Unsupported("no written keys are known")
        stride = math.ceil(len(self._keys) / _KEYS_MAX)
        keys = sorted(self._keys)[::stride]
        self.skipped_keys = len(self._keys) - len(keys)
        async with await self._open(node) as session:
            if self._barrier and not await self._sees_counter(session, self._barrier_key()):
                raise Definite("lagging", "the node has not applied the latest write")
            values = {key_entry(key): await _get(session, key) for key in keys}
        return {name: value for name, value in values.items() if value is not None}

    async def _sees_counter(self, session: Any, key: str) -> bool:
        for _ in range(_BARRIER_POLLS):
            if await _get(session, key) == self._barrier:
                return True
            await asyncio.sleep(_POLL_S)
        return False


async def _get(session: Any, key: str) -> object:
    try:
        return await session.get(key)
    except Undecodable:
        return "undecodable"


def with_local_reads(deployment: Deployment, create: Callable[..., Deployment]) -> Deployment:
    """Return a copy of a running deployment that has the option ``read-from=eventual``.

    The copy shares the state of the original, and must not be closed. If ``__init__`` reads the
    option, the copy also gets the flags that depend on it.
    """
    spec = deployment.spec
    local = copy.copy(deployment)
    local.spec = replace(
        spec, options={**spec.options, **ConsistencyOptions.named(read_from="eventual")}
    )
    if any(map(_init_reads_option, type(deployment).__mro__)):
        usual = vars(create(spec=spec))
        for name, value in vars(create(spec=local.spec)).items():
            if isinstance(value, bool) and value != usual.get(name):
                setattr(local, name, value)
    return local


def _init_reads_option(kind: type) -> bool:
    """Other constructors are not called again, because they may have side effects."""
    code = getattr(vars(kind).get("__init__"), "__code__", None)
    names = (*code.co_names, *code.co_consts) if code else ()
    return any(name in names for name in ("reads_own_node", "read_from", "read-from"))
