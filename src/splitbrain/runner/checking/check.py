"""Checks stored runs and imported histories, for ``splitbrain check`` and ``splitbrain.check``.

A run is checked by its workload's checkers. Any other history is checked against a model; see
``ambiguity``.
"""

from __future__ import annotations

import contextlib
import math
import os
import threading
import time
from collections import ChainMap
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial, wraps
from itertools import islice
from pathlib import Path
from typing import Any, Final, TypeVar

import msgspec

from splitbrain.checkers.budget import Budget, BudgetExhausted, rare_garbage_collection
from splitbrain.checkers.file_models.base import FileModel
from splitbrain.checkers.isolation.appends import NoTransactions
from splitbrain.checkers.isolation.levels import UnsupportedLevel, level_of, strongest
from splitbrain.checkers.linearizable.checker import LinearizableChecker, file_checker
from splitbrain.checkers.linearizable.model_contract import with_contract
from splitbrain.checkers.observations import unchecked
from splitbrain.checkers.result_text import unknown
from splitbrain.checkers.statement import ran_out_of
from splitbrain.checkers.verdict import VALID, Result
from splitbrain.contracts.shared_options import ConsistencyOptions, RunOptions
from splitbrain.contracts.spec import TestSpec
from splitbrain.env.nesting import decode_json, reject_deep_nesting
from splitbrain.env.platforms import WINDOWS, current_platform, is_linux
from splitbrain.errors import (
    BadOperation,
    HarnessError,
    HostError,
    MalformedFile,
    RequestError,
    UnknownName,
)
from splitbrain.history import formats, streaming
from splitbrain.history.client_files import Footprint, footprint_of
from splitbrain.history.conditions import VERSIONED_KV
from splitbrain.history.contradictions import Contradiction, find_contradictions
from splitbrain.history.excerpt import operation_count
from splitbrain.history.field_map import NO_FIELDS, FieldMap
from splitbrain.history.formats import Recorded
from splitbrain.history.history import History
from splitbrain.history.jepsen_store import find_test, latest_test
from splitbrain.history.jsonl import encode_op
from splitbrain.history.op import Op
from splitbrain.history.text import plain_file
from splitbrain.results.runs import (
    StoredRun,
    is_run,
    read_run,
    read_spec,
    with_overview,
    write_result,
)
from splitbrain.results.stored_result import (
    complete_result,
    tried_faults_of,
    with_suspect,
    with_tried_faults,
)
from splitbrain.results.stored_sweeps import (
    attempt_result,
    is_attempt,
    is_sweep,
    read_sweep,
    sweep_result,
)
from splitbrain.results.sweeps import repeat_step
from splitbrain.results.verdict_layout import Entry, Form, lay_out
from splitbrain.results.verdict_text import verdict_text
from splitbrain.runner import catalog as catalogs
from splitbrain.runner.catalog import Catalog, Parts, parts_of
from splitbrain.runner.checking.ambiguity import (
    TRANSACTIONS,
    CheckedHistory,
    assumptions_note,
    check_recorded,
    make_model_check,
)
from splitbrain.runner.checking.evaluation import (
    enforced,
    evaluate_run,
    over_budget,
    with_witness_record,
)
from splitbrain.runner.checking.options import CheckOptions, flag_of, parse_arguments
from splitbrain.runner.checking.plume_levels import check_with_sessions
from splitbrain.runner.checking.ways import Way, choose_ways, try_ways

T = TypeVar("T")

_BUDGET_S: Final = 60.0
_ALONE_S: Final = 1.0
"""The CPU time after which ``map_paths`` starts worker processes."""
_OPEN_FILE_PREFIXES: Final = ("/dev/fd/", "/dev/std", "/proc/")
"""Paths that are valid only in this process, such as those from the shell's ``<(command)``."""
_RUN_CHECKERS: Final = {
    "linearizable": {"set"},
    "converge_seconds": {"counter", "everywhere", "convergence"},
}
"""The options that can override a run's settings, each with the checkers that use it."""
_IN_MEMORY: Final = Path("history")
"""The name used in messages and reports for a history that has no file."""
_last_history: list[object] = []
"""Refers to itself, so that the command exits without freeing millions of objects one by one."""


