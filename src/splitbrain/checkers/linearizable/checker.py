"""The linearizability checker, which turns the outcomes of the keys into a result.

A history is linearizable if and only if the history of each object is (locality, Herlihy & Wing
1990), and each key is an object.  ``keys`` divides the budget among the keys, and ``engines``
decides each one.

The first few invalid keys are reported with a diagram, and up to KEYS_LISTED with an explanation.
The rest are classified for as long as time allows, and counted by kind.
"""

from __future__ import annotations

import inspect
import math
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any, Final

from msgspec.structs import replace

from splitbrain.checkers.budget import Budget, BudgetExhausted
from splitbrain.checkers.examples import keep_examples
from splitbrain.checkers.linearizable.engines import ENGINES, decide
from splitbrain.checkers.linearizable.explain import explain, unexplained
from splitbrain.checkers.linearizable.keys import KEYS_LISTED, HistoryKeys
from splitbrain.checkers.linearizable.longest_order import LinearizableResult
from splitbrain.checkers.linearizable.model import (
    MODELS,
    Model,
    make_model,
    require_same_keys,
)
from splitbrain.checkers.linearizable.model_contract import with_contract
from splitbrain.checkers.linearizable.model_scope import scope_by_model
from splitbrain.checkers.linearizable.objects import OBJECTS
from splitbrain.checkers.linearizable.version_order import (
    declared_order,
    has_version,
    without_versions,
)
from splitbrain.checkers.observations import (
    all_of,
)
from splitbrain.checkers.result_text import counted, show, total_stats
from splitbrain.checkers.scope import computed_scope
from splitbrain.checkers.statement import Statement, in_detail, ran_out_of, summarize
from splitbrain.checkers.verdict import (
    INVALID,
    UNKNOWN,
    VALID,
    Anomaly,
    CheckSettings,
    Observation,
)
from splitbrain.checkers.workloads.final_reads import keys_read_by
from splitbrain.errors import BadOperation, RequestError, UnknownName
from splitbrain.history.contradictions import with_failed_cas
from splitbrain.history.history import History

EXPLAIN_SHARE: Final = 0.1
"""The fraction of the time that is reserved for explanations."""
EXPLAIN_SECONDS: Final = 10.0
"""The CPU time after which further invalid keys are reported without a cause."""
SEARCH_FLOOR_SECONDS: Final = 0.75
"""The searches for all explanations get this CPU time, plus the time that the verdict took."""
PICTURES: Final = 5
"""The number of invalid keys that are reported with a diagram."""


