"""Histories of transactions over lists or registers, judged by an isolation level."""

from __future__ import annotations

import copy
from collections.abc import Mapping
from typing import Any, Final, Self

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.durability import DataType, Elements, Register, count_missing
from splitbrain.checkers.isolation.judge import (
    Judge,
    ListJudge,
    RegisterJudge,
    merge_evidence,
    result_of,
)
from splitbrain.checkers.isolation.levels import STRONGEST, level_of
from splitbrain.checkers.isolation.registers import gather_registers
from splitbrain.checkers.isolation.registers_versions import ASSUMPTIONS, assuming
from splitbrain.checkers.verdict import Result
from splitbrain.errors import UnknownName
from splitbrain.history.history import History

_UNKNOWN_OUTCOME: Final = (
    "a transaction with an unknown outcome may have committed, and its reads are unknown"
)


class IsolationChecker:
    """Judges a history by an isolation level; None is strict serializable, the strongest."""

    advice: str
    """What to do if the level can neither be proven nor ruled out."""

    data_type: DataType

    def __init__(self, level: str | None, *assumed: str) -> None:
        self._counts_missing = self._reports_lost = True
        self._level = STRONGEST if level is None else level_of(level)
        default_level = f"the level asked for is {STRONGEST}, as no other was named"
        self._assumed = (default_level, *assumed) if level is None else assumed

    def for_run(self, *, durability: bool) -> Self:
        """The checker for a run.  With ``durability``, the durability checker reports lost writes."""
        checker = copy.copy(self)
        checker._counts_missing, checker._reports_lost = False, not durability
        return checker

    def check(self, history: History, _options: Mapping[str, Any], budget: Budget) -> Result:
        """Judge a history; if its operations have keys, each key is a database of its own.

        Raises:
            NoTransactions: it has no such transactions.
        """
        level = self._level
        first_call = next(history.invocations(), None)
        single_database = first_call is None or first_call[0].key is None
        databases = {None: history} if single_database else history.by_key()
        judges = {name: self._judge(database, budget) for name, database in databases.items()}
        are_decided = [judge.decide(level) for judge in judges.values()]
        if any(level in judge.evidence.ruled_out for judge in judges.values()):
            for judge in judges.values():
                judge.decide_weaker(level)
        evidence = {name: judge.evidence for name, judge in judges.items()}
        merged = evidence[None] if single_database else merge_evidence(evidence)
        if not self._reports_lost:
            merged.lost = []
        if self._counts_missing:
            merged.missing_count = sum(
                count_missing(database, self.data_type) for database in databases.values()
            )
        advice = self.advice if all(are_decided) else None
        return result_of(merged, level, self._assumed, advice=advice)

    def _judge(self, history: History, budget: Budget) -> Judge:
        raise NotImplementedError


class ListAppendChecker(IsolationChecker):
    """Transactions that append to lists and read them, judged by an isolation level.

    Args:
        level: its name; None for strict serializable, the strongest.
    """

    advice = "check another level, or read each key once more at the end of the test"
    data_type = Elements()

    def __init__(self, level: str | None = None) -> None:
        unique_elements = "each element is appended at most once to a key, which was checked"
        super().__init__(level, unique_elements, _UNKNOWN_OUTCOME)

    def _judge(self, history: History, _budget: Budget) -> Judge:
        return ListJudge(history, self._level)


class RwRegisterChecker(IsolationChecker):
    """Transactions that write registers and read them, judged by an isolation level.

    Args:
        level: its name; None for strict serializable, the strongest.
        versions: assumptions about the version order, as ``process,realtime``; None for none.

    Raises:
        UnknownName: there is no such level, or no such assumption.
    """

    advice = "check a stronger level: of registers only one that holds can prove this one"
    data_type = Register()

    def __init__(self, level: str | None = None, versions: str | None = None) -> None:
        self._versions = [] if versions is None else list(map(str.strip, versions.split(",")))
        for name in self._versions:
            if name not in ASSUMPTIONS:
                raise UnknownName("order of versions", name, ASSUMPTIONS)
        super().__init__(
            level,
            "each value is written at most once to a key, which was checked",
            "a key holds null until it is written",
            _UNKNOWN_OUTCOME,
            *(f"as asked for: {ASSUMPTIONS[name]}" for name in self._versions),
        )

    def _judge(self, history: History, budget: Budget) -> Judge:
        registers = gather_registers(history)
        if self._versions:
            registers = assuming(registers, self._versions)
        return RegisterJudge(registers, history, budget)


FILE_MODELS: Final = {"list-append": ListAppendChecker, "rw-register": RwRegisterChecker}