class Checked(msgspec.Struct, frozen=True, kw_only=True):
    """The result of checking one path.

    Attributes:
        sentence, details: the lines of the full verdict.
        entries: the lines below the headline in both forms. A sweep has only ``details``.
        assumed: the assumptions that the verdict states.
    """

    path: Path
    result: Result
    sentence: str
    operations: int
    spec: TestSpec | None = None
    seconds: float | None = None
    notes: tuple[str, ...] = ()
    details: tuple[str, ...] = ()
    footprint: Footprint | None = None
    entries: tuple[Entry, ...] = ()
    assumed: tuple[str, ...] = ()

    @property
    def further_notes(self) -> list[str]:
        """The notes that do not repeat a line of the verdict."""
        stated = {*self.assumed, *(assumptions_note([text]) for text in self.assumed)}
        if self.assumed:
            stated.add(assumptions_note(self.result.assumed))
        return [note for note in self.notes if note not in stated]


def check(
    source: str | os.PathLike[str] | Iterable[Op],
    /,
    *,
    model: Any = None,
    load: str | os.PathLike[str] | Iterable[str | os.PathLike[str]] = (),
    **arguments: Any,
) -> Result:
    """Check a history as ``splitbrain check`` does, and return the result.

    >>> events = [
    ...     Op(process=0, type="invoke", f="read"),
    ...     Op(process=0, type="ok", f="read", value=7),
    ... ]
    >>> check(events, model="register").verdict, check(events, model="register", initial=7).verdict
    ('invalid', 'valid')

    Args:
        source: a run directory, a Jepsen or Maelstrom store directory, a history file, a
            ``History``, or a list of ``Op``.
        model: the name of a model, or a model class or object such as a ``SequentialObject``.
        load: a plugin file, or a list of them.
        **arguments: the command's other flags, spelled with underscores, such as ``txn``,
            ``level``, ``initial``, ``fields`` (such as ``{"value": "v"}``), ``budget_seconds`` and
            ``report``. ``budget_mb`` limits how much the memory use of this process may grow.

    Raises:
        RequestError: an argument is invalid, or the history is malformed.
        CannotError: the report cannot be written.
        HarnessError: a model or a plugin tried to exit the process.
    """
    is_named = model is None or isinstance(model, str)
    name = model if is_named else getattr(model, "__name__", type(model).__name__)
    options = parse_arguments({**arguments, "model": name}, own_process=False)
    files = [load] if isinstance(load, str) or not isinstance(load, Iterable) else load
    catalog = catalogs.load([str(file) for file in files if file], catalogs.builtin())
    if not is_named:
        models = ChainMap({name: _custom_checker(name, model)}, catalog.models)  # type: ignore[arg-type]
        catalog = msgspec.structs.replace(catalog, models=models)
    try:
        if isinstance(source, str | os.PathLike):
            return check_path(Path(source), options, catalog).result
        return _check_events(source, options, catalog).result
    except SystemExit as error:
        raise HarnessError(
            "the check was aborted, because a model or a plugin called "
            f"sys.exit({error.code!r}); change it to raise an exception instead"
        ) from error


def _custom_checker(name: str, model: Any) -> Callable[..., LinearizableChecker]:
    """Create a ``Catalog.models`` entry for a model object, class or factory function."""
    is_factory = isinstance(model, type) or (callable(model) and not hasattr(model, "step"))
    make = model if is_factory else lambda: model

    @wraps(make, updated=())  # the signature determines which options the model accepts
    def make_model(**options: Any) -> Any:
        try:
            return with_contract(make(**options))
        except TypeError as error:
            raise RequestError(f"{name} cannot be used as a model: {error}") from error

    return file_checker(make_model, None)


