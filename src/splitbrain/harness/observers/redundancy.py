"""Tests whether a cluster can spare a minority. ``checkers.runs.redundancy`` has the verdict.

After everything else, a minority of the followers is paused, and the clients of the other nodes
repeat one of their writes. Further minorities follow, until every node has been needed for a quorum.
None of this is in the history. The nodes are paused because a restart could repair them.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from splitbrain.checkers.first_write import is_write
from splitbrain.checkers.result_text import name_list
from splitbrain.checkers.runs.redundancy import REDUNDANCY, RedundancyRecord
from splitbrain.contracts.fault import Fault
from splitbrain.contracts.option import split_list
from splitbrain.contracts.services import services_of
from splitbrain.contracts.shared_options import RunOptions
from splitbrain.contracts.system import election_s_of
from splitbrain.contracts.test import Test
from splitbrain.env.tasks import end_tasks
from splitbrain.errors import HarnessError, SplitbrainError
from splitbrain.harness.observers.base import ObservedRun, RunObserver
from splitbrain.harness.observers.pausing import paused, strikes_nodes
from splitbrain.harness.workers import ClientWorker
from splitbrain.history.op import Op

NODES_MIN: Final = 3
_BRIEF_T: Final = 6.0
_BRIEF_RANGE_S: Final = 3.0, 10.0
"""A brief wait lasts ``_BRIEF_T`` election timeouts, within this range."""
_RETRY_S: Final = 0.1


def has_redundancy_check(test: Test) -> bool:
    is_required = RunOptions.of(test.spec).require_redundancy
    if is_required is not None:
        return is_required
    has_spares = len(test.client_nodes) >= NODES_MIN
    return test.probes_redundancy and has_spares and strikes_nodes(test.spec)


def minorities(candidates: Sequence[str], node_count: int) -> list[tuple[str, ...]]:
    """Return largest minorities, so that each candidate is outside one of them if that is possible.

    >>> minorities("abcd", 5), minorities("abc", 5), minorities("a", 5)
    ([('a', 'b'), ('c', 'd')], [('a', 'b'), ('a', 'c'), ('b', 'c')], [('a',)])
    """
    running = len(candidates) - (node_count - 1) // 2
    if running <= 0:
        return [tuple(candidates)]
    starts = (max(0, end - running) for end in range(len(candidates), 0, -running))
    return [(*candidates[:start], *candidates[start + running :]) for start in starts]


class Redundancy(RunObserver):
    """Only a test that requires redundancy after faults waits long, and looks for the laggard."""

    def __init__(self, run: ObservedRun) -> None:
        super().__init__(run)
        self._setup = run.setup
        self._test = test = run.setup.test
        self._options = RunOptions.of(test.spec)
        self._is_required = bool(self._options.require_redundancy)
        self._has_faults = bool(test.spec.fault_names)
        self.awaits_recovery = self._is_required and self._has_faults
        shortest_s, longest_s = _BRIEF_RANGE_S
        elections_s = _BRIEF_T * election_s_of(test.system, test.spec)
        self._brief_s = min(max(shortest_s, elections_s), longest_s)
        self._record: RedundancyRecord | None = None

    async def after_final(self) -> None:
        if self._is_over():
            return
        try:
            record = await self._experiment()
        except (SplitbrainError, OSError) as error:
            record = RedundancyRecord(why_not=str(error))
        if not self._is_over():
            self._record = replace(record, is_required=self._is_required)

    def end_marker(self) -> Mapping[str, Any]:
        return {REDUNDANCY: msgspec.to_builtins(self._record)} if self._record else {}

    def _is_over(self) -> bool:
        return self._run.is_stopped or self._run.skips_recovery

    async def _experiment(self) -> RedundancyRecord:
        testbed = self._setup.testbed
        statuses = {name: testbed.node(name).state().status for name in self._test.client_nodes}
        members = [name for name, status in statuses.items() if status != "new"]
        if why_not := self._why_not([statuses[name] for name in members]):
            return RedundancyRecord(why_not=why_not)
        candidates = await self._candidates(members)
        if not candidates:
            return RedundancyRecord(why_not="every node is essential or a leader")
        limit_s = self._brief_s
        if self.awaits_recovery:
            limit_s = max(limit_s, self._options.recovery_seconds / 2)
        for minority in minorities(candidates, len(members)):
            error = await self._error_without(minority, limit_s)
            if not error:
                continue
            if await self._error_without((), self._brief_s):
                return RedundancyRecord(why_not="writes also failed with all nodes running")
            record = RedundancyRecord(needed=minority, waited_s=limit_s, error=error)
            if not self._has_faults:
                return replace(record, needed=await self._fewest_needed(minority))
            return replace(record, dispensable=await self._dispensable(minority, candidates))
        return RedundancyRecord()

    async def _candidates(self, members: Sequence[str]) -> list[str]:
        """Leaders are left out, because a system may need an operator to replace them.

        A control run has no faults and leaves only one minority, which it pauses in any case.
        """
        essential = split_list(self._options.essential_nodes or "")
        candidates = [name for name in members if name not in essential]
        if not self._has_faults and 2 * len(candidates) < len(members):
            return candidates
        leaders = await self._setup.running.primaries()
        return [name for name in candidates if name not in leaders]

    def _why_not(self, statuses: Sequence[str]) -> str:
        test, spec = self._test, self._test.spec
        if services_of(test.system, spec):
            return "the system is a stack"
        if self._setup.running.has_leader_per_shard:
            return "the system is sharded"
        if len(statuses) < NODES_MIN:
            return f"the cluster has fewer than {NODES_MIN} nodes"
        if self._run.heal_failed or set(statuses) != {"running"}:
            return "a node was still down, or a fault could not be healed"
        if self._is_required:
            return ""
        if spec.traits.nodes_outlive_runs:
            return "there is no fresh cluster to compare it with"
        if Fault.PAUSE not in test.system.faults(spec).kinds:
            return "pauses are outside the system's fault model"
        return "the faults are outside the system's fault model" if test.outside else ""

    async def _fewest_needed(self, minority: tuple[str, ...]) -> tuple[str, ...]:
        """Leave out the nodes that were only paused together with an essential one."""
        needed = minority
        for name in minority:
            others = tuple(each for each in needed if each != name)
            if others and await self._error_without(others, self._brief_s):
                needed = others
        return needed

    async def _dispensable(
        self, needed: Sequence[str], candidates: Sequence[str]
    ) -> tuple[str, ...]:
        """Return the nodes that add nothing to a quorum, unlike the first of ``needed``."""
        if not self.awaits_recovery:
            return ()
        dispensable = []
        for name in candidates:
            if name in needed:
                continue
            if not await self._error_without((name, *needed[1:]), self._brief_s):
                dispensable.append(name)
        return tuple(dispensable)

    async def _error_without(self, names: Sequence[str], limit_s: float) -> str:
        """Write while the nodes are paused. Return "" after a success, or else the last error."""
        writes = {
            worker.node: (worker, op)
            for worker in self._setup.clients
            if worker.node not in names and (op := _write_of(worker))
        }
        if not writes:
            raise HarnessError(
                f"only the clients of {name_list(names) or 'no node'} wrote data"
            )
        done = asyncio.Event()
        errors = ["no response"]
        tasks: list[asyncio.Task[None]] = []
        try:
            async with paused([self._setup.testbed.node(name) for name in names]):
                for worker, op in writes.values():
                    tasks.append(asyncio.create_task(self._repeat(worker, op, done, errors)))
                with suppress(TimeoutError):
                    async with asyncio.timeout(limit_s):
                        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
                error = "" if done.is_set() else errors[-1]
                done.set()
            await asyncio.gather(*tasks)
        finally:
            await end_tasks(tasks)
        return error

    async def _repeat(
        self, worker: ClientWorker, op: Op, done: asyncio.Event, errors: list[str]
    ) -> None:
        """A regular response also counts, because a repeated write may rightly be rejected."""
        while not (done.is_set() or self._is_over()):
            end = await worker.execute_unrecorded(op, self._setup.op_limit_ns / 1e9)
            code = (end.error or "").partition(":")[0]
            if end.type == "ok" or code in self._test.workload.answers:
                done.set()
            else:
                errors.append(end.error or "an unknown error")
                await asyncio.sleep(_RETRY_S)


def _write_of(worker: ClientWorker) -> Op | None:
    """A repeated cas or grant fails, perhaps without a quorum, so any other write is preferred."""
    writes = filter(is_write, worker.latest_successes.values())
    return min(writes, key=lambda op: op.f not in ("write", "put", "add"), default=None)
