"""Checks an imported history against a model when the order or meaning of its events is ambiguous.

Indexes and timestamps may contradict each other, a clock may have been set back, and events may
have equal timestamps. Each possible order is checked, and the verdict is unknown unless all orders
agree. If the verdict depends on what a read of nil means, a note says so. If it depends on what
an error or an unused field means (see ``readings``), the file is refused.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final, get_args

import msgspec

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.linearizable.checker import LinearizableChecker
from splitbrain.checkers.result_text import unknown
from splitbrain.checkers.statement import Statement, in_detail
from splitbrain.checkers.verdict import INVALID, UNKNOWN, VALID, Result
from splitbrain.errors import RequestError
from splitbrain.history.conditions import VERSIONED_KV
from splitbrain.history.field_map import FieldMap
from splitbrain.history.file_events import Order, OrderedEvents
from splitbrain.history.formats import OPERATIONS, Recorded
from splitbrain.history.history import History
from splitbrain.history.op import Op
from splitbrain.runner.catalog import Catalog
from splitbrain.runner.checking.evaluation import (
    applicable_options,
    enforced,
    evaluate_history,
    make_checker,
)
from splitbrain.runner.checking.field_audit import FieldAudit
from splitbrain.runner.checking.options import CheckOptions, TxnModel
from splitbrain.runner.checking.readings import (
    error_readings,
    initial_readings,
    maybe_readings,
    require_same_verdict,
    with_initial_hint,
)

_READS: Final = ("read", "get")
TRANSACTIONS: Final = get_args(TxnModel)
"""The transaction models, which handle the order of each client's operations themselves."""


class CheckedHistory(msgspec.Struct, frozen=True):
    """A result, together with the history that its event numbers refer to."""

    result: Result
    history: History
    notes: tuple[str, ...] = ()
    clients: frozenset[str] | None = None
    assumed: tuple[str, ...] = ()
    """What the reader of the file assumed."""


class _ModelCheck(msgspec.Struct, frozen=True):
    """Checks histories against one model, with the model options in ``given``."""

    model: str
    given: Mapping[str, Any]
    catalog: Catalog
    budget: Budget

    def __call__(self, history: History) -> Result:
        return evaluate_history(
            history, self.catalog, self.budget, model=self.model, **self.given
        )

    @property
    def takes_initial(self) -> bool:
        return bool(applicable_options(self.catalog, self.model, {"initial": None}))

    def check_instants(self, history: History) -> tuple[str, Any]:
        """Decide whether some order of the events with equal timestamps makes the history valid."""
        checker = make_checker(self.catalog, self.model, self.given)
        if not isinstance(checker, LinearizableChecker):
            return UNKNOWN, None
        with enforced(self.budget, 1.0):
            return checker.decide_instants(history, self.budget)


def make_model_check(
    model: str,
    recorded: Mapping[str, Any],
    options: CheckOptions,
    catalog: Catalog,
    budget: Budget,
) -> _ModelCheck:
    """Create the check for a model. ``recorded`` holds the options implied by the file format."""
    if options.level is not None and not applicable_options(catalog, model, {"level": None}):
        raise RequestError(
            f"--level applies only to transactions, but --model {model} does not check "
            "transactions; use --txn list-append or --txn rw-register, or remove --level"
        )
    given = {**applicable_options(catalog, model, recorded), **options.model_options()}
    return _ModelCheck(model, given, catalog, budget)


def check_recorded(
    recorded: Recorded, model: str, options: CheckOptions, catalog: Catalog, budget: Budget
) -> CheckedHistory:
    """Check a file's events, and account for their fields.

    Raises:
        Contradiction: an operation has no value or no key, or a field could fill an empty role.
    """
    model_check = make_model_check(model, recorded.options, options, catalog, budget)
    remarks = recorded.settled.remarks
    audit = FieldAudit(recorded.file, recorded.format, model, options, catalog, remarks)
    with enforced(budget):
        (audit.add_table if recorded.is_validated else audit.add)(recorded.history)
        audit.reject_empty_roles()
    outcome = _check_nil_reads(recorded, model_check, options)

    def recheck(fields: FieldMap, settings: Mapping[str, Any]) -> Result:
        other = recorded
        if fields != options.fields and recorded.read_again is not None:
            with enforced(budget):
                other = recorded.read_again(fields=fields)
        implied = other.options if other.format == OPERATIONS else recorded.options
        other_check = make_model_check(model, {**implied, **settings}, options, catalog, budget)
        return _check_all_orders(other.settled, other_check).result

    readings = [*audit.readings, *error_readings(recorded, options.fields)]
    if "initial" not in options.model_options():
        readings += initial_readings(recorded, options.fields, outcome.result.verdict)
    if model == VERSIONED_KV != options.model:
        readings += maybe_readings(recorded.history)
    require_same_verdict(outcome.result, readings, options.fields, recheck)
    result = audit.conclude(outcome.result, outcome.history)
    if model_check.takes_initial and "initial" not in options.model_options():
        result = with_initial_hint(result, outcome.history, options.fields, recheck)
    notes = outcome.notes
    if result.verdict != VALID:  # only a valid result has these assumptions
        notes += tuple(assumptions_note([text]) for text in remarks.assumed)
    return msgspec.structs.replace(
        outcome, result=result, notes=notes, clients=remarks.clients, assumed=remarks.assumed
    )


