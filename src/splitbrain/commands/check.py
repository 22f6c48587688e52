"""``splitbrain check``: checks run directories and history files, and prints a verdict for each."""

from __future__ import annotations

import json
import time
from collections.abc import Iterator, Sequence
from functools import cache, partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, get_args

import click
import msgspec

from splitbrain.checkers.budget import rare_garbage_collection
from splitbrain.checkers.verdict import VALID
from splitbrain.commands.flags import JSON, LOAD, POSITIVE, NumberRange
from splitbrain.commands.output import (
    combined_row,
    error_row,
    exit_with,
    explain,
    result_row,
    verdict_counts,
)
from splitbrain.errors import HostError, RequestError
from splitbrain.runner.check_options import (
    CheckOptions,
    NilReads,
    Promise,
    TxnModel,
    parse_arguments,
)

if TYPE_CHECKING:
    from splitbrain.runner.catalog import Catalog
    from splitbrain.runner.check import Checked

TALLY_ABOVE = 10
"""If more paths are checked, a last line counts their verdicts."""


@click.command("check")
@click.argument("paths", nargs=-1, required=True, type=click.Path(path_type=Path))
@click.option(
    "--model",
    help="register, cas-register, kv, multi-register, counter, fifo-queue, unordered-queue, "
    "priority-queue, stack, sequential-set, mutex, lock, reentrant-lock, fenced-lock, semaphore; "
    "set, set-full, bank, long-fork, total-queue, broadcast, g-set, g-counter, pn-counter, kafka, "
    "unique-ids, echo, write-skew, snapshot-reads, monotonic, versioned; or a custom model from "
    "--load.",
)
@click.option(
    "--txn",
    type=click.Choice(get_args(TxnModel)),
    help="Check transactions by what clients observed.",
)
@click.option(
    "--level",
    help="The isolation level of transactions. Default: the run's level; for a file, "
    "strict-serializable.",
)
@click.option(
    "--versions",
    metavar="process,realtime",
    help="For rw-register: assume that no client goes back to an older version of a key than it "
    "(process), or any client before (realtime), has observed.",
)
@click.option("--linearizable", is_flag=True, help="For set: a stale read is an anomaly.")
@click.option(
    "--accounts",
    metavar="N|NAME,...",
    help="For bank: the number of accounts (numbered from 0), or their names. Default: inferred.",
)
@click.option(
    "--total",
    "--total-amount",
    type=int,
    help="For bank: the sum of all balances. Default: inferred.",
)
@click.option(
    "--negative-balances",
    "--allow-negative-balances",
    is_flag=True,
    help="For bank: allow negative balances.",
)
@click.option(
    "--group-size",
    type=click.IntRange(min=2),
    help="For long-fork: the number of keys in each read. Default: inferred.",
)
@click.option(
    "--converge-seconds",
    type=NumberRange(min=0.0, max=1e9),
    help="For broadcast, g-set, g-counter and pn-counter: reads that begin this long after the last "
    "add and the last fault are final. Default: the reads marked :final?, otherwise 10.",
)
@click.option(
    "--promise",
    type=click.Choice(get_args(Promise)),
    help="For total-queue: what the queue guarantees. Default: at-least-once.",
)
@click.option("--initial", help="The initial value, as JSON.")
@click.option(
    "--nil-reads",
    type=click.Choice(get_args(NilReads)),
    help="A read of nil: the value nil, or unknown.",
)
@click.option(
    "--independent/--no-independent",
    default=None,
    help="Values of a file are [key value]. Default: as its reads suggest.",
)
@click.option(
    "--format",
    default="auto",
    show_default=True,
    help="jsonl, edn, jepsen-log, etcd-log, kv-text or plume.",
)
@click.option(
    "--engine",
    default="auto",
    show_default=True,
    help="auto, zones, distinct, jit, wgl or reference.",
)
@click.option(
    "--budget-seconds",
    type=POSITIVE,
    help="Wall time for each path, including reading. Default: 60, or the run's check-seconds.",
)
@click.option(
    "--budget-mb",
    type=POSITIVE,
    default=2048.0,
    show_default=True,
    help="Memory of each process.",
)
@click.option(
    "--order",
    metavar="FIELD",
    help="What tells the order of operations, such as revision: a field of ext, or of a map as value.",
)
@click.option("--witness", is_flag=True, help="If linearizable: print an order that fits.")
@click.option(
    "--report", type=click.Path(path_type=Path, dir_okay=False), help="Write a report."
)
@LOAD
@JSON
@rare_garbage_collection()  # also while the checkers are imported
def command(
    paths: tuple[Path, ...],
    as_json: bool,
    load: tuple[str, ...],
    initial: str | None,
    **arguments: Any,
) -> None:
    """Check run directories, Jepsen and Maelstrom store directories, or history files.

    A run is checked with its own settings. A file, which may be compressed with gzip, needs --model
    or --txn unless its format or its store directory determines the model.
    """
    start_s = time.monotonic()
    from splitbrain.runner.evaluation import worst_exit

    if arguments["report"] is not None and len(paths) > 1:
        raise RequestError("--report writes one report: check one path at a time with it")
    options = parse_arguments(arguments, own_process=True)
    if initial is not None:
        value = _json_value(initial)
        options = msgspec.structs.replace(options, initial=value, initial_is_nil=value is None)
    request = Request(options=options, load=load, as_json=as_json)
    reports = []
    for path_report in _reports(paths, request, start_s):
        reports.append(path_report)
        for note in path_report.notes:
            click.echo(note, err=True)
        for line in path_report.lines:
            click.echo(line)
    if as_json:
        rows = [path_report.row for path_report in reports]
        click.echo(json.dumps(rows[0] if len(rows) == 1 else combined_row(rows)))
    elif len(paths) > TALLY_ABOVE:
        verdicts = verdict_counts(path_report.verdict for path_report in reports)
        click.echo(f"{len(paths)} paths: {verdicts}")
    exit_with(worst_exit([path_report.exit_code for path_report in reports]))


