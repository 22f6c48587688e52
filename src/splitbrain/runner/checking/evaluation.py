"""Chooses the checkers for a history, and combines their results into a verdict.

A run is checked by its workload's checkers and by ``undecodable``, ``node-crash``, ``earned`` and
``final-reads``. The last two change valid to unknown if the run tested too little. ``availability``,
``unhandled`` and ``stats`` only add statistics. A history file is checked against its model, and
also by ``undecodable`` if it contains undecodable responses. Runs on Kubernetes add ``pods``.

Modules that only runs need are imported inside functions, so that checking a file starts quickly.
"""

from __future__ import annotations

import inspect
import itertools
import math
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from types import FrameType
from typing import TYPE_CHECKING, Any, Final

import msgspec

from splitbrain.checkers.budget import Budget, BudgetExhausted
from splitbrain.checkers.compose import Except, compose, merge
from splitbrain.checkers.kinds import NODE_INVARIANTS, REPLICAS
from splitbrain.checkers.observations import (
    observed_too_little,
    require_observed,
    unchecked,
)
from splitbrain.checkers.restating import restated, statement_of, with_detail, with_notes
from splitbrain.checkers.result_text import unknown
from splitbrain.checkers.runs.invariants import (
    InvariantChecker,
    breaks_invariants,
    unread_assertions,
)
from splitbrain.checkers.runs.lost_table import LOST_TABLE, LostTableChecker, misses_table
from splitbrain.checkers.runs.node_crash import LAUNCHER_FAILED, NodeCrashChecker
from splitbrain.checkers.runs.pod_notes import EVENT_COUNTS
from splitbrain.checkers.runs.replica_comparison import (
    REPLICA_COMPARISON,
    ComparisonChecker,
    has_comparison,
)
from splitbrain.checkers.runs.stats import StatsChecker
from splitbrain.checkers.runs.undecodable import UNDECODABLE, UndecodableChecker, undecodable
from splitbrain.checkers.runs.unhandled import UnhandledChecker
from splitbrain.checkers.runs.witness_keys import (
    WITNESS_KEYS,
    NoWitnessKeys,
    WitnessKeysChecker,
    has_witness_keys,
    needs_witness_keys,
)
from splitbrain.checkers.statement import hint, ran_out_of, summarize
from splitbrain.checkers.verdict import INVALID, UNKNOWN, VALID, Checker, Result, Verdict
from splitbrain.checkers.workloads.final_reads import FINAL_READS, FinalReadsChecker
from splitbrain.checkers.write_outcomes import with_write_outcomes
from splitbrain.contracts.shared_options import ConsistencyOptions, RunOptions
from splitbrain.env import ticks
from splitbrain.errors import BadOperation, RequestError, UnknownName
from splitbrain.history.history import History
from splitbrain.history.independent import may_be_tuples
from splitbrain.history.op import NEMESIS
from splitbrain.results.bands import left_out_counts
from splitbrain.results.runs import StoredRun
from splitbrain.runner.catalog import Catalog, Parts, builtin, parts_of
from splitbrain.runner.checking.options import flag_of

if TYPE_CHECKING:
    from splitbrain.checkers.runs.earned import Expectation

EXIT_CODES: dict[Verdict, int] = {"valid": 0, "invalid": 1, "unknown": 3}
_WORST_FIRST = (1, 4, 2, 3, 0)
_GRACE_S = 1.0
"""Extra time for checkers that monitor the budget themselves to return a partial result."""
_BUDGET_EVENTS = 400_000
"""A run with more events gets proportionally more than ``check-seconds``."""
_FAILOVER_T = 3
"""The default time for a failover, in election timeouts."""
_LAST_EVENTS = 100
"""The replica comparison occurs within this many events of the end of a run."""
_INDEPENDENT_HINT = (
    "every operation's value is a pair; add --independent if these are [key value] pairs"
)


def worst_exit(codes: list[int]) -> int:
    """Combine the exit codes of several runs. The order of precedence is 1, 4, 2, 3, 0.

    >>> worst_exit([0, 3, 1, 4]), worst_exit([0, 3]), worst_exit([])
    (1, 3, 0)
    """
    return next((code for code in _WORST_FIRST if code in codes), 0)