@rare_garbage_collection()
def check_path(
    path: Path, options: CheckOptions, catalog: Catalog, *, began: float | None = None
) -> Checked:
    """Check a run directory, a Jepsen or Maelstrom test directory, or a history file.

    ``began`` is the start of the time budget on the monotonic clock, and defaults to now.

    Raises:
        RequestError: the path does not exist, the file is malformed, or the model is unknown or
            missing.
    """
    _last_history.clear()
    if not path.exists():
        raise RequestError(f"{path}: no such file or directory")
    began = time.monotonic() if began is None else began
    with reject_deep_nesting(path):
        if not path.is_dir() or formats.is_history_directory(path):
            return _check_file(path, options, catalog, began)
        path = path if is_run(path) else latest_test(path)
        if is_sweep(path) or is_attempt(path):
            return _check_sweep(path, options)
        check_directory = _check_run if is_run(path) else _check_jepsen_test
        return check_directory(path, options, catalog, began)


def map_paths(
    function: Callable[[Path, float | None], T],
    paths: Sequence[Path],
    budget_mb: float,
    began: float,
) -> Iterator[T | HostError]:
    """Yield ``function(path, began)`` for each path in order, passing None after the first path.

    The first paths are checked in this process, because most checks take less than a second and
    starting a process takes about 0.2 s. The remaining paths are spread over one worker process per
    core, as far as memory allows. If a worker dies, the result for its path is a ``HostError``.
    """
    in_this_process = any(str(path).startswith(_OPEN_FILE_PREFIXES) for path in paths)
    if current_platform() == WINDOWS:  # it has no worker pool
        in_this_process = True
    alone_until_s = math.inf if in_this_process else time.process_time() + _ALONE_S
    for index, path in enumerate(paths):
        if index and time.process_time() > alone_until_s:
            yield from _map_in_workers(function, paths[index:], budget_mb)
            return
        yield function(path, None if index else began)


def _map_in_workers(
    function: Callable[[Path, float | None], T], paths: Sequence[Path], budget_mb: float
) -> Iterator[T | HostError]:
    from splitbrain.runner.pool import WorkerExit, WorkerPool, jobs_here

    pending_paths = iter(enumerate(paths))
    results: dict[int, T | WorkerExit] = {}
    with WorkerPool[int](min(len(paths), jobs_here(math.ceil(budget_mb) << 20))) as pool:
        for next_index, next_path in enumerate(paths):
            while True:
                for index, path in islice(pending_paths, pool.free):
                    pool.submit(index, function, path, None)
                if next_index in results:
                    break
                results.update(pool.results())
            result = results.pop(next_index)
            if isinstance(result, WorkerExit):
                yield HostError(
                    f"{next_path}: splitbrain's worker process exited during the check "
                    f"({result.reason})"
                )
            else:
                yield result


def _budget(options: CheckOptions, began: float, seconds: float = _BUDGET_S) -> Budget:
    """Return the remaining budget. ``seconds`` applies unless the options set a time limit."""
    limit_s = seconds if options.budget_seconds is None else options.budget_seconds
    may_fork = options.own_process and is_linux()  # forking is unsafe on macOS
    return Budget(
        limit_s + began - time.monotonic(),
        options.budget_mb,
        whole=options.own_process,
        processes=partial(_processes, options) if may_fork else None,
    )


def _processes(options: CheckOptions) -> int:
    from splitbrain.runner.pool import jobs_here

    return jobs_here(math.ceil(options.budget_mb) << 20) if threading.active_count() == 1 else 1


def _growth(file: str | os.PathLike[str]) -> float:
    """Return the factor by which the default time limit grows for a long history."""
    return max(1.0, streaming.size_of(file) / streaming.LONG_BYTES)


