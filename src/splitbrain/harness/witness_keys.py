"""Writes the witness keys before the main phase, and reads them at the end of the test.

``checkers.runs.witness_keys`` describes their purpose. The workers execute these operations one at a
time, and the history does not contain them.

A correct system may support only the keys that its workload uses. It may then acknowledge a write
to another key and store nothing, or store it in the place of one of those keys. A witness key
therefore counts only if it was read back, and if its value did not appear in the workload's keys.
If it did, the history begins with that write, so that the checkers can explain the value. If a key
was never read back, it is written again at the end. If that write can be read, the first was lost.

A correct system may also let unused keys expire. If all witness keys are gone, one more is written
after the last fault, and left alone for as long as they were. They are lost only if it survives.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Any, Final

import msgspec

from splitbrain.checkers.result_text import excerpt
from splitbrain.checkers.runs.unhandled import MISTAKE
from splitbrain.checkers.runs.witness_keys import (
    WITNESS_KEYS,
    Witness,
    WitnessRead,
    WitnessRecord,
)
from splitbrain.checkers.workloads.queue import TAKEN
from splitbrain.contracts.witness_keys import KEYS_END, NO_WITNESS, WitnessPlan, WitnessRequest
from splitbrain.harness.context import thread_bit
from splitbrain.harness.setup import Setup
from splitbrain.harness.workers import ClientWorker, Worker
from splitbrain.history.history import freeze
from splitbrain.history.op import Op

_FIRST_PAUSE_S: Final = 0.05
_LONGEST_PAUSE_S: Final = 1.0
_WRITE_S: Final = 3.0
"""How long failed writes are retried once the system serves reads, for example during an election."""
_READ_S: Final = 10.0
"""How long failed reads are retried, unless replicas may lag for longer."""
_REPEAT_PAUSES_S: Final = (0.05, 0.1, 0.2, 0.4)
"""The pauses before the repeated reads that distinguish a stale read from a loss."""
_EXPIRY_MAX_S: Final = 65.0
"""The longest wait for a key to expire. It covers an expiry of one minute."""


class WitnessKeys:
    """The witness keys of one run.

    Args:
        workers: the driver's workers, by number.
        is_stopped: returns whether the run is ending early.

    Attributes:
        side_effects: the events that the history must begin with, because the write of a witness
            key also changed keys of the workload.
    """

    def __init__(
        self, setup: Setup, workers: Mapping[int, Worker], is_stopped: Callable[[], bool]
    ) -> None:
        plan, nodes = setup.test.workload.witness_keys, setup.test.client_nodes
        self._plan = plan if isinstance(plan, WitnessPlan) else None
        self._nodes = [nodes[i % len(nodes)] for i in range(setup.test.spec.concurrency)]
        self._workers = workers
        self._is_stopped = is_stopped
        self._now_ns = setup.testbed.time_ns
        self._limit_s = setup.op_limit_ns / 1e9
        self._start_s = setup.recovery_s
        self._record_message = setup.record_message
        self._used_keys = 0
        self._written: list[Witness] = []
        self._unseen: list[Witness] = []
        """The keys that every successful read missed, although their writes were acknowledged."""
        self._problem = ""
        self._is_unsupported = False
        self.side_effects: list[Op] = []
        self._record: WitnessRecord | None = None

    async def write(self) -> None:
        """Write the keys, and keep those that the system has shown to store."""
        plan = self._plan
        if plan is None or plan.why_not:
            return
        workers = self._one_per_node(range(len(self._nodes)))
        acknowledged = await self._write_all(plan, workers)
        deadline_ns = self._now_ns() + max(_WRITE_S, plan.catch_up_s or 0.0) * 1e9
        last_reader = None
        for witness in acknowledged:
            reader = await self._read_back(plan, witness, workers, deadline_ns)
            if reader is None:
                if witness.misses:
                    self._unseen.append(witness)
                continue
            last_reader = reader
            if plan.reads_consume:
                self._written += await self._write_all(plan, workers)
            else:
                self._written.append(witness)
        if last_reader is None:
            return
        if await self._shares_storage(plan, last_reader, len(acknowledged)):
            self._written = []
            self._is_unsupported = True

    async def read(self, unserved_mask: int) -> None:
        """Read the keys through the workers that have recovered, until one remains undecided."""
        plan = self._plan
        if plan is None or self._is_stopped():
            return
        record = WitnessRecord(
            planned=plan.count,
            nodes=len(set(self._nodes)),
            catch_up_s=plan.catch_up_s,
            written=self._written,
            problem=plan.why_not or self._problem,
        )
        threads = range(len(self._nodes))
        workers = self._one_per_node([n for n in threads if not unserved_mask & thread_bit(n)])
        since_ns = self._now_ns()
        if workers:
            for witness in record.written:
                # The node that acknowledged the write does not have to catch up.
                workers.sort(key=lambda worker: self._nodes[worker] != witness.node)
                await self._search(plan, record, witness, workers, since_ns)
                if witness.is_found:
                    since_ns = self._now_ns()
                elif not record.is_lost(witness):
                    break
            await self._repeat_reads(plan, record, record.written, workers)
        if workers and not self._is_unsupported:
            await self._add_dropped_write(plan, record, workers)
        are_all_lost = bool(record.written) and all(map(record.is_lost, record.written))
        if are_all_lost and not plan.is_requested:
            record.expiry_s = await self._expiry_s(plan, record, workers)
        if workers and not (record.written or plan.why_not or self._is_unsupported):
            record.is_temporary = await self._works_now(plan, workers)
        self._record = record

    def marker(self) -> Mapping[str, Any]:
        """Return the entry for the history's end marker, or nothing if the run did not get there."""
        if self._record is None:
            return {}
        return {WITNESS_KEYS: msgspec.to_builtins(self._record)}

    async def _write_one(self, plan: WitnessPlan, worker: int) -> Witness | None:
        if plan.reserved:
            key = plan.reserved[self._used_keys % len(plan.reserved)]
        else:
            key = KEYS_END - 1 - self._used_keys
        completion = await self._execute(worker, plan.operations(key).write)
        # A write with an unknown outcome may yet take effect. Only that of a register can be repeated.
        if completion.type == "ok" or (completion.type == "info" and not plan.reserved):
            self._used_keys += 1
        if completion.type == "ok":
            return Witness(key=key, node=self._nodes[worker], written_ns=self._now_ns())
        self._problem = _error_of(completion)
        if self._problem.startswith(NO_WITNESS):
            self._problem = self._problem.partition(": ")[2]
            self._is_unsupported = True
        return None

    async def _write_all(self, plan: WitnessPlan, workers: Sequence[int]) -> list[Witness]:
        """Write the keys through the first node that accepts them.

        A system that cannot even read the workload's first key is still starting, and gets more time.
        """
        written: list[Witness] = []
        failures, pause_s = 0, _FIRST_PAUSE_S
        deadline_ns = self._now_ns() + _WRITE_S * 1e9
        limit_ns = deadline_ns + self._start_s * 1e9
        while len(written) < plan.count and not self._is_stopped():
            worker = workers[failures % len(workers)]
            if witness := await self._write_one(plan, worker):
                written.append(witness)
                continue
            if self._is_unsupported or self._now_ns() >= deadline_ns:
                break
            failures += 1
            probe = await self._execute(worker, plan.operations(0).read)
            if probe.type != "ok" and MISTAKE not in (probe.ext or {}):
                deadline_ns = min(self._now_ns() + _WRITE_S * 1e9, limit_ns)
            if failures % len(workers) == 0:
                await asyncio.sleep(pause_s)
                pause_s = min(2 * pause_s, _LONGEST_PAUSE_S)
        return written

    async def _read_back(
        self, plan: WitnessPlan, witness: Witness, workers: Sequence[int], deadline_ns: float
    ) -> int | None:
        """Return a worker that has read the key's value, or None if none did by the deadline.

        Each node's first other result then becomes a miss, unless a read may have removed the value.
        """
        operations = plan.operations(witness.key)
        pause_s = _FIRST_PAUSE_S
        misses: dict[str, WitnessRead] = {}
        may_be_consumed = False
        while not self._is_stopped():
            for worker in sorted(workers, key=lambda n: self._nodes[n] != witness.node):
                completion = await self._execute(worker, operations.read)
                if _has_result(completion, operations.result, plan):
                    return worker
                if completion.type == "ok":
                    miss = self._miss(worker, completion, operations.result)
                    misses.setdefault(miss.node, miss)
                elif plan.reads_consume and completion.type == "info":
                    may_be_consumed = True
            if self._now_ns() >= deadline_ns:
                break
            await asyncio.sleep(pause_s)
            pause_s = min(2 * pause_s, _LONGEST_PAUSE_S)
        self._problem = "a write was acknowledged, but could not be read back"
        if not may_be_consumed:
            witness.misses = list(misses.values())
            witness.waited_s = (self._now_ns() - witness.written_ns) / 1e9
        return None

    async def _add_dropped_write(
        self, plan: WitnessPlan, record: WitnessRecord, workers: Sequence[int]
    ) -> None:
        """Record the loss of a key that was never read back, if the system can store that key."""
        if not self._unseen:
            return
        witness = self._unseen[0]
        witness.misses = []
        await self._read_back(plan, witness, workers, 0)
        if not record.is_lost(witness):
            return
        for worker in (*workers, *workers):
            completion = await self._execute(worker, plan.operations(witness.key).write)
            if completion.type != "fail":
                break
        else:
            return
        control = Witness(key=witness.key, node=self._nodes[worker], written_ns=self._now_ns())
        if await self._becomes_readable(plan, control, workers):
            witness.was_read_back = False
            record.written.append(witness)

    async def _becomes_readable(
        self, plan: WitnessPlan, witness: Witness, workers: Sequence[int]
    ) -> bool:
        """Whether a read returns the key's value, within the time for which replicas may lag."""
        deadline_ns = self._now_ns() + (plan.catch_up_s or 0.0) * 1e9
        return await self._read_back(plan, witness, workers, deadline_ns) is not None

    def _miss(self, worker: int, completion: Op, expected: Any) -> WitnessRead:
        returned = f"returned {excerpt(_value_of(completion))}, not {excerpt(expected)}"
        return WitnessRead(self._nodes[worker], self._now_ns(), returned)

    async def _shares_storage(self, plan: WitnessPlan, worker: int, count: int) -> bool:
        """Whether a key of the workload has a witness key's value, before the main phase began.

        The search ends at ``count`` such keys. Any later ones would repeat the slots of earlier keys.
        """
        shared = 0
        for key in range(plan.own_keys):
            operations = plan.operations(key)
            completion = await self._execute(worker, operations.read)
            if completion.type != "ok":
                break
            if _has_result(completion, operations.result, plan):
                self._problem = f"the system stores a witness key and key {key} in one place"
                if plan.reads_consume:  # the read has removed the value
                    return True
                write = self._invocation(worker, operations.write)
                self.side_effects += [write, msgspec.structs.replace(write, type="ok")]
                shared += 1
                if shared == count:
                    break
        return shared > 0

    async def _expiry_s(
        self, plan: WitnessPlan, record: WitnessRecord, workers: Sequence[int]
    ) -> float | None:
        """Return the time within which a new key disappears without faults, or None if it stays."""
        age_s = (self._now_ns() - record.written[0].written_ns) / 1e9
        wait_s = min(age_s, _EXPIRY_MAX_S)
        control = await self._write_one(plan, workers[0])
        if control is None or not await self._becomes_readable(plan, control, workers):
            return None
        if plan.reads_consume:  # reading it back has removed the value
            control = await self._write_one(plan, workers[0])
            if control is None:
                return None
        self._record_message(
            f"all witness keys are missing; waiting {wait_s:.1f} s to see whether keys expire"
        )
        # A read could renew the key, so there is none until the end.
        for _ in range(math.ceil(wait_s / _FIRST_PAUSE_S)):
            if self._is_stopped():
                return None
            await asyncio.sleep(_FIRST_PAUSE_S)
        await self._search(plan, record, control, workers, self._now_ns())
        await self._repeat_reads(plan, record, [control], workers)
        return wait_s if record.is_lost(control) else None

    async def _works_now(self, plan: WitnessPlan, workers: Sequence[int]) -> bool:
        """Whether the system stores a witness key at the end, so that its failure was temporary."""
        for worker in workers:
            if witness := await self._write_one(plan, worker):
                return await self._read_back(plan, witness, workers, 0) is not None
        return False

    async def _search(
        self,
        plan: WitnessPlan,
        record: WitnessRecord,
        witness: Witness,
        workers: Sequence[int],
        since_ns: int,
    ) -> None:
        """Read a key on one node after another, until it is found or lost, or time runs out."""
        operations = plan.operations(witness.key)
        pause_s = _FIRST_PAUSE_S
        may_be_consumed = False
        while not self._is_stopped():
            # Only the reads of one round count, so that each of them follows the whole wait.
            witness.misses = []
            witness.waited_s = (self._now_ns() - since_ns) / 1e9
            for worker in workers:
                completion = await self._execute(worker, operations.read)
                if _has_result(completion, operations.result, plan):
                    witness.is_found = True
                    witness.misses = []
                    witness.error = ""
                    return
                if completion.type == "ok":
                    if may_be_consumed:
                        return  # an earlier read may have removed the value, so it is undecided
                    witness.misses.append(self._miss(worker, completion, operations.result))
                else:
                    witness.error = _error_of(completion)
                if plan.reads_consume and completion.type == "info":
                    may_be_consumed = True
                if record.is_lost(witness):
                    return
            if witness.waited_s >= max(_READ_S, plan.catch_up_s or 0.0):
                return
            await asyncio.sleep(pause_s)
            pause_s = min(2 * pause_s, _LONGEST_PAUSE_S)

    async def _repeat_reads(
        self,
        plan: WitnessPlan,
        record: WitnessRecord,
        witnesses: Sequence[Witness],
        workers: Sequence[int],
    ) -> None:
        """Read each missing key again on the node that missed it, in case that read was stale."""
        if plan.catch_up_s is not None:
            return  # if replicas may lag, the search has already repeated the reads
        workers_by_node = {self._nodes[worker]: worker for worker in workers}
        for pause_s in _REPEAT_PAUSES_S:
            missing = [witness for witness in witnesses if record.is_lost(witness)]
            if not missing:
                return
            await asyncio.sleep(pause_s)
            for witness in missing:
                if self._is_stopped():
                    return
                operations = plan.operations(witness.key)
                worker = workers_by_node[witness.misses[-1].node]
                completion = await self._execute(worker, operations.read)
                if completion.type != "ok":
                    return  # more timeouts would only delay the verdict
                if _has_result(completion, operations.result, plan):
                    witness.is_found = True
                    witness.reappeared_ns = self._now_ns()

    def _invocation(self, worker: int, request: WitnessRequest) -> Op:
        return Op(
            index=0,  # clients vary their behavior by the index, and a negative one means sleep
            time_ns=self._now_ns(),
            process=worker,
            type="invoke",
            f=request.f,
            key=request.key,
            value=request.value,
            node=self._nodes[worker],
            ext=request.ext,
        )

    async def _execute(self, worker: int, request: WitnessRequest) -> Op:
        op = self._invocation(worker, request)
        client_worker = self._workers[worker]
        assert isinstance(client_worker, ClientWorker)
        return await client_worker.execute_unrecorded(op, self._limit_s)

    def _one_per_node(self, workers: Collection[int]) -> list[int]:
        first_workers: dict[str, int] = {}
        for worker in sorted(workers):
            first_workers.setdefault(self._nodes[worker], worker)
        return list(first_workers.values())


def _value_of(completion: Op) -> Any:
    return (completion.ext or {}).get(TAKEN, completion.value)


def _has_result(completion: Op, result: Any, plan: WitnessPlan) -> bool:
    value = _value_of(completion)
    if plan.reads_consume and isinstance(value, list | tuple):
        return set(freeze(result)) <= set(freeze(value))  # a queue may deliver it twice
    return bool(freeze(value) == freeze(result))


def _error_of(completion: Op) -> str:
    return completion.error or f"the operation ended in {completion.type}"