def _json_value(text: str) -> Any:
    """The value of a JSON text, or the text itself if it is not JSON."""
    from splitbrain.env.nesting import NestedTooDeeply, check_json_depth

    try:
        check_json_depth(text)
        return json.loads(text)
    except NestedTooDeeply as error:
        raise RequestError(f"--initial: {error}") from None
    except ValueError:
        return text


class Request(msgspec.Struct, frozen=True, kw_only=True):
    """How to check each path, and whether to print it as JSON."""

    options: CheckOptions
    load: tuple[str, ...]
    as_json: bool


class PathReport(msgspec.Struct, frozen=True, kw_only=True):
    """What is printed about one path: ``lines`` or the JSON ``row`` on stdout, ``notes`` on stderr."""

    verdict: str
    exit_code: int
    lines: Sequence[str] = ()
    notes: Sequence[str] = ()
    row: dict[str, Any] = {}


def _reports(paths: Sequence[Path], request: Request, start_s: float) -> Iterator[PathReport]:
    """Yield a report for each path, also for one that causes an error, unless it is the only path."""
    from splitbrain.runner.check import map_paths

    _catalog(request.load)  # a mistake in a plugin ends the command
    if len(paths) == 1:
        yield _report(request, paths[0], start_s)
        return
    reports = map_paths(
        partial(_report_or_error, request), paths, request.options.budget_mb, start_s
    )
    for path, report in zip(paths, reports, strict=True):
        yield _error_report(path, report) if isinstance(report, HostError) else report


def _report(request: Request, path: Path, start_s: float | None) -> PathReport:
    from splitbrain.runner.check import check_path
    from splitbrain.runner.evaluation import EXIT_CODES

    checked = check_path(path, request.options, _catalog(request.load), began=start_s)
    lines = [] if request.as_json else [f"{checked.path}: {checked.sentence}"]
    if request.options.witness and checked.result.verdict == VALID and not request.as_json:
        from splitbrain.results.verdict_text import witness_lines

        lines += witness_lines(checked.result) or [
            "only what is checked as linearizable has an order"
        ]
    return PathReport(
        verdict=checked.result.verdict,
        exit_code=EXIT_CODES[checked.result.verdict],
        lines=lines,
        notes=[f"note: {note}" for note in checked.notes],
        row=checked_row(checked) if request.as_json else {},
    )


def checked_row(checked: Checked) -> dict[str, Any]:
    """The JSON object of one checked path."""
    row = result_row(
        checked.result,
        checked.sentence,
        checked.operations,
        run=None if checked.spec is None else str(checked.path),
        seed=None if checked.spec is None else checked.spec.seed,
        seconds=checked.seconds,
    )
    checks = {"notes": list(checked.notes), "undecided": list(checked.result.undecided)}
    stats = checked.result.stats
    # Only files have these at the top; for a run they are in the stats of its checkers.
    checks |= {name: stats[name] for name in ("witness", "missing_writes") if name in stats}
    return {"path": str(checked.path), **row, **checks}


def _report_or_error(request: Request, path: Path, start_s: float | None) -> PathReport:
    try:
        return _report(request, path, start_s)
    except (Exception, SystemExit) as error:  # noqa: BLE001 - the other paths are still checked
        return _error_report(path, error)


def _error_report(path: Path, error: BaseException) -> PathReport:
    message, code = explain(error)
    return PathReport(
        verdict="error",
        exit_code=code,
        notes=[f"splitbrain: {message}"],
        row=error_row(message, path=str(path)),
    )


@cache
def _catalog(load: tuple[str, ...]) -> Catalog:
    from splitbrain.runner import catalog as catalogs

    return catalogs.load(load, catalogs.builtin())
