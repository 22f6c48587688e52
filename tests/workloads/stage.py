"""Runs a workload's generator, clients and final phase on the in-memory database."""

from __future__ import annotations

from collections.abc import Coroutine, Mapping
from typing import Any

import msgspec

from splitbrain.contracts.generator import Generator
from splitbrain.contracts.workload import Client, Workload
from splitbrain.env.random import Random
from splitbrain.harness.generator import clients, limit
from splitbrain.harness.generator.lift import lift
from splitbrain.harness.interpreter import Interpreter, Invoke
from splitbrain.history.history import History
from splitbrain.history.op import Op
from tests.checkers.transactions.memory import Database


def run_workload(
    workload: Workload,
    database: Database,
    *,
    seed: int,
    ops: int = 150,
    workers: int = 4,
    test: Mapping[str, Any] | None = None,
) -> History:
    """Run ``ops`` operations and the final phase. The seed determines the interleaving."""
    return History(_Stage(workload, database, seed, workers).play(ops))


class _Stage:
    def __init__(self, workload: Workload, database: Database, seed: int, workers: int) -> None:
        self.workload, self.database, self.workers = workload, database, workers
        self.random = Random(seed).child("stage")
        self.step_stream = self.random.stream("turns")
        self.history: list[Op] = []
        self.now = 0
        self.clients: dict[int, Client] = {}
        self.factory = workload.client(self._opened)

    async def _opened(self, node: str) -> Any:
        return self.database.open(node)

    def play(self, ops: int) -> list[Op]:
        final = self.workload.final_generator
        listener = self._run_phase(limit(ops, self.workload.generator), "main", final)
        while self.database.orphans:
            self.database.settle()
        if listener is not None:
            self.database.unknown_chance = 0.0
            self._run_phase(listener, "final", None)
        return self.history

    def _run_phase(
        self, generator: Any, name: str, listener: Generator | None
    ) -> Generator | None:
        first_index = len(self.history)
        processes = self.workers * (1 + first_index)
        interpreter = Interpreter(
            lift(clients(generator)),
            {},
            concurrency=self.workers,
            random=self.random.stream(name),
            record=lambda op: self.history.append(self._renumber(op, first_index, processes)),
        )
        running: dict[int, Coroutine[Any, Any, Op]] = {}
        idle_polls = 0
        while idle_polls < 10_000:
            action = interpreter.poll(self.now)
            if isinstance(action, Invoke):
                idle_polls = 0
                running[action.thread] = self._client(action.thread).invoke(action.op)
            elif not running:
                idle_polls += 1
                if action.__class__.__name__ == "Done":
                    break
            if running and (not isinstance(action, Invoke) or self.step_stream.random() < 0.7):
                thread = self.step_stream.choice(sorted(running))
                try:
                    running[thread].send(None)
                except StopIteration as done:
                    del running[thread]
                    interpreter.complete(thread, done.value, self.now)
            self.now += 1000
        if listener is not None:
            for op in self.history[first_index:]:
                listener = listener.update({}, None, op)  # type: ignore[arg-type]
        return listener

    def _renumber(self, op: Op, first_index: int, processes: int) -> Op:
        """Continue the indexes into the final phase, and give that phase new process numbers."""
        process = op.process + (processes if first_index else 0)
        return msgspec.structs.replace(op, index=op.index + first_index, process=process)

    def _client(self, thread: int) -> Client:
        if thread not in self.clients:
            coroutine = self.factory.open(f"n{thread + 1}")
            try:
                coroutine.send(None)  # type: ignore[attr-defined]
            except StopIteration as done:
                self.clients[thread] = done.value
        return self.clients[thread]
