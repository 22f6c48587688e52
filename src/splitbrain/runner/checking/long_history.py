"""Checks a run or a file in parts. ``ways`` decides when, and ``checkers.split`` has the method.

An anomaly in one part is an anomaly of the history, so it is reported even if the budget runs out
later. A valid verdict requires all parts.
"""

from __future__ import annotations

import math
import os
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

import msgspec
from msgspec.structs import replace

from splitbrain.checkers.budget import Budget, BudgetExhausted, rare_garbage_collection
from splitbrain.checkers.compose import Except, merge
from splitbrain.checkers.early import reads_may_lag
from splitbrain.checkers.kinds import REPLICAS
from splitbrain.checkers.restating import with_undecided
from splitbrain.checkers.result_text import unknown
from splitbrain.checkers.runs.undecodable import UNDECODABLE, UndecodableChecker
from splitbrain.checkers.scope import scope_of
from splitbrain.checkers.split.choice import kind_for
from splitbrain.checkers.split.keys import KeyCheck
from splitbrain.checkers.split.parts import SplitCheck
from splitbrain.checkers.split.rounds import RoundCheck
from splitbrain.checkers.split.sampler import Sampler
from splitbrain.checkers.statement import ran_out_of
from splitbrain.checkers.verdict import VALID, Anomaly, Checker, Result
from splitbrain.checkers.workloads.final_reads import FINAL_READS, FinalReadsChecker
from splitbrain.checkers.write_outcomes import with_write_outcomes
from splitbrain.contracts.shared_options import RunOptions
from splitbrain.errors import BadOperation, MalformedFile, RequestError
from splitbrain.history import formats
from splitbrain.history.contradictions import Contradiction
from splitbrain.history.excerpt import HistoryExcerpt, Unsplittable
from splitbrain.history.field_map import FieldMap
from splitbrain.history.op import Op
from splitbrain.history.streaming import Blocks
from splitbrain.runner.catalog import Catalog, Parts
from splitbrain.runner.checking.ambiguity import CheckedHistory, make_model_check, with_nil_note
from splitbrain.runner.checking.evaluation import enforced, make_checker, unless_vacuous
from splitbrain.runner.checking.field_audit import FieldAudit
from splitbrain.runner.checking.options import CheckOptions
from splitbrain.runner.checking.readings import require_same_verdict, with_initial_hint


class CheckedParts(msgspec.Struct, frozen=True):
    """The results of the checkers that needed all operations, and an excerpt for everything else."""

    results: Mapping[str, Result]
    excerpt: HistoryExcerpt
    notes: tuple[str, ...] = ()


class Splitting(msgspec.Struct, frozen=True):
    """How to check a history in parts. The attributes are the arguments of ``SplitCheck``."""

    kind: type[SplitCheck]
    checkers: Mapping[str, Checker]
    options: Mapping[str, Any]
    part_s: float
    concurrency: int = 1
    has_final_reads: bool = False

    def begin(self, budget: Budget, *, live: bool = False) -> SplitCheck:
        options = {**self.options, "live": live}
        return self.kind(self.checkers, options, budget, self.part_s, self.concurrency)

    @rare_garbage_collection()
    def complete(
        self, check: SplitCheck, blocks: Iterable[Sequence[Op]], budget: Budget
    ) -> CheckedParts:
        """Pass all events to a check that has just begun.

        Raises:
            Unsplittable: also for a malformed history, so that the whole check reports its line.
            BudgetExhausted: the budget ran out before any anomaly was found.
        """
        try:
            with enforced(budget, 1.0):
                for ops in blocks:
                    check.add(ops)
                results = check.finish()
        except (RequestError, BadOperation, Contradiction) as error:
            raise Unsplittable(str(error)) from error
        except BudgetExhausted as spent:
            if check.first_failure is None:
                raise
            rest, why = "the rest of the history", f"the checker ran out of {spent}"
            skipped = unknown("budget", ran_out_of(str(spent), f"{rest}: {why}"))
            results = dict.fromkeys(self.checkers, skipped)
            failure = replace(check.first_failure, undecided=())
            results[next(iter(results))] = with_undecided(failure, rest, why)
        if self.has_final_reads:
            results[FINAL_READS] = check.final_reads()
        return CheckedParts(results, check.sampler.excerpt(), check.notes)

    def check(self, blocks: Blocks, budget: Budget | None = None) -> CheckedParts:
        budget = budget or Budget(math.inf)
        checked = self.complete(self.begin(budget), blocks, budget)
        return replace(checked, notes=(*blocks.notes, *checked.notes))