def _unread_result(
    path: Path, history: Path, options: CheckOptions, resource: str, notes: Sequence[str]
) -> Checked:
    """Return the result for a history whose check did not get far within the budget."""
    size = history.stat().st_size / 1e6
    activity = "checking" if streaming.is_long(history) else "reading"
    detail = (
        f"the checker ran out of {resource} while {activity} {history.name} ({size:,.0f} MB)"
    )
    result = unknown("budget", ran_out_of(resource, detail))
    _write_report(History(), result, path, options)
    text = verdict_text(result)
    return Checked(
        path=path,
        result=result,
        sentence=text.sentence,
        details=text.details,
        entries=text.entries,
        operations=0,
        notes=tuple(notes),
    )


def _write_report(
    history: History, result: Result, source: Path, options: CheckOptions
) -> None:
    """Write the report for a standalone history, if one was requested."""
    if options.report is not None:
        from splitbrain.runner.report import write_history_report

        write_history_report(history, result, source, options.report)


# --- run directories ----------------------------------------------------------------------------


def _history_of_run(path: Path, options: CheckOptions) -> Path:
    given = None
    if options.independent:
        given = "--independent"
    elif options.format not in ("auto", "jsonl"):
        given = f"--format {options.format}"
    elif options.fields != NO_FIELDS:
        given = "--field"
    if given is not None:
        raise RequestError(
            f"{path}: {given} applies only to history files, but this is a run directory; "
            "remove the option"
        )
    file = path / "history.jsonl"
    if not file.exists() and file.with_suffix(".jsonl.gz").exists():
        raise RequestError(
            f"{path}: cannot check this run directory, because its history is compressed; "
            f"decompress {file}.gz, or check that file directly with --model or --txn"
        )
    return file


class _CheckedRun(msgspec.Struct, frozen=True):
    """The result for a run, whose history may be an excerpt."""

    result: Result
    run: StoredRun
    notes: tuple[str, ...] = ()


def _evaluate_stored_run(
    path: Path,
    file: Path,
    checkers: tuple[Parts, dict[str, Any]],
    options: CheckOptions,
    budget: Budget,
    notes: list[str],
) -> _CheckedRun:
    """Run the workload's checkers on a stored run. ``notes`` is as in ``try_ways``."""
    parts, checker_options = checkers

    def whole() -> _CheckedRun:
        with enforced(budget):
            run = read_run(path)
        return _CheckedRun(evaluate_run(parts, run.history, budget, **checker_options), run)

    def in_parts() -> _CheckedRun:
        from splitbrain.runner.checking.long_history import splitting_of

        splitting = splitting_of(parts, checker_options, options.budget_seconds)
        checked = splitting.check(streaming.Blocks(file), budget)
        # The excerpt gets a new budget, because the parts may have used up the time.
        result = evaluate_run(
            parts, checked.excerpt, Budget(), checked.results, **checker_options
        )
        return _CheckedRun(result, read_run(path, checked.excerpt), checked.notes)

    # The transactions of a run can be of any kind, so the most expensive one is assumed.
    model = "predicate" if parts.workload.vocabulary == "txn" else None
    ways = choose_ways(file, budget.bytes_max, model=model)
    return try_ways(path, ways, budget, notes, whole=whole, in_parts=in_parts)


