"""The adapter from register operations to the vocabulary ``kv``."""

from __future__ import annotations

from typing import Any

from splitbrain.contracts.workload import Kv, OpenKv
from splitbrain.errors import HarnessError
from splitbrain.history.op import Op
from splitbrain.workloads.clients import SessionClient


class KvClient(SessionClient):
    """read, write, cas, delete on one key: each is one call of a ``Kv`` session."""

    def __init__(self, open_kv: OpenKv, session: Kv | None = None) -> None:
        super().__init__(open_kv, session)
        self._open_kv = open_kv

    async def _do(self, session: Kv, op: Op) -> Any:
        key = str(op.key)
        if op.f == "read":
            return await session.get(key)
        if op.f == "write":
            await session.put(key, op.value)
        elif op.f == "cas":
            old, new = op.value
            await session.cas(key, old, new)
        elif op.f == "delete":
            await session.delete(key)
        else:
            raise HarnessError(f"a register has no operation {op.f!r}")
        return op.value
