"""Checks a foreign history by a model when the order or the meaning of its events is ambiguous.

Indexes and times may contradict each other, a clock may have been set back, and events may have equal
times.  Each possible order is checked, and the verdict is unknown unless all agree.  If a verdict
depends on what a read of nil means, it gets a note.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final, get_args

import msgspec

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.linearizable.checker import LinearizableChecker
from splitbrain.checkers.verdict import INVALID, UNKNOWN, VALID, Result
from splitbrain.errors import RequestError
from splitbrain.history.file_events import Order, OrderedEvents
from splitbrain.history.formats import Recorded
from splitbrain.history.history import History
from splitbrain.history.op import Op
from splitbrain.runner.catalog import Catalog
from splitbrain.runner.check_options import CheckOptions, TxnModel
from splitbrain.runner.evaluation import (
    applicable_options,
    enforced,
    evaluate_history,
    make_checker,
)

_READS: Final = ("read", "get")
TRANSACTIONS: Final = get_args(TxnModel)
"""Models that consider the order of each client's operations themselves."""


class Judgement(msgspec.Struct, frozen=True):
    """A verdict, and the history whose events it names."""

    result: Result
    history: History
    notes: tuple[str, ...] = ()


class _Judge(msgspec.Struct, frozen=True):
    """Checks histories by a model, with the options ``given``."""

    model: str
    given: Mapping[str, Any]
    catalog: Catalog
    budget: Budget

    def __call__(self, history: History) -> Result:
        return evaluate_history(
            history, self.catalog, self.budget, model=self.model, **self.given
        )

    def judge_instants(self, history: History) -> tuple[str, Any]:
        """Whether some order of the events that have the same time makes the history valid."""
        checker = make_checker(self.catalog, self.model, self.given)
        if not isinstance(checker, LinearizableChecker):
            return UNKNOWN, None
        with enforced(self.budget, 1.0):
            return checker.decide_instants(history, self.budget)


def make_judge(
    model: str,
    recorded: Mapping[str, Any],
    options: CheckOptions,
    catalog: Catalog,
    budget: Budget,
) -> _Judge:
    """The check by a model; ``recorded`` are the options that follow from the file format."""
    if options.level is not None and not applicable_options(catalog, model, {"level": None}):
        raise RequestError(
            f"--level is for transactions, and --model {model} has none; use --txn list-append or "
            "--txn rw-register, or remove the option"
        )
    given = {**applicable_options(catalog, model, recorded), **options.model_options()}
    return _Judge(model, given, catalog, budget)


def judge_recorded(
    recorded: Recorded, model: str, options: CheckOptions, catalog: Catalog, budget: Budget
) -> Judgement:
    """The verdict of a file, with a note if it depends on the meaning of a read of nil."""
    judge = make_judge(model, recorded.options, options, catalog, budget)
    judgement = _judge_all_orders(recorded.settled, judge)
    assumes_wildcard = options.nil_reads is None and judge.given.get("nil_reads") == "wildcard"
    is_vacuous = judgement.result.reason == "vacuous"
    if not assumes_wildcard or not (judgement.result.verdict == VALID or is_vacuous):
        return judgement
    if not any(map(_reads_nil, recorded.history)):
        return judgement
    strict_judge = msgspec.structs.replace(judge, given={**judge.given, "nil_reads": "value"})
    strict_result = _judge_all_orders(recorded.settled, strict_judge).result
    verdict = judgement.result.verdict
    if strict_result.verdict == verdict:
        return judgement
    strict_verdict = {VALID: "valid", INVALID: "INVALID"}.get(
        strict_result.verdict, "not decided"
    )
    note = (
        f'{verdict} as long as a read of nil means "not known", as in Knossos\'s histories; if it '
        f'means "nothing there", it is {strict_verdict}: {strict_result.summary} (--nil-reads value '
        "takes it so)"
    )
    result = msgspec.structs.replace(
        judgement.result, assumed=(*judgement.result.assumed, note)
    )
    return msgspec.structs.replace(judgement, result=result, notes=(*judgement.notes, note))


def _reads_nil(op: Op) -> bool:
    """Whether a successful read, or a read in a successful transaction, returned nil."""
    if op.type != "ok":
        return False
    if op.f == "txn" and isinstance(op.value, list):
        return any(isinstance(micro, list) and micro[2:] == [None] for micro in op.value)
    return op.value is None and op.f in _READS


def _judge_all_orders(events: OrderedEvents, judge: _Judge) -> Judgement:
    """The verdict that is the same for all possible orders of the events; else unknown."""
    judgement = _judge_order(events.orders[0], judge)
    verdict = judgement.result.verdict
    if verdict == UNKNOWN:
        return judgement
    for order in events.orders[1:]:
        other_result = _judge_order(order, judge).result
        if other_result.verdict == UNKNOWN:
            note = f"{_order_conflict(events, verdict, 'not decided')}: {other_result.summary}"
            return msgspec.structs.replace(judgement, notes=(note,))
        if other_result.verdict != verdict:
            return _undecided(judgement, _order_conflict(events, verdict, other_result.verdict))
    if verdict == INVALID and events.untimed is not None:
        judgement = _judge_order(events.untimed, judge)
        if judgement.result.verdict != INVALID:
            return _undecided(
                judgement,
                f"{events.clocks_set_back}, and the history is invalid only by that client's times",
            )
    return judgement


def _order_conflict(events: OrderedEvents, verdict: str, other_verdict: str) -> str:
    if events.clocks_set_back:
        return (
            f"{events.clocks_set_back}: if it was right until then, the history is {verdict}, if from "
            f"then on, {other_verdict}"
        )
    return (
        f"in the order of its indexes the history is {verdict}, in that of its times {other_verdict}; "
        "leave out of the file whichever is not to be trusted"
    )


def _judge_order(order: Order, judge: _Judge) -> Judgement:
    """The verdict of one order; events of the same time may have happened in any order."""
    if order.overlapping is None:
        return Judgement(judge(order.history), order.history)
    if judge.model not in TRANSACTIONS:
        result = judge(order.history)
        if result.verdict != INVALID:
            return Judgement(result, order.history)
    history = order.overlapping()
    judgement = Judgement(judge(history), history)
    if judge.model in TRANSACTIONS or judgement.result.verdict != VALID:
        return judgement
    verdict, key = judge.judge_instants(history)
    if verdict == VALID:
        return judgement
    if verdict == INVALID:
        history = order.history.by_key()[key]
        return Judgement(judge(history), order.history)
    return _undecided(
        judgement,
        "the history is valid or not by the order of events that have the same time; record finer "
        f"times, or give each event an index: {result.summary}",
    )


def _undecided(judgement: Judgement, reason: str) -> Judgement:
    result = Result(
        verdict=UNKNOWN, reason="order", summary=reason, assumed=judgement.result.assumed
    )
    return msgspec.structs.replace(judgement, result=result)