@computed_scope(scope_by_model)
class LinearizableChecker:
    """Checks that each operation appears to take effect at one instant between its start and end.

    The ``options`` passed to ``check`` override the constructor arguments of the same name.

    Set the option ``file`` to true for a history that another program recorded.  The checker is
    then stricter in two ways.  With a built-in model, it raises an error if an operation has a
    value that the model cannot interpret, instead of ignoring that value.  It also returns the
    verdict ``unknown`` if no operation, such as a read, observed the object's state.

    An operation whose outcome is unknown, for example after a timeout, may or may not have taken
    effect.  In a valid result, ``stats["crashed_needed"]`` counts those that must have taken effect
    to explain the reads, and ``stats["needed"]`` lists the indexes of some of them.

    Call ``longest_order()`` on the result to get the longest sequence of operations that is
    consistent with the model.  This works for any verdict.

    Args:
        model: a model, or the name of one.
        key_seconds: the maximum time in seconds for one attempt to check a key.  An attempt also
            ends when it has used that key's fraction of the total budget.
        witness: if true and the history is valid, ``stats["witness"]`` contains, for each key, an
            order of the operations that explains their results.
        order: the name of a completion field, such as ``revision``, in which the server reports the
            order of operations.  It defaults to the model's ``ordered_by``, or to the revisions
            that a run's client passed to ``report_revision``.
    """

    greedy = True

    def __init__(
        self,
        model: Model | str,
        *,
        engine: str = "auto",
        key_seconds: float = math.inf,
        witness: bool = False,
        order: str | None = None,
    ) -> None:
        self.model = _model_by_name(model) if isinstance(model, str) else with_contract(model)
        self.engine = _validate_engine(engine)
        self.key_seconds = key_seconds
        self.witness = witness
        self.order = order

    def check(
        self, history: History, options: Mapping[str, Any], budget: Budget
    ) -> LinearizableResult:
        with _original_events(history):
            return self._check(history, options, budget)

    def _check(
        self, history: History, options: Mapping[str, Any], budget: Budget
    ) -> LinearizableResult:
        model = self.model
        settings = CheckSettings.of(
            options,
            engine=self.engine,
            order=self.order,
            key_seconds=self.key_seconds,
            witness=self.witness,
        )
        engine = _validate_engine(str(settings.engine))
        history, model = prepared(history, model, settings.order, is_file=settings.file)
        keys = HistoryKeys(model, engine, float(settings.key_seconds))
        keys.keep_orders, keys.keep_states = settings.witness, settings.final_states
        keys.order_field = settings.order or getattr(model, "ordered_by", None)
        if keys.order_field is None and not settings.file:
            keys.order_field = declared_order(history)
        keys.is_observed = not settings.file
        keys.unobserved = (
            set() if settings.file and not getattr(model, "observing", True) else None
        )
        deciding = budget.part(budget.remaining_s() * (1 - EXPLAIN_SHARE))
        try:
            keys.parts = model.split(history)
            keys.decide(deciding)
        except BudgetExhausted as spent:
            keys.stopped_by = str(spent)
        reason: str | None = None
        undecided, total, stats = keys.undecided(), len(keys.parts), keys.stats()
        count = len(undecided)
        anomalies: tuple[Anomaly, ...] = ()
        if keys.broken:
            verdict = INVALID
            anomalies = (
                *_anomalies(keys, model, budget, deciding.used_cpu_s()),
                *keys.misordered.values(),
            )
            summary = in_detail(f"not linearizable: {anomalies[0].explanation}")
            if len(keys.broken) > 1:
                summary = summary.with_detail(
                    f"{_key_count(len(keys.broken))} are not linearizable"
                )
            if undecided:
                summary = summary.with_detail(f"{_key_count(count)} undecided")
            stats["keys_not_looked_at"] = total - len(keys.outcomes)
            stats |= total_stats(len(keys.broken) + len(keys.misordered), len(anomalies))
        elif keys.misordered:
            verdict = INVALID
            anomalies = tuple(keys.misordered.values())
            summary = in_detail(
                f"the reported {keys.order_field} contradicts the operations: "
                f"{anomalies[0].explanation}"
            )
        elif (
            withheld := _why_unknown(keys, settings.order if settings.file else None)
        ) is not None:
            verdict, (reason, summary) = UNKNOWN, withheld
        else:
            verdict = VALID
            needed = sorted(n for outcome in keys.outcomes.values() for n in outcome.needed)
            summary = summarize("the history is linearizable")
            if total > 1:
                summary = summary.with_detail(f"{_key_count(total)}, each checked separately")
            if needed:
                summary = summary.with_detail(
                    f"{counted(len(needed), 'indeterminate operation')} must have taken effect"
                )
            if keys.versions_skipped and model.family != "register":
                summary = summary.with_detail(
                    f"the {keys.order_field} was ignored in "
                    f"{counted(keys.versions_skipped, 'result')}"
                )
            stats |= {"crashed_needed": len(needed), "needed": needed[:100]}
            stats["operations"] = keys.operations
            if keys.keep_orders:
                stats["witness"] = keys.witnesses(budget)
        initial_state = show(model.init())
        subject = "the object" if list(keys.parts) == [None] else "each key"
        result = LinearizableResult.of(
            verdict,
            replace(summary, undecided=tuple(f"key {name}" for name, _ in undecided)),
            reason=reason,
            anomalies=anomalies,
            stats=stats,
            kernel=keys.engines(),
            assumed=(
                f"{subject} follows the {model.name} model and starts as {initial_state}",
            ),
            undecided=tuple(f"key {name}: {why}" for name, why in undecided),
            observations=_observations(keys, model)
            if verdict == VALID or (reason == "vacuous" and keys.unobserved)
            else (),
        )
        result.remember(keys.parts, model, partial(decide, engine=engine), keys.endings())
        return result

    def decide_instants(self, history: History, budget: Budget) -> tuple[str, Any]:
        """Decide whether events with equal timestamps can be ordered to make the history valid."""
        # Imported here because it loads numpy.
        from splitbrain.checkers.linearizable.coarse_clocks import decide_instants

        with _original_events(history):
            arguments = prepared(history, self.model, self.order, is_file=True)
            return decide_instants(*arguments, budget)


def _observations(keys: HistoryKeys, model: Model) -> tuple[Observation, ...]:
    """Count the keys with a final read. Objects without reads, such as locks, need none."""
    reads = getattr(model, "observing", ("read",))
    decided = all_of(
        "keys", len(keys.parts), len(keys.undecided()), "were not decided", "budget"
    )
    if keys.unobserved is not None:
        problem = f"had no operation that observed {_observable(model)}"
        return decided, all_of("keys", len(keys.parts), len(keys.unobserved), problem)
    return (decided, keys_read_by(keys.parts, reads)) if reads else (decided,)


def prepared(
    history: History, model: Model, order: str | None, *, is_file: bool
) -> tuple[History, Model]:
    """Adapt the history and the model to each other, and return both."""
    model.init()  # report an invalid initial state even if no operation needs it
    if order is not None and not any(has_version(op, order) for op in history):
        raise RequestError(
            f"cannot order operations by {order!r}: no completion has that field, either in "
            "its value or among its extra fields (ext)"
        )
    ordered_by = getattr(model, "ordered_by", None)
    field = order or ordered_by
    if field is not None and (field != ordered_by or model.family == "register"):
        history = without_versions(history, field)
    if not is_file:
        return history, model
    require_same_keys(history)
    if hasattr(model, "for_file"):
        model = model.for_file(history)
    return with_failed_cas(history) if model.family == "register" else history, model


