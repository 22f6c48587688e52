"""Checkers for the isolation level of transactions over lists, registers or rows."""

from __future__ import annotations

import copy
from collections.abc import Mapping
from typing import Any, Final, Self

import msgspec

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.isolation.decision import (
    LevelDecider,
    ListDecider,
    RegisterDecider,
    merge_evidence,
    result_of,
)
from splitbrain.checkers.isolation.levels import STRONGEST, level_of
from splitbrain.checkers.isolation.registers import gather_registers
from splitbrain.checkers.isolation.registers_versions import ASSUMPTIONS, assuming
from splitbrain.checkers.isolation.rows_decision import RowDecider
from splitbrain.checkers.observations import (
    successful_reads,
)
from splitbrain.checkers.scope import declare_scope
from splitbrain.checkers.verdict import Result
from splitbrain.checkers.workloads.final_reads import keys_read
from splitbrain.errors import UnknownName
from splitbrain.history.history import History

_UNKNOWN_OUTCOME: Final = (
    "a transaction with an unknown outcome may have committed, and its reads are unknown"
)


class IsolationChecker:
    """Checks a history against an isolation level, by default strict serializability."""

    advice: str
    """The advice to print if the level can be neither proven nor ruled out."""

    def __init__(self, level: str | None, *assumed: str) -> None:
        self._counts_missing = self._reports_lost = True
        self.level = STRONGEST if level is None else level_of(level)
        default_level = (
            f"no level was specified, so the strongest one, {STRONGEST}, was checked"
        )
        self._assumed = (default_level, *assumed) if level is None else assumed

    def for_run(self, *, durability: bool) -> Self:
        """Return a copy of the checker for use in a run.

        If ``durability`` is true, lost writes are left to the durability checker.
        """
        checker = copy.copy(self)
        checker._counts_missing, checker._reports_lost = False, not durability
        return checker

    def check(self, history: History, _options: Mapping[str, Any], budget: Budget) -> Result:
        """Check a history. If its operations have keys, each key is a separate database.

        Raises:
            NoTransactions: the history does not consist of the expected kind of transactions.
        """
        level = self.level
        first_call = next(history.invocations(), None)
        single_database = first_call is None or first_call[0].key is None
        databases = {None: history} if single_database else history.by_key()
        deciders = {
            name: self._decider(database, budget) for name, database in databases.items()
        }
        are_decided = [decider.decide(level) for decider in deciders.values()]
        has_time_left = budget.why() != "time"
        if any(level in decider.evidence.ruled_out for decider in deciders.values()):
            for decider in deciders.values():
                decider.decide_weaker(level)
        evidence = {name: decider.evidence for name, decider in deciders.items()}
        merged = evidence[None] if single_database else merge_evidence(evidence)
        if not self._reports_lost:
            merged.lost = []
        if self._counts_missing:
            merged.missing_count = sum(
                decider.coverage.missing for decider in deciders.values()
            )
        advice = self.advice if all(are_decided) else None
        result = result_of(
            merged, level, self._assumed, advice=advice, is_out_of_memory=has_time_left
        )
        is_read = {
            key if single_database else (name, key): read
            for name, decider in deciders.items()
            for key, read in decider.coverage.is_read.items()
        }
        return msgspec.structs.replace(
            result,
            observations=(
                successful_reads(sum(decider.coverage.reads for decider in deciders.values())),
                keys_read(is_read),
            ),
        )

    def _decider(self, history: History, budget: Budget) -> LevelDecider:
        raise NotImplementedError


@declare_scope("round", prefixes=True)
class ListAppendChecker(IsolationChecker):
    """Checks the isolation level of transactions that append to lists and read them.

    Args:
        level: the name of the level; by default the strongest, strict serializable.
    """

    advice = "check a different level, or read every key at the end of the test"

    def __init__(self, level: str | None = None) -> None:
        unique_elements = "each element is appended to a key at most once (this was verified)"
        super().__init__(level, unique_elements, _UNKNOWN_OUTCOME)

    def _decider(self, history: History, _budget: Budget) -> LevelDecider:
        return ListDecider(history, self.level)


@declare_scope("round", prefixes=True)
class RwRegisterChecker(IsolationChecker):
    """Checks the isolation level of transactions that write and read registers.

    Args:
        level: the name of the level; by default the strongest, strict serializable.
        versions: comma-separated assumptions about the version order, such as ``process,realtime``.

    Raises:
        UnknownName: the level or an assumption does not exist.
    """

    advice = (
        "check a stronger level, because for registers this level can only be proven by a "
        "stronger one"
    )

    def __init__(self, level: str | None = None, versions: str | None = None) -> None:
        self._versions = [] if versions is None else list(map(str.strip, versions.split(",")))
        for name in self._versions:
            if name not in ASSUMPTIONS:
                raise UnknownName("version order", name, ASSUMPTIONS)
        super().__init__(
            level,
            "each value is written to a key at most once (this was verified)",
            "every key is nil until it is first written",
            _UNKNOWN_OUTCOME,
            *(f"as requested, {ASSUMPTIONS[name]}" for name in self._versions),
        )

    def _decider(self, history: History, budget: Budget) -> LevelDecider:
        registers = gather_registers(history)
        if self._versions:
            registers = assuming(registers, self._versions)
        return RegisterDecider(registers, history, budget)


@declare_scope("round", prefixes=True)
class PredicateChecker(IsolationChecker):
    """Checks the isolation level of transactions that write rows and select them by a condition.

    Args:
        level: the name of the level; by default the strongest, strict serializable.
    """

    advice = (
        "check snapshot-isolation or serializable, and end the test by selecting all rows, "
        "which reveals the outcome of every transaction"
    )

    def __init__(self, level: str | None = None) -> None:
        super().__init__(
            level,
            "each row is inserted at most once, and never gets a value twice (this was verified)",
            "a transaction commits only if each of its updates and deletes found the old value",
            "the table is empty at first",
            _UNKNOWN_OUTCOME,
        )

    def _decider(self, history: History, budget: Budget) -> LevelDecider:
        return RowDecider(history, budget)


FILE_MODELS: Final = {
    "list-append": ListAppendChecker,
    "rw-register": RwRegisterChecker,
    "predicate": PredicateChecker,
}