def _check_run(path: Path, options: CheckOptions, catalog: Catalog, began: float) -> Checked:
    file, spec = _history_of_run(path, options), read_spec(path / "spec.json")
    default_s = _BUDGET_S if options.model is not None else RunOptions.of(spec).check_seconds
    budget = _budget(options, began, default_s * _growth(file))
    way_notes: list[str] = []
    try:
        if options.model is None:
            checkers = _run_checkers(path, spec, options, catalog)
            checked = _evaluate_stored_run(path, file, checkers, options, budget, way_notes)
        else:
            with enforced(budget):
                run = read_run(path)
    except BudgetExhausted as spent:
        return _unread_result(path, file, options, str(spent), way_notes)
    if options.model is not None:
        try:
            result = make_model_check(options.model, {}, options, catalog, budget)(run.history)
        except BadOperation as error:
            raise _located(error, file, "jsonl", independent=False) from error
        result = with_witness_record(result, run.history, options.model)
        notes = (*run.notes, *_result_notes(result, _file_model(options.model, catalog)))
    else:
        parts, run = checkers[0], checked.run
        notes = (*run.notes, *way_notes, *checked.notes)
        result = complete_result(
            checked.result, parts.spec, run.history, run.events, parts.system
        )
        if options.witness and not _checks_linearizability(parts):
            notes += (
                f"{path}: --witness has no effect, because the run has no linearizability check",
            )
        if options.model_options().keys() & {"level", *_RUN_CHECKERS}:
            notes += (
                f"{path}: checked with different settings, so result.json was not updated",
            )
            run = msgspec.structs.replace(run, spec=parts.spec)
        else:
            result = with_tried_faults(result, tried_faults_of(run.result))
            try:
                write_result(path, with_overview(result, run))
            except HostError as error:  # a read-only archive can still be checked
                notes += (f"{error}; the verdict was not saved",)
    if options.report is not None:
        from splitbrain.runner.report import write_run_report

        write_run_report(run, result, parts_of(run.spec, catalog), options.report)
    text = verdict_text(result, run.history, run.spec, run.faults, run.events)
    return Checked(
        path=path,
        result=with_suspect(result, text.suspect),
        sentence=text.sentence,
        details=text.details,
        entries=text.entries,
        assumed=result.assumed if result.verdict == VALID else (),
        operations=run.operations,
        spec=run.spec,
        seconds=run.seconds,
        notes=notes,
    )


def _check_sweep(path: Path, options: CheckOptions) -> Checked:
    """Recompute the verdict of an attempt, or return the stored verdict of a whole sweep."""
    _history_of_run(path, options)
    for name in ("model",) if options.model is not None else options.model_options():
        raise RequestError(
            f"{path}: {flag_of(name)} does not apply to a sweep, whose test has its own checks; "
            "remove the option"
        )
    run, notes = None, tuple[str, ...]()
    if is_sweep(path):
        record = read_sweep(path)
        result, seconds = sweep_result(record, path), record.seconds
        details = (*result.details, *lay_out([repeat_step(record)], Form.FULL))
        result = msgspec.structs.replace(result, details=details)
    else:
        run = read_run(path)
        result, seconds, notes = attempt_result(run), run.seconds, run.notes
        try:
            write_result(path, result)
        except HostError as error:
            notes += (f"{error}; the verdict was not saved",)
    if options.report is not None:
        from splitbrain.results.sweep_page import write_attempt_page, write_sweep_page

        (write_attempt_page if run else write_sweep_page)(path, options.report)
    return Checked(
        path=path,
        result=result,
        sentence=result.sentence,
        details=result.details,
        operations=run.operations if run else 0,
        spec=run.spec if run else None,
        seconds=seconds,
        notes=notes,
    )


def _run_checkers(
    path: Path, spec: TestSpec, options: CheckOptions, catalog: Catalog
) -> tuple[Parts, dict[str, Any]]:
    """Return the parts that check a run at the requested level, and the options for its checkers.

    Raises:
        RequestError: an option does not apply to any of the run's checkers.
    """
    parts = parts_of(spec, catalog)
    given = options.model_options()
    if "level" in given:
        if parts.workload.vocabulary != "txn":
            raise RequestError(
                f"{path}: --level applies only to transactions, but the {spec.workload} "
                "workload has none; remove --level"
            )
        level = level_of(given.pop("level"))
        spec = msgspec.structs.replace(
            spec, level=level, options={**spec.options, **ConsistencyOptions.named(level=level)}
        )
        parts = parts_of(spec, catalog)
    checkers = parts.workload.checkers
    for name in given:
        if name in ("order", "engine"):
            if not _checks_linearizability(parts):
                raise RequestError(
                    f"{path}: {flag_of(name)} applies only to linearizability checks, but the "
                    f"{spec.workload} workload has none; remove the option"
                )
        elif name != "witness" and _RUN_CHECKERS.get(name, set()).isdisjoint(checkers):
            raise RequestError(
                f"{path}: {flag_of(name)} does not apply to a {spec.workload} run, because a "
                "run is checked with its original settings. Remove the option, or add "
                "--model or --txn to check the history without those settings"
            )
    return parts, {name.replace("_", "-"): value for name, value in given.items()}