def assumptions_note(assumed: Sequence[str]) -> str:
    return f"assumed: {'; '.join(assumed)}"


def _check_nil_reads(
    recorded: Recorded, model_check: _ModelCheck, options: CheckOptions
) -> CheckedHistory:
    """Check a file's events. Add a note if the verdict depends on what a read of nil means."""
    outcome = _check_all_orders(recorded.settled, model_check)
    assumes_wildcard = (
        options.nil_reads is None and model_check.given.get("nil_reads") == "wildcard"
    )
    is_vacuous = outcome.result.reason == "vacuous"
    if not assumes_wildcard or not (outcome.result.verdict == VALID or is_vacuous):
        return outcome
    if not any(map(_reads_nil, recorded.history)):
        return outcome
    strict_check = msgspec.structs.replace(
        model_check, given={**model_check.given, "nil_reads": "value"}
    )
    return with_nil_note(outcome, _check_all_orders(recorded.settled, strict_check).result)


def with_nil_note(outcome: CheckedHistory, strict_result: Result) -> CheckedHistory:
    """Add a note if the result with ``--nil-reads value`` has another verdict."""
    verdict = outcome.result.verdict
    if strict_result.verdict == verdict:
        return outcome
    strict_verdict = {VALID: "valid", INVALID: "INVALID"}.get(
        strict_result.verdict, "undecided"
    )
    note = (
        f'the verdict {verdict} assumes that a read of nil means "value unknown", as in '
        'Knossos histories. With --nil-reads value, where it means "no value", the history '
        f"is {strict_verdict}: {strict_result.summary}"
    )
    result = msgspec.structs.replace(outcome.result, assumed=(*outcome.result.assumed, note))
    return msgspec.structs.replace(outcome, result=result, notes=(*outcome.notes, note))


def _reads_nil(op: Op) -> bool:
    """Return whether a successful read, or a read in a successful transaction, returned nil."""
    if op.type != "ok":
        return False
    if op.f == "txn" and isinstance(op.value, list):
        return any(isinstance(micro, list) and micro[2:] == [None] for micro in op.value)
    return op.value is None and op.f in _READS


def _check_all_orders(events: OrderedEvents, model_check: _ModelCheck) -> CheckedHistory:
    """Return the verdict on which all possible event orders agree, or unknown if they differ."""
    outcome = _check_order(events.orders[0], model_check)
    verdict = outcome.result.verdict
    if verdict == UNKNOWN:
        return outcome
    for order in events.orders[1:]:
        other_result = _check_order(order, model_check).result
        if other_result.verdict == UNKNOWN:
            note = f"{_order_conflict(events, verdict, 'undecided')}: {other_result.summary}"
            return msgspec.structs.replace(outcome, notes=(note,))
        if other_result.verdict != verdict:
            return _undecided(outcome, _order_conflict(events, verdict, other_result.verdict))
    if verdict == INVALID and events.untimed is not None:
        outcome = _check_order(events.untimed, model_check)
        if outcome.result.verdict != INVALID:
            return _undecided(
                outcome,
                in_detail(
                    f"{events.clocks_set_back}, and the history is invalid only if that client's "
                    "timestamps are trusted"
                ),
            )
    return outcome


def _order_conflict(events: OrderedEvents, verdict: str, other_verdict: str) -> Statement:
    if events.clocks_set_back:
        return in_detail(
            events.clocks_set_back,
            f"the history is {verdict} if the clock was correct before that point, but "
            f"{other_verdict} if it was correct afterwards",
        )
    return in_detail(
        f"the history is {verdict} when ordered by index, but {other_verdict} when ordered by time"
    )


def _check_order(order: Order, model_check: _ModelCheck) -> CheckedHistory:
    """Check one order of events, allowing events with equal timestamps to be in any order."""
    if order.overlapping is None:
        return CheckedHistory(model_check(order.history), order.history)
    if model_check.model not in TRANSACTIONS:
        result = model_check(order.history)
        if result.verdict != INVALID:
            return CheckedHistory(result, order.history)
    history = order.overlapping()
    outcome = CheckedHistory(model_check(history), history)
    if model_check.model in TRANSACTIONS or outcome.result.verdict != VALID:
        return outcome
    verdict, key = model_check.check_instants(history)
    if verdict == VALID:
        return outcome
    if verdict == INVALID:
        return CheckedHistory(model_check(order.history.by_key()[key]), order.history)
    return _undecided(
        outcome,
        in_detail(
            "the verdict depends on the order of events with equal timestamps",
            f"in the order of the file, {result.summary}",
        ),
    )


def _undecided(outcome: CheckedHistory, statement: Statement) -> CheckedHistory:
    result = unknown("order", statement, assumed=outcome.result.assumed)
    return msgspec.structs.replace(outcome, result=result)
