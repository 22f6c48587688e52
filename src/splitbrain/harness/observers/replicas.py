"""Reads the replicas after the final reads. ``checkers.runs.replica_comparison`` has the rules."""

from __future__ import annotations

import asyncio
import zlib
from collections.abc import Mapping
from typing import Any, Final

import msgspec

from splitbrain.checkers.runs.replica_comparison import (
    REPLICA_COMPARISON,
    ROUNDS_MIN,
    ComparisonRecord,
    Round,
)
from splitbrain.contracts.replicas import ComparisonPlan, ReplicaReader
from splitbrain.errors import Definite, Unsupported
from splitbrain.harness.observers.base import ObservedRun, RunObserver
from splitbrain.harness.workers import one_line

_CALL_TIMEOUT_S: Final = 5.0
_UNREADABLE_WAIT_S: Final = 3.0
"""How long to wait for a node that lags or fails, if the others agree."""
_PAUSE_STEP_S: Final = 0.05
_DIFFERENCES_MAX: Final = 10
_TEXT_MAX: Final = 90


class ReplicaComparison(RunObserver):
    awaits_recovery = False

    def __init__(self, run: ObservedRun, plan: ComparisonPlan) -> None:
        super().__init__(run)
        self._is_requested = plan.is_requested
        self._testbed = run.setup.testbed
        self._nodes = run.setup.test.client_nodes
        self._reader = None if plan.why_not else run.setup.running.replica_reader()
        self._record = ComparisonRecord(
            nodes=len(self._nodes), stable_s=plan.stable_s, why_not=plan.why_not
        )

    async def after_final(self) -> None:
        record = self._record
        if self._run.is_stopped or record.why_not:
            return
        if self._reader is None:
            record.why_not = "the system's nodes cannot be read separately"
        elif self._run.heal_failed:
            record.why_not = "a fault could not be healed"
        else:
            try:
                await self._compare(self._reader)
            except Unsupported as error:
                record.why_not = str(error)
            record.skipped_keys = self._reader.skipped_keys

    def end_marker(self) -> Mapping[str, Any]:
        if self._record.rounds or self._record.why_not:
            return {REPLICA_COMPARISON: msgspec.to_builtins(self._record)}
        return {}

    async def _compare(self, reader: ReplicaReader) -> None:
        record, begin_ns = self._record, self._testbed.time_ns()
        latest = await self._read_all(reader)
        if self._all_agree(latest):
            record.rounds.append(latest)  # nodes that agree need no barrier
            return
        while not self._run.is_stopped:
            latest = await self._read_after_barrier(reader)
            record.rounds.append(latest)
            if diverged := record.diverged():
                if not self._is_requested:
                    record.why_not = await self._why_incomparable(reader, diverged[0])
                return
            if self._is_complete(latest, begin_ns):
                return
            await asyncio.sleep(_PAUSE_STEP_S * len(record.rounds))

    async def _why_incomparable(self, reader: ReplicaReader, entry: str) -> str:
        nodes = list(self._record.rounds[-1].differences[entry])
        try:
            async with asyncio.timeout(len(nodes) * _CALL_TIMEOUT_S):
                if await reader.is_replicated(entry, nodes):
                    return ""
        except Exception as error:  # noqa: BLE001  # the verdict states it
            return f"{entry} differs, but confirming that failed with {one_line(error)}"
        return (
            f"{entry} differs, but not all nodes return its new values, so they may cache or "
            "shard their keys; if they do not, pass --option compare-replicas=true"
        )

    def _all_agree(self, latest: Round) -> bool:
        return not latest.differences and not any(map(self._is_running, latest.errors))

    def _is_complete(self, latest: Round, begin_ns: int) -> bool:
        """Whether all running nodes agree, or the time to wait for that is over."""
        record, waited_s = self._record, (latest.time_ns - begin_ns) / 1e9
        if self._all_agree(latest):
            return True
        if any(each.differences for each in record.rounds[-ROUNDS_MIN:]):
            limit_s = _UNREADABLE_WAIT_S + 2 * record.stable_s
            return waited_s > limit_s and len(record.rounds) > ROUNDS_MIN
        return waited_s > _UNREADABLE_WAIT_S

    def _is_running(self, node: str) -> bool:
        return self._testbed.node(node).state().status == "running"

    async def _read_after_barrier(self, reader: ReplicaReader) -> Round:
        errors = {}
        for node in self._nodes:  # perhaps only the leader accepts writes
            try:
                await asyncio.wait_for(reader.write_barrier(node), _CALL_TIMEOUT_S)
            except Exception as error:  # noqa: BLE001  # the verdict states it
                errors[node] = f"a write failed with {one_line(error)}"
            else:
                return await self._read_all(reader)
        return Round(time_ns=self._testbed.time_ns(), errors=errors)

    async def _read(self, reader: ReplicaReader, node: str) -> dict[str, str | None]:
        if not self._is_running(node):
            raise Definite("not-running")
        contents = await asyncio.wait_for(reader.read(node), _CALL_TIMEOUT_S)
        return {str(name): _text(value) for name, value in contents.items()}

    async def _read_all(self, reader: ReplicaReader) -> Round:
        reads = (self._read(reader, node) for node in self._nodes)
        outcomes = await asyncio.gather(*reads, return_exceptions=True)
        contents, errors = {}, {}
        for node, outcome in zip(self._nodes, outcomes, strict=True):
            if isinstance(outcome, Unsupported):
                raise outcome
            if isinstance(outcome, BaseException):
                errors[node] = one_line(outcome)
            else:
                contents[node] = outcome
        names = sorted({name for held in contents.values() for name in held})
        differences = []
        for name in names:
            values = {
                node: held.get(name)
                for node, held in contents.items()
                if name not in held or held[name] is not None
            }
            if len(set(values.values())) > 1:
                differences.append((name, values))
        return Round(
            time_ns=self._testbed.time_ns(),
            entries=len(names),
            differing=len(differences),
            differences=dict(differences[:_DIFFERENCES_MAX]),
            errors=errors,
        )


def _text(value: object) -> str | None:
    """Return a short text that identifies a value."""
    if value is None:
        return None
    if isinstance(value, bytes):
        value = repr(value)
    encoded = msgspec.json.encode(value, order="deterministic")
    text = value if isinstance(value, str) else encoded.decode()
    if len(text) <= _TEXT_MAX:
        return text
    return f"{text[:20]}...{text[-50:]} (checksum {zlib.crc32(encoded):08x})"