def splitting_of(
    parts: Parts, options: Mapping[str, Any] = {}, part_s: float | None = None
) -> Splitting:
    """Return how to check a long run, or raise Unsplittable."""
    workload = parts.workload
    checkers: dict[str, Checker] = {}
    for name, declared in workload.checkers.items():
        checker = declared
        if type(declared) is Except and declared.functions == {REPLICAS}:
            checker = declared.inner
        if scope_of(checker).split != "excerpt":
            checkers[name] = checker
    if parts.spec.topology:
        raise Unsplittable("the figures of its sites need all of it")
    kind = kind_for(checkers, options)
    spec = parts.spec
    has_final_reads = False
    scope = workload.final_reads
    if scope and workload.final_generator is not None and FINAL_READS not in checkers:
        if kind in (KeyCheck, RoundCheck) and scope != "every-node":
            has_final_reads = True  # these kinds check the final reads themselves
        else:
            checkers[FINAL_READS] = FinalReadsChecker(scope, spec.nodes)
            kind = kind_for(checkers, options)
    options = {**options, "may-lag": reads_may_lag(workload.durability)}
    part_s = part_s or RunOptions.of(spec).check_seconds
    return Splitting(kind, checkers, options, part_s, spec.concurrency, has_final_reads)


def is_checked_in_parts(parts: Parts) -> bool:
    """Predict whether the history of a run can be split once it is long."""
    from splitbrain.workloads.txn_rounds import has_rounds

    try:
        splitting = splitting_of(parts)
    except Unsplittable:
        return False
    return has_rounds(parts.spec) or (
        splitting.kind is not RoundCheck and "bank" not in splitting.checkers
    )


def check_file_in_parts(
    file: str | os.PathLike[str],
    options: CheckOptions,
    stated: Mapping[str, Any],
    catalog: Catalog,
    budget: Budget,
    part_s: float,
) -> CheckedHistory:
    """Check a history file, whose format must be among the options, against a model.

    The errors are those of ``Splitting.complete``.
    """
    format_, model = options.format, options.model
    if model is None or options.versions:
        raise Unsplittable("it has no model whose parts are independent")
    implied = {**formats.implied_options(format_), **stated}
    model_check = make_model_check(model, implied, options, catalog, budget)
    given = model_check.given

    def check_fields(
        fields: FieldMap, changes: Mapping[str, Any]
    ) -> tuple[CheckedHistory, _AuditedBlocks]:
        checker = make_checker(catalog, model, {**given, **changes})
        settings = {
            "file": True,
            "structured": getattr(checker, "has_structured_values", False),
            "exact-results": format_ in formats.JEPSEN,
        }
        kind = kind_for({model: checker}, settings)
        blocks = _AuditedBlocks(
            file,
            msgspec.structs.replace(options, fields=fields),
            FieldAudit(file, format_, model, options, catalog),
        )
        checked = Splitting(kind, {model: checker}, settings, part_s).check(blocks, budget)
        result = unless_vacuous(checked.results[model], checked.excerpt)
        result = with_write_outcomes(result, checked.excerpt)
        garbage = UndecodableChecker().check(checked.excerpt, {}, budget)
        if garbage.anomalies:
            result = merge({model: result, UNDECODABLE: garbage})
        return CheckedHistory(result, checked.excerpt, checked.notes), blocks

    def check(**changes: Any) -> tuple[CheckedHistory, _AuditedBlocks]:
        def recheck(fields: FieldMap, settings: Mapping[str, Any]) -> Result:
            return check_fields(fields, {**changes, **settings})[0].result

        outcome, blocks = check_fields(options.fields, changes)
        audit = blocks.audit
        try:
            audit.reject_empty_roles()
            require_same_verdict(outcome.result, audit.readings, options.fields, recheck)
            result = audit.conclude(outcome.result, outcome.history)
        except Contradiction as error:
            raise MalformedFile(file, None, str(error)) from error
        if model_check.takes_initial and "initial" not in options.model_options():
            result = with_initial_hint(result, outcome.history, options.fields, recheck)
        return msgspec.structs.replace(outcome, result=result), blocks

    if options.nil_reads is not None or given.get("nil_reads") != "wildcard":
        outcome, _ = check()
        return outcome
    # An order that explains nil as a value also explains it as a wildcard. One pass is therefore
    # enough for a valid history, unless it would be vacuous without its reads of nil.
    strict, blocks = check(nil_reads="value")
    if strict.result.verdict == VALID and blocks.has_read_value:
        return strict
    outcome, _ = check()
    if outcome.result.verdict == VALID or outcome.result.reason == "vacuous":
        return with_nil_note(outcome, strict.result)
    return outcome


class _AuditedBlocks(Blocks):
    """The events of a file, which also pass through the audit of their fields.

    Attributes:
        has_read_value: whether a read so far has returned something other than nil.
    """

    def __init__(
        self, file: str | os.PathLike[str], options: CheckOptions, audit: FieldAudit
    ) -> None:
        super().__init__(file, options.format, options.independent, options.fields)
        self.audit = audit
        self.has_read_value = False

    def __iter__(self) -> Iterator[Sequence[Op]]:
        for ops in super().__iter__():
            self.audit.add(ops)
            self.has_read_value = self.has_read_value or any(map(_reads_value, ops))
            yield ops


def _reads_value(op: Op) -> bool:
    return op.type == "ok" and op.f in ("read", "get") and op.value is not None


@rare_garbage_collection()
def excerpt_around(file: Path, anomalies: Sequence[Anomaly]) -> HistoryExcerpt:
    """Read what the report of a long run needs, if its verdict is already known."""
    sampler = Sampler()
    for ops in Blocks(file):
        sampler.keep_evidence(sampler.add(ops), anomalies)
    sampler.end()
    return sampler.excerpt()
