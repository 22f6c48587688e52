"""Generates histories of random transactions on the in-memory database."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import msgspec

from splitbrain.checkers.transactions.evidence import Footprint
from splitbrain.contracts.workload import TxnOptions
from splitbrain.env.random import Random, Stream
from splitbrain.errors import Definite, Undetermined
from splitbrain.history.history import History

from .memory import Database, Recorder, Transaction, interleave

KINDS = ("snapshot", "serializable", "locking", "mixed", "validated", "read-committed")
"""``validated`` transactions are pessimistic, and serializable through read validation."""


class Recipe(msgspec.Struct, frozen=True, kw_only=True):
    """The parameters of a random history."""

    seed: int
    kinds: tuple[str, ...] = KINDS
    processes: int = 4
    transactions: int = 8
    keys: int = 4
    unique: bool = True
    bugs: tuple[str, ...] = ()
    unknown: float = 0.0
    untraced: float = 0.0
    report_versions: bool = True
    dump: bool = True
    grouped: float = 0.0


def recipe(seed: int, *, bugs: Iterable[str] = (), **fixed: Any) -> Recipe:
    """Draw a recipe from the seed."""
    stream = Random(seed).stream("recipe")
    fields: dict[str, Any] = {
        "kinds": tuple(stream.nonempty_subset(KINDS)),
        "processes": stream.randint(2, 5),
        "transactions": stream.randint(2, 9),
        "keys": stream.randint(1, 5),
        "unique": stream.random() < 0.6,
        "unknown": stream.choice((0.0, 0.0, 0.2)),
        "untraced": stream.choice((0.0, 0.0, 0.3)),
        "report_versions": stream.random() < 0.6,
        "dump": stream.random() < 0.6,
        "grouped": stream.choice((0.0, 0.5, 0.9)),
    }
    return Recipe(seed=seed, bugs=tuple(bugs), **{**fields, **fixed})


def play(plan: Recipe) -> tuple[History, Database]:
    """Run a recipe, and return the history and the final state of the database."""
    random = Random(plan.seed)
    database = Database(
        random.stream("database"),
        bugs=plan.bugs,
        unknown_chance=plan.unknown,
        report_versions=plan.report_versions,
    )
    recorder = Recorder()
    player = _Player(plan, database, recorder, random.stream("clients"))
    interleave(
        [player.run_client(process) for process in range(plan.processes)],
        random.stream("order"),
    )
    while database.orphans:
        database.settle()
    interleave([player.read_all()], random.stream("last"))
    return History(recorder.ops), database


class _Player:
    def __init__(
        self, plan: Recipe, database: Database, recorder: Recorder, stream: Stream
    ) -> None:
        self.plan, self.database, self.recorder, self.stream = plan, database, recorder, stream
        self.next_value = 1
        self.processes = plan.processes

    async def run_client(self, process: int) -> None:
        session = self.database.open()
        for _ in range(self.plan.transactions):
            outcome_known = await self._run_transaction(
                session, process, self._random_options(), self._random_body()
            )
            if not outcome_known:
                process = self.processes
                self.processes += 1

    async def read_all(self) -> None:
        session = self.database.open()

        async def body(txn: Transaction) -> None:
            for key in range(self.plan.keys):
                await txn.get(f"k{key}")

        await self._run_transaction(session, 1000, TxnOptions(), body)
        if self.plan.dump:
            self.recorder.event(1000, "invoke", "dump")
            self.recorder.event(1000, "ok", "dump", value=await session.dump())

    async def _run_transaction(
        self, session: Any, process: int, options: TxnOptions, body: Any
    ) -> bool:
        foot = Footprint()
        self.recorder.event(process, "invoke", "txn")
        try:
            await session.transact(body, options, foot)
        except Definite as error:
            self.recorder.event(process, "fail", "txn", error=str(error), ext=foot.ext())
        except Undetermined as error:
            is_traced = self.stream.random() >= self.plan.untraced
            ext = foot.ext() if is_traced else None
            self.recorder.event(process, "info", "txn", error=str(error), ext=ext)
            return False
        else:
            self.recorder.event(process, "ok", "txn", ext=foot.ext())
        return True

    def _random_options(self) -> TxnOptions:
        kind = self.stream.choice(self.plan.kinds)
        if kind in ("locking", "mixed"):
            return TxnOptions(mode="pessimistic")
        if kind == "validated":
            return TxnOptions(mode="pessimistic", isolation="serializable")
        path = "group" if self.stream.random() < self.plan.grouped else ""
        return TxnOptions(isolation=kind, path=path)

    def _random_body(self) -> Any:
        stream = self.stream
        draws = [
            (stream.random(), f"k{stream.randrange(self.plan.keys)}")
            for _ in range(stream.randint(1, 4))
        ]

        async def body(txn: Transaction) -> None:
            locking = txn.options.mode == "pessimistic" and self.plan.kinds != ("mixed",)
            for chance, key in draws:
                if locking and chance < 0.45:
                    await txn.get_for_update(key)
                elif chance < 0.4:
                    await txn.get(key)
                elif chance < 0.5:
                    await txn.scan("k1", "k3" if chance < 0.45 else "")
                elif chance < 0.6:
                    await txn.delete(key)
                elif chance < 0.65:
                    await txn.insert(key, self._random_value())
                else:
                    await txn.put(key, self._random_value())

        return body

    def _random_value(self) -> Any:
        if not self.plan.unique:
            return self.stream.randrange(3)
        self.next_value += 1
        return self.next_value