def expectation(parts: Parts) -> Expectation:
    """Return the conditions that a run must meet to be valid."""
    from splitbrain.checkers.runs.earned import Expectation
    from splitbrain.contracts.endpoint_hosts import shares_endpoints
    from splitbrain.contracts.services import services_of
    from splitbrain.contracts.system import election_s_of
    from splitbrain.nemesis.rotation import RotationOptions
    from splitbrain.nemesis.triggers.points import required_triggers
    from splitbrain.runner.faults import faults_of

    spec, workload, system = parts.spec, parts.workload, parts.system
    faults = faults_of(spec, system, parts.catalog.families)
    packages = {
        fault: name
        # A fault can be in several groups, and counts for the requested one.
        for name, nemesis in sorted(
            faults.nemeses.items(), key=lambda entry: entry[0] in spec.nemesis
        )
        if nemesis.members or name in parts.catalog.families
        for fault in nemesis.faults
    }
    visible_spec = spec
    options, rotation = RunOptions.of(visible_spec), RotationOptions.of(visible_spec)
    functions, workers = workload.functions, frozenset(range(spec.concurrency))
    if spec.operations:  # a scripted run calls only the functions in its script
        scripted = {operation.f for operation in spec.operations}
        functions = tuple(f for f in functions if f in scripted)
        workers = frozenset(operation.worker for operation in spec.operations)
    failover_s, fails_over = _failover_expectation(parts)
    return Expectation(
        functions=functions,
        answers=workload.answers | {UNDECODABLE},
        faults=spec.nemesis,
        required=rotation.required,
        awaited=frozenset(name for name, fault in faults.injectors.items() if fault.slowness),
        scheduled=tuple(
            dict.fromkeys(
                fault.f.removeprefix("start-")
                for fault in spec.schedule
                if fault.f.startswith("start-")
            )
        ),
        sequences=spec.sequences,
        triggers=required_triggers(visible_spec),
        left_out=left_out_counts(spec.left_out),
        packages=packages,
        recovery_s=3 * election_s_of(system, spec) + spec.traits.delays.readiness_s,
        failover_s=failover_s,
        fails_over=fails_over,
        answered_share=options.min_response_fraction,
        unproven_share=options.unproven_share,
        concurrency=spec.concurrency,
        workers=workers,
        ends=options.require_recovery,
        nodes=spec.nodes,
        services={each.name: each.nodes for each in services_of(system, spec)},
        protected=tuple(each.name for each in services_of(system, spec) if each.is_spared),
        may_cut_idle_links=bool(services_of(system, spec)) and not spec.traits.has_link_proxies,
        bound=bool(system.driver.sticky) and not shares_endpoints(spec),
        waves=rotation.in_waves,
        is_scripted=bool(spec.operations),
    )


def _failover_expectation(parts: Parts) -> tuple[float, bool]:
    """Return the time for a failover, and whether the system is known to have failovers."""
    from splitbrain.contracts.deployment import LeaderCheck
    from splitbrain.contracts.services import services_of
    from splitbrain.contracts.system import election_s_of

    spec, system = parts.spec, parts.system
    declared_s = RunOptions.of(spec).failover_seconds
    if declared_s is None:
        declared_s = system.timeouts(spec).failover_s
    if declared_s == 0 or system.server.sharded or services_of(system, spec):
        return math.inf, False
    if declared_s is not None:
        return declared_s, True
    # A plugin's ``leaders`` may return a constant, but ``is_leader`` queries each node's role.
    deployment = system.Deployment
    queries_roles = issubclass(deployment, LeaderCheck)
    is_bundled_system = deployment.__module__.startswith("splitbrain.systems.")
    fails_over = queries_roles or is_bundled_system or spec.traits.controls_endpoints
    return _FAILOVER_T * election_s_of(system, spec), fails_over


class _Decided(msgspec.Struct):
    result: Result

    def check(self, *_: object) -> Result:
        return self.result