def _checks_linearizability(parts: Parts) -> bool:
    """Return whether a run has a linearizability checker, possibly inside wrappers."""
    for checker in parts.workload.checkers.values():
        inner: object = checker
        while inner is not None:
            if isinstance(inner, LinearizableChecker):
                return True
            inner = getattr(inner, "inner", None)
    return False


# --- Jepsen tests, files, and events in memory --------------------------------------------------


def _check_jepsen_test(
    path: Path, options: CheckOptions, catalog: Catalog, began: float
) -> Checked:
    """Check a Jepsen test's history. The directory supplies defaults for the model and options."""
    test = find_test(path)
    notes = [f"{path}: reading {test.history.name}"]
    if options.model is None and test.model is not None:
        options = msgspec.structs.replace(options, model=test.model)
        notes.append(f"{path}: using the model {test.model}, from {test.model_source}")
    given = options.model_options()
    stated = test.options(options.model or "")
    if "initial" in given:  # the initial value determines the accounts and the total
        given |= {"accounts": None, "total": None}
    stated = _with_one_level(path, {name: stated[name] for name in stated if name not in given})
    notes += [
        f"{path}: using {flag_of(name)} {stated[name]}, from jepsen.log" for name in stated
    ]
    checked = _check_file(test.history, options, catalog, began, stated)
    return msgspec.structs.replace(checked, path=path, notes=(*notes, *checked.notes))


def _with_one_level(path: Path, stated: Mapping[str, Any]) -> dict[str, Any]:
    """Replace a Jepsen test's list of consistency models with the strongest of them.

    Raises:
        RequestError: a consistency model is unknown, or none implies all the others.
    """
    if "level" not in stated:
        return dict(stated)
    names = stated["level"] if isinstance(stated["level"], list) else [stated["level"]]
    try:
        levels = strongest([level_of(str(name)) for name in names])
    except UnsupportedLevel as error:
        raise RequestError(f"{path}: in jepsen.log, {error}, with --level") from None
    except UnknownName:
        levels = ()
    if len(levels) != 1:
        raise RequestError(
            f"{path}: the consistency models in jepsen.log ({', '.join(map(str, names))}) do "
            "not correspond to a single isolation level; choose a level with --level"
        )
    return {**stated, "level": levels[0]}


def _check_file(
    path: Path,
    options: CheckOptions,
    catalog: Catalog,
    began: float,
    stated: Mapping[str, Any] = {},
) -> Checked:
    """Check a history file. ``stated`` holds the model options found in the file's directory."""
    budget = _budget(options, began)
    notes: list[str] = []
    try:
        with contextlib.ExitStack() as stack:
            with enforced(budget):
                file = stack.enter_context(plain_file(path))
            budget = _budget(options, began, _BUDGET_S * _growth(file))
            resolved = msgspec.structs.replace(
                options, independent=_independent(options, catalog)
            )
            ways: Sequence[Way] = ("whole",)
            if not path.is_dir():
                if options.format == "auto":
                    resolved = msgspec.structs.replace(
                        resolved, format=formats.detect_format(file)
                    )
                ways = choose_ways(file, budget.bytes_max, resolved.format, options.model)
            arguments = (file, resolved, stated, catalog, budget)
            outcome = try_ways(
                path,
                ways,
                budget,
                notes,
                whole=partial(_check_whole_file, *arguments),
                in_parts=partial(_check_file_in_parts, *arguments),
            )
    except BudgetExhausted as spent:
        return _unread_result(path, path, options, str(spent), notes)
    return _conclude(path, tuple(notes), outcome, options, catalog)