@contextmanager
def _original_events(history: History) -> Iterator[None]:
    """Make errors refer to the original event, which a model may have rewritten."""
    try:
        yield
    except BadOperation as error:
        with suppress(LookupError):
            error.op = history.at(error.op.index)
        raise


def _why_unknown(
    keys: HistoryKeys, requested_order: str | None
) -> tuple[str, Statement] | None:
    """Return the reason and summary if the verdict is unknown although no violation was found.

    Raises:
        RequestError: the requested order applies to no operation.
    """
    undecided, total, model = keys.undecided(), len(keys.parts), keys.model
    if undecided or keys.stopped_by is not None:
        count = len(undecided)
        listed = ", ".join(name for name, _ in undecided[:5])
        if count > 5:
            listed += " ..."
        scope = f" with {count} of {_key_count(total)} undecided ({listed})"
        if not undecided or list(keys.parts) == [None]:
            scope = ""
        limits = {keys.stopped_by} if keys.stopped_by else {why for _, why in undecided}
        resource = "memory" if limits == {"memory"} else "time"
        return "budget", ran_out_of(
            resource, f"the search for a linearization ran out of {resource}{scope}"
        )
    if keys.order_unchecked:
        return "budget", ran_out_of(
            "time",
            "the history is linearizable, but the checker ran out of time before it had checked "
            f"the {keys.order_field} order of {_key_count(keys.order_unchecked)}",
        )
    if requested_order is not None and keys.is_observed and not keys.versions_used:
        raise RequestError(
            f"--order {requested_order} has no effect: no successful write has that field. "
            "The field is ignored in other responses, such as reads, where it could be user data "
            "rather than a version. Remove --order, or set ordered_by in a custom model"
        )
    if keys.operations and not keys.is_observed:
        return "vacuous", summarize(f"no successful operation observed {_observable(model)}")
    return None


def _observable(model: Model) -> str:
    return "a fence" if model.name == "fenced-lock" else f"the state of the {model.name}"


def _anomalies(
    keys: HistoryKeys, model: Model, budget: Budget, verdict_cpu_s: float
) -> tuple[Anomaly, ...]:
    """Explain the violations of the invalid keys, in the order in which they became visible.

    A key whose searches get no time is still classified, which takes about linear time.
    """
    searches = budget.effort(min(SEARCH_FLOOR_SECONDS + verdict_cpu_s, EXPLAIN_SECONDS))
    budget = budget.effort(EXPLAIN_SECONDS)
    anomalies: list[Anomaly] = []
    broken = sorted(keys.broken, key=keys.broken.__getitem__)
    for key in broken:
        calls, outcome = keys.calls(key), keys.outcomes[key]
        anomaly, pictured = None, len(anomalies) < PICTURES
        with suppress(BudgetExhausted):
            if not anomalies or not budget.exceeded():
                share = 1 if key == broken[-1] else 1 / 2
                effort = searches.effort(share * searches.remaining_cpu_s())
                anomaly = explain(
                    key, keys.parts[key], calls, model, outcome, effort, pictured=pictured
                )
        if anomaly is None and len(anomalies) >= KEYS_LISTED:
            break  # the verdict reports the remaining keys as not classified
        anomalies.append(anomaly or unexplained(key, calls, outcome))
    return keep_examples(anomalies, KEYS_LISTED)


def _model_by_name(model: str) -> Model:
    if model in OBJECTS:
        return OBJECTS[model]()
    if model not in MODELS:
        raise UnknownName("model", model, [*MODELS, *OBJECTS])
    return make_model(model)


def _validate_engine(engine: str) -> str:
    if engine not in ENGINES:
        raise UnknownName("engine", engine, ENGINES)
    return engine


def _key_count(number: int) -> str:
    return counted(number, "key")


def file_checker(
    make_model: Callable[..., Model], description: str | None
) -> Callable[..., LinearizableChecker]:
    """Return a factory for checkers of history files, with ``description`` as its docstring.

    The factory accepts the options of both the model and the checker.

    >>> checker = file_checker(OBJECTS["fifo-queue"], "A queue.")(initial=[1], engine="wgl")
    >>> checker.model.init(), checker.engine
    ((1,), 'wgl')
    """
    model_parameters = inspect.signature(make_model).parameters
    checker_parameters = list(inspect.signature(LinearizableChecker).parameters.values())[1:]

    def make_checker(**options: Any) -> LinearizableChecker:
        model = make_model(
            **{name: options.pop(name) for name in model_parameters if name in options}
        )
        return LinearizableChecker(model, **options)

    own_options = [
        option for option in checker_parameters if option.name not in model_parameters
    ]
    make_checker.__doc__ = description
    make_checker.__signature__ = inspect.Signature([*model_parameters.values(), *own_options])  # type: ignore[attr-defined]
    return make_checker


CHECKERS = {"linearizable": LinearizableChecker}
FILE_MODELS = {
    name: file_checker(
        partial(make_model, name),
        f"One value per key, with the operations {', '.join(functions)}.",
    )
    for name, functions in MODELS.items()
} | {name: file_checker(model, model.__doc__) for name, model in OBJECTS.items()}
"""The models that ``splitbrain check --model`` accepts.  Any checker module can define some."""