def evaluate_run(
    parts: Parts,
    history: History,
    budget: Budget | None = None,
    decided: Mapping[str, Result] = {},
    **checker_options: Any,
) -> Result:
    """Compute the verdict of a run from its spec and its history alone.

    ``checker_options``, such as ``witness``, are passed to every checker. If the history is an
    excerpt, ``decided`` has the results of the checkers that need all operations.
    """
    from splitbrain.checkers.runs.availability import AvailabilityChecker
    from splitbrain.checkers.runs.earned import Earned
    from splitbrain.checkers.workloads.durability import DURABILITY
    from splitbrain.runner.checking.lost_appends import with_lost_appends

    run_options = RunOptions.of(parts.spec)
    checkers: dict[str, Any] = {
        **parts.workload.checkers,
        UNDECODABLE: UndecodableChecker(),
        "node-crash": NodeCrashChecker(strict=run_options.strict_nodes),
        "earned": Earned(expectation(parts)),
        "availability": AvailabilityChecker(),
        "unhandled": UnhandledChecker(),
        "stats": StatsChecker(),
    }
    if breaks_invariants(history) or unread_assertions(history):
        checkers[NODE_INVARIANTS] = InvariantChecker()
    for name, applies, checker in (
        (LOST_TABLE, misses_table, LostTableChecker),
        (REPLICA_COMPARISON, has_comparison, ComparisonChecker),
    ):
        if applies(history):
            checkers.setdefault(name, checker())
    # Move these last, so that ``earned`` is reported first.
    checkers |= {
        name: checkers.pop(name) for name in (REPLICAS, DURABILITY) if name in checkers
    }
    workload = parts.workload
    if workload.final_generator is not None:
        checkers.setdefault(
            FINAL_READS, FinalReadsChecker(workload.final_reads, parts.spec.nodes)
        )
    if has_witness_keys(history):
        checkers.setdefault(WITNESS_KEYS, WitnessKeysChecker())
    elif _has_left_out_witness_keys(parts) and needs_witness_keys(history):
        checkers.setdefault(WITNESS_KEYS, NoWitnessKeys())
    checkers |= {name: _Decided(result) for name, result in decided.items()}
    checkers = _with_substrate_checkers(checkers, parts)
    if budget is None:
        budget = Budget(
            RunOptions.of(parts.spec).check_seconds * max(1, len(history) / _BUDGET_EVENTS)
        )
    composed = compose(checkers, last=("availability", "unhandled", "stats"))
    result = _check_within(budget, composed, history, checker_options)
    crashes = result.checkers.get("node-crash")
    if crashes is not None and crashes.reason == LAUNCHER_FAILED:
        # The failure was no fault of the test, and may have caused any of the anomalies.
        others = {
            name: part for name, part in result.checkers.items() if part.verdict != INVALID
        }
        return msgspec.structs.replace(crashes, checkers=others)
    result = with_lost_appends(result, parts, history)
    verdicts = {name: part.verdict for name, part in result.checkers.items()}
    is_contradictory = (
        verdicts.get("isolation") == INVALID and verdicts.get("timestamps") == VALID
    )
    level = ConsistencyOptions.of(parts.spec).level
    if is_contradictory and level is None:
        doubt = (
            "transactions' timestamps show no anomaly, so either the timestamps or the clients' "
            "observations are wrong"
        )
        result = restated(result, statement_of(result).with_detail(f"The {doubt}", ". "))
        result = with_notes(result, hint(f"the {doubt}"))
    if result.verdict == UNKNOWN:
        result = _note_no_anomaly(result, external=not parts.spec.controls_servers)
    lost = acknowledged_lost(result)
    if lost is None:
        return result
    # Copy the count to the statistics of ``availability``, on which a drill can set limits.
    figures = result.checkers["availability"]
    figures = msgspec.structs.replace(figures, stats={**figures.stats, "lost": lost})
    updated_results = {**result.checkers, "availability": figures}
    return msgspec.structs.replace(result, stats={"lost": lost}, checkers=updated_results)


def _with_substrate_checkers(checkers: dict[str, Checker], parts: Parts) -> dict[str, Checker]:
    """Insert the substrate's checkers before ``earned``: a stuck node explains why clients failed."""
    own_names = parts.spec.traits.checkers
    extended: dict[str, Checker] = {}
    for name, checker in checkers.items():
        if name == "earned":
            extended |= {own: builtin().checkers[own]() for own in own_names}
        extended[f"workload-{name}" if name in own_names else name] = checker
    return extended


def _has_left_out_witness_keys(parts: Parts) -> bool:
    """Whether a plugin, a lock service or the user has no witness keys, and no checker states it."""
    from splitbrain.workloads.durability import DurabilityOptions

    spec, workload = parts.spec, parts.workload
    if workload.witness_keys is not None or "skipped" in workload.checkers:
        return False
    if spec.is_simulated and spec.system == "minitikv":  # its invariants detect a loss
        return False
    if spec.workload in parts.catalog.plugin_workloads or workload.vocabulary == "lock":
        return True
    return not DurabilityOptions.of(spec).check_durability