def _check_whole_file(
    file: str | os.PathLike[str],
    options: CheckOptions,
    stated: Mapping[str, Any],
    catalog: Catalog,
    budget: Budget,
) -> CheckedHistory:
    with enforced(budget):
        recorded = formats.read(
            file,
            options.format,
            independent=options.independent,
            model=options.model,
            keep_text=options.report is not None,
            fields=options.fields,
        )
    recorded = msgspec.structs.replace(recorded, options={**recorded.options, **stated})
    try:
        outcome = _check_recorded_file(file, recorded, options, catalog, budget)
    except (BadOperation, NoTransactions, Contradiction) as error:
        raise _located(
            error, file, recorded.format, options.independent, options.fields
        ) from error
    return msgspec.structs.replace(outcome, notes=(*recorded.notes, *outcome.notes))


def _check_file_in_parts(
    file: str | os.PathLike[str],
    options: CheckOptions,
    stated: Mapping[str, Any],
    catalog: Catalog,
    budget: Budget,
) -> CheckedHistory:
    from splitbrain.runner.checking.long_history import (
        check_file_in_parts,  # short checks do not need it
    )

    part_s = options.budget_seconds or _BUDGET_S
    return check_file_in_parts(file, options, stated, catalog, budget, part_s)


@rare_garbage_collection()
def _check_events(events: Iterable[Op], options: CheckOptions, catalog: Catalog) -> Checked:
    """Check events in memory, with the same result as for a JSON Lines file that contains them."""
    if options.format not in ("auto", "jsonl"):
        raise RequestError(
            f"format={options.format!r} applies only to history files, but the history was "
            "passed as Python objects; remove the argument"
        )
    budget = _budget(options, time.monotonic())
    recorded = formats.from_events(
        _IN_MEMORY,
        _json_copies(events),
        independent=_independent(options, catalog),
        fields=options.fields,
    )
    try:
        outcome = _check_recorded_file(_IN_MEMORY, recorded, options, catalog, budget)
    except Contradiction as error:
        raise BadOperation(error.op, error.problem) from error
    except BudgetExhausted as spent:
        outcome = CheckedHistory(over_budget(spent), recorded.history)
    return _conclude(_IN_MEMORY, recorded.notes, outcome, options, catalog)


def _json_copies(events: Iterable[Op]) -> list[Op]:
    """Copy the events through JSON, because checkers expect JSON values and readers modify events."""
    if not isinstance(events, Iterable):
        raise RequestError(f"expected a path, a History or a list of Op, not {events!r}")
    copies = []
    for position, op in enumerate(events):
        if not isinstance(op, Op):
            raise RequestError(f"event {position}: expected an Op, not {type(op).__name__}")
        try:
            copies.append(decode_json(encode_op(op), Op))
        except (TypeError, ValueError, RecursionError, msgspec.MsgspecError) as error:
            raise RequestError(
                f"event {position} cannot be stored in a history: {error}"
            ) from error
    return copies


def _independent(options: CheckOptions, catalog: Catalog) -> bool | None:
    """Return whether values are ``[key value]`` pairs, or None to infer that from the reads."""
    if options.independent is None and _has_structured_values(options.model, catalog):
        return False
    return options.independent


