"""Chooses how to split a history, from what its checkers compare with each other.

Only exact types count, because a subclass in a plugin may compare more.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from splitbrain.checkers.bank import BankChecker
from splitbrain.checkers.compose import Only
from splitbrain.checkers.convergence import ConvergenceChecker
from splitbrain.checkers.durability import DURABILITY, DurabilityChecker, WithoutLaggingNodes
from splitbrain.checkers.echo import EchoChecker
from splitbrain.checkers.file_models import bank, sets_and_counters, total_queue
from splitbrain.checkers.final_reads import FinalReadsChecker
from splitbrain.checkers.isolation.checker import (
    ListAppendChecker,
    PredicateChecker,
    RwRegisterChecker,
)
from splitbrain.checkers.linearizable.checker import LinearizableChecker
from splitbrain.checkers.linearizable.model import Register
from splitbrain.checkers.linearizable.objects.locks import FencedLock, Lock
from splitbrain.checkers.linearizable.sequential_object import SequentialObject
from splitbrain.checkers.lock import HoldersChecker
from splitbrain.checkers.log import LogChecker
from splitbrain.checkers.long_fork import LongForkChecker
from splitbrain.checkers.monotonic import MonotonicChecker
from splitbrain.checkers.queue import QueueChecker
from splitbrain.checkers.read_values import ReadValuesChecker
from splitbrain.checkers.set_full import SetFullChecker
from splitbrain.checkers.split.keys import KeyCheck
from splitbrain.checkers.split.objects import IdCheck, ObjectCheck, ResultCheck
from splitbrain.checkers.split.parts import SplitCheck
from splitbrain.checkers.split.rounds import RoundCheck
from splitbrain.checkers.staleness import StalenessChecker
from splitbrain.checkers.unique_ids import UniqueIdsChecker
from splitbrain.checkers.verdict import Checker
from splitbrain.checkers.write_skew import WriteSkewChecker
from splitbrain.history.excerpt import Unsplittable

_BY_KEY: Final = (
    BankChecker, ConvergenceChecker, DurabilityChecker, FinalReadsChecker, HoldersChecker, LogChecker,
    LongForkChecker, MonotonicChecker, QueueChecker, ReadValuesChecker, SetFullChecker,
    StalenessChecker, WriteSkewChecker, bank.Bank, total_queue.TotalQueue,
    *sets_and_counters.FILE_MODELS.values(),
)  # fmt: skip
_SPLITS: Final = (SequentialObject.split, Register.split, Lock.split, FencedLock.split)
"""The other bundled models infer the meaning of their values from the whole history."""


def kind_for(checkers: Mapping[str, Checker], options: Mapping[str, Any]) -> type[SplitCheck]:
    """Return the check for these checkers, or raise Unsplittable."""
    first, types = next(iter(checkers.values()), None), [type(it) for it in checkers.values()]
    if options.keys() & {"order", "witness"} or any(
        isinstance(it, LinearizableChecker) and (it.order or it.witness)
        for it in checkers.values()
    ):
        raise Unsplittable("--order and --witness need all of it")
    if types == [LinearizableChecker] and type(getattr(first, "model", None)) is Register:
        return KeyCheck
    # Only a run is known to use each row number in one group.
    isolation = (
        ListAppendChecker,
        RwRegisterChecker,
        None if options.get("file") else PredicateChecker,
    )
    if type(first) in isolation and types[1:] == [DurabilityChecker] * (DURABILITY in checkers):
        return RoundCheck
    if types in ([UniqueIdsChecker], [EchoChecker]):
        return IdCheck if types == [UniqueIdsChecker] else ResultCheck
    if checkers and all(map(_is_by_key, checkers.values())):
        return ObjectCheck
    raise Unsplittable("its checkers need all of it at once")


def _is_by_key(checker: Any) -> bool:
    if type(checker) in (Only, WithoutLaggingNodes):
        return _is_by_key(checker.inner)
    if type(checker) is not LinearizableChecker:
        return type(checker) in _BY_KEY
    split = getattr(type(getattr(checker.model, "inner", checker.model)), "split", None)
    return split in _SPLITS or getattr(split, "__module__", "").startswith(
        "splitbrain.workloads."
    )