def with_witness_record(result: Result, history: History, model: str) -> Result:
    """Add a loss or a shortfall that a run's end marker records to the result of a model."""
    if not has_witness_keys(history):
        return result
    witnesses = compose({WITNESS_KEYS: WitnessKeysChecker()}).check(history, {}, Budget())
    if witnesses.verdict == VALID and not unchecked(witnesses):
        return result
    merged = merge({model: result, **witnesses.checkers})
    return msgspec.structs.replace(merged, stats=result.stats)


def stored_verdict(run: StoredRun, catalog: Catalog) -> Result:
    """Return the verdict from a run's result.json, or check the run if that file is missing."""
    return run.result or evaluate_run(parts_of(run.spec, catalog), run.history)


def _note_no_anomaly(result: Result, *, external: bool) -> Result:
    """Add "no anomaly" to the summary if the verdict is unknown only because too little was tested.

    ``external`` means that the cluster already existed, so any faults were caused by the user.
    """
    from splitbrain.checkers.workloads.durability import DURABILITY

    earned = result.checkers["earned"]
    others = (
        part
        for name, part in result.checkers.items()
        if name not in ("earned", DURABILITY) and EVENT_COUNTS not in part.stats
    )
    if any(part.verdict != VALID and not observed_too_little(part) for part in others):
        return result
    result = with_detail(result, "no anomaly was found")
    if external and earned.reason == "refused":
        return with_detail(
            result, "if you caused a failover during the run, record it with splitbrain mark"
        )
    return result


def acknowledged_lost(result: Result) -> int | None:
    """Return a lower bound on the number of lost acknowledged operations, or None if unknown.

    A set checker counts them exactly. A linearizability checker reports only one anomaly per key,
    which may hide a loss, so it proves that nothing was lost only if the history is valid.
    """
    counts = [part.stats.get("lost_count") for part in result.checkers.values()]
    known_counts = [count for count in counts if isinstance(count, int)]
    if known_counts:
        return sum(known_counts)
    lost = sum(1 for anomaly in result.anomalies if anomaly.kind.startswith("lost"))
    if lost:
        return lost
    linearizable = result.checkers.get("linearizable")
    return 0 if linearizable is not None and linearizable.verdict == "valid" else None


def evaluate_history(
    history: History, catalog: Catalog, budget: Budget, *, model: str, **model_options: Any
) -> Result:
    """Check a history against one model. See ``make_checker`` for the arguments."""
    checker = make_checker(catalog, model, model_options)
    # A run ends with a replica comparison, which is not part of any model.
    if any(op.f == REPLICAS for op in itertools.islice(reversed(history), _LAST_EVENTS)):
        checker = Except(checker, REPLICAS)
    if any(map(undecodable, history.with_extra_fields())):
        checker = compose({model: checker, UNDECODABLE: UndecodableChecker()})
    try:
        result = _check_within(budget, checker, history, {"file": True})
    except BadOperation as error:
        if not may_be_tuples(history):
            raise
        raise BadOperation(error.op, f"{error.problem}; {_INDEPENDENT_HINT}") from error
    if (result.verdict == INVALID or result.reason == "budget") and may_be_tuples(history):
        return _with_hint(result, _INDEPENDENT_HINT)
    return unless_vacuous(require_observed(result), history)


def _with_hint(result: Result, text: str) -> Result:
    """Append a hint to the summary and to the first anomaly, which the verdict displays."""
    first = [
        msgspec.structs.replace(
            anomaly,
            explanation=f"{anomaly.explanation}; {text}",
            # The verdict prints the hint on a line of its own.
            detail_lines=()
            if anomaly.steps
            else anomaly.detail_lines or (anomaly.explanation,),
        )
        for anomaly in result.anomalies[:1]
    ]
    return msgspec.structs.replace(
        with_notes(with_detail(result, text), hint(text)),
        anomalies=(*first, *result.anomalies[1:]),
    )