def _check_recorded_file(
    file: str | os.PathLike[str],
    recorded: Recorded,
    options: CheckOptions,
    catalog: Catalog,
    budget: Budget,
) -> CheckedHistory:
    """Check the events that were read from a file."""
    model = options.model or recorded.model
    if recorded.model == VERSIONED_KV and model in ("kv", "register", "cas-register"):
        model = VERSIONED_KV
    if model is None:
        needed = "--txn list-append or --txn rw-register"
        if options.level is None:
            needed = f"--model, such as register (see splitbrain list models), or {needed}"
        raise RequestError(
            f"{file}: cannot infer the model of this {recorded.format} history; specify "
            f"{needed}"
        )
    notes: tuple[str, ...] = ()
    if not recorded.is_validated and not _has_structured_values(model, catalog):
        with enforced(budget):
            notes = find_contradictions(
                recorded.history,
                transactions=model in TRANSACTIONS,
                exact_results=recorded.format in formats.JEPSEN,
            )

    def check_level(level: str | None) -> CheckedHistory:
        at_level = msgspec.structs.replace(options, level=level)
        return check_recorded(recorded, model, at_level, catalog, budget)

    if recorded.format == formats.PLUME:
        outcome = check_with_sessions(file, options, check_level)
    else:
        outcome = check_level(options.level)
    return msgspec.structs.replace(outcome, notes=(*notes, *outcome.notes))


def _conclude(
    path: Path,
    notes: tuple[str, ...],
    outcome: CheckedHistory,
    options: CheckOptions,
    catalog: Catalog,
) -> Checked:
    """Write the report, and assemble the verdict's text and notes."""
    history = outcome.history
    result = with_witness_record(outcome.result, history, options.model or "model")
    if options.own_process:
        _last_history[:] = history, _last_history
    _write_report(history, result, path, options)
    result_notes = _result_notes(result, _file_model(options.model, catalog))
    assumed = tuple(dict.fromkeys((*result.assumed, *outcome.assumed)))
    text = verdict_text(msgspec.structs.replace(result, assumed=assumed), history)
    return Checked(
        path=path,
        result=result,
        sentence=text.sentence,
        details=text.details,
        entries=text.entries,
        assumed=assumed,
        operations=operation_count(history),
        notes=(*notes, *outcome.notes, *result_notes),
        footprint=footprint_of(history, outcome.clients),
    )


def _located(
    error: BadOperation | NoTransactions | Contradiction,
    file: str | os.PathLike[str],
    format_: str,
    independent: bool | None,
    fields: FieldMap = NO_FIELDS,
) -> MalformedFile:
    """Add the event's line to an error, or the event's number if the format has no lines."""
    if error.op is None:
        return MalformedFile(file, None, error.problem)
    line = formats.line_of(file, format_, error.op, independent=independent, fields=fields)
    prefix = f"event {error.op.index}: " if line is None else ""
    return MalformedFile(file, line, prefix + error.problem)


def _file_model(model: str | None, catalog: Catalog) -> type[FileModel] | None:
    factory = None if model is None else catalog.models.get(model)
    return factory if isinstance(factory, type) and issubclass(factory, FileModel) else None


def _has_structured_values(model: str | None, catalog: Catalog) -> bool:
    file_model = _file_model(model, catalog)
    return file_model is not None and file_model.has_structured_values


def _result_notes(result: Result, file_model: type[FileModel] | None) -> tuple[str, ...]:
    """Return notes on what the model inferred and, for transactions, on which levels hold."""
    if file_model is not None:
        return result.assumed
    if "ruled_out" not in result.stats:
        return ()
    holding, ruled_out = (" and ".join(result.stats[name]) for name in ("holds", "ruled_out"))
    levels = f"holds: {holding or 'no level'}" + (
        f"; does not hold: {ruled_out}" if ruled_out else ""
    )
    notes = (levels, assumptions_note(result.assumed))
    missing = result.stats.get("missing_writes")
    if missing is None or (not missing and unchecked(result)):
        return notes
    if not missing:
        return (*notes, "the final reads contain every acknowledged write")
    writes = "write" if missing == 1 else "writes"
    return (*notes, f"the final reads are missing {missing:,} acknowledged {writes}")