def make_checker(catalog: Catalog, model: str, model_options: Mapping[str, Any]) -> Checker:
    """Create the checker that checks history files against a model.

    ``model_options`` combines the user's options with the file format's ``applicable_options``.

    Raises:
        UnknownName: the model does not exist.
        RequestError: an option does not apply to the model.
    """
    parameters = _parameters(catalog, model)
    for option in model_options:
        if option not in parameters:
            raise RequestError(
                f"{flag_of(option)} does not apply to --model {model}; remove it"
            )
    checker: Checker = catalog.models[model](**model_options)
    return checker


def applicable_options(
    catalog: Catalog, model: str, defaults: Mapping[str, Any]
) -> dict[str, Any]:
    """Return those defaults of a file format that the model accepts as options.

    Raises:
        UnknownName: the model does not exist.
    """
    parameters = _parameters(catalog, model)
    return {name: value for name, value in defaults.items() if name in parameters}


def _parameters(catalog: Catalog, model: str) -> Mapping[str, inspect.Parameter]:
    if model not in catalog.models:
        raise UnknownName("model", model, catalog.models, loaded=catalog.loaded)
    return inspect.signature(catalog.models[model]).parameters


def unless_vacuous(result: Result, history: History) -> Result:
    """Change valid to unknown if the history contains nothing that could have been wrong."""
    if result.verdict != VALID and result.reason != "vacuous":
        return result
    types = (op.type for op in reversed(history) if op.process != NEMESIS and op.f != REPLICAS)
    if (last := next(types, None)) is None:
        reason = "the history contains no operations"
    elif last != "ok" and "ok" not in types:
        reason = "no operation succeeded"
    elif result.stats.get("operations") == 0:
        reason = "none of the successful operations is relevant to the model"
    else:
        return result
    return restated(result, summarize(reason), verdict=UNKNOWN, reason="vacuous")


def _check_within(
    budget: Budget, checker: Checker, history: History, options: Mapping[str, Any]
) -> Result:
    try:
        with enforced(budget, _GRACE_S):
            result = checker.check(history, options, budget)
    except BudgetExhausted as spent:
        return over_budget(spent)
    return with_write_outcomes(result, history)


def over_budget(spent: BudgetExhausted) -> Result:
    return unknown("budget", ran_out_of(str(spent)))


# --- limits for code that does not check its budget ---------------------------------------------

_NEXT_GRACE_S: Final = 0.5
"""After one checker is interrupted, the next one may run this long before it is also interrupted."""

_watched: list[_Watch] = []


class _Watch:
    def __init__(self, budget: Budget, grace_s: float) -> None:
        self.budget = budget
        self.grace_s = grace_s
        self.spent_since_s: float | None = None
        self.import_depth = _import_depth(inspect.currentframe())

    def check(self) -> None:
        """Raise BudgetExhausted if the budget ran out longer ago than the grace period."""
        resource = self.budget.why()
        if resource is None:
            self.spent_since_s = None
            return
        now_s = time.monotonic()
        if self.spent_since_s is None:
            self.spent_since_s = now_s
        if now_s >= self.spent_since_s + self.grace_s:
            self.spent_since_s, self.grace_s = now_s, _NEXT_GRACE_S
            raise BudgetExhausted(resource)


def _import_depth(frame: FrameType | None) -> int:
    """Count the stack frames that belong to Python's import system."""
    depth = 0
    while frame is not None:
        depth += frame.f_code.co_filename.startswith("<frozen importlib._bootstrap")
        frame = frame.f_back
    return depth


def _tick(_number: int, frame: FrameType | None) -> None:
    if _watched and _import_depth(frame) <= _watched[-1].import_depth:
        _watched[-1].check()


@contextmanager
def enforced(budget: Budget, grace_s: float = 0.0) -> Iterator[None]:
    """Raise ``BudgetExhausted`` inside the ``with`` block ``grace_s`` after the budget runs out.

    A timer interrupts the main thread. In other threads, or if the host program already uses
    that timer, only code that checks the budget itself is limited. An import is never interrupted,
    because that would leave a library such as numpy half loaded for all later checks in the
    process.

    The grace period lets code that checks the budget itself return a better result. Code that
    catches ``BudgetExhausted`` may continue briefly.
    """
    if not ticks.install(_tick):
        yield
        return
    _watched.append(_Watch(budget, grace_s))
    try:
        try:
            ticks.start()
            yield
        finally:
            _watched.pop()
    finally:
        if not _watched:
            ticks.stop()
