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
from splitbrain.checkers.verdict import UNKNOWN, VALID
from splitbrain.commands import completers
from splitbrain.commands.field_flag import FIELD
from splitbrain.commands.flags import (
    FILE,
    HISTORY_FORMATS,
    INDEPENDENT,
    JSON,
    LOAD,
    POSITIVE,
    SECONDS,
    VERBOSE,
    Duration,
    reject_overwrite,
)
from splitbrain.commands.help import VERDICT_EXIT_CODES, Command
from splitbrain.commands.output import (
    combined_row,
    error_row,
    exit_with,
    explain,
    result_row,
    verdict_counts,
)
from splitbrain.env.platforms import ALL_PLATFORMS
from splitbrain.errors import HostError, RequestError
from splitbrain.results.text import join_lines, shorten, visible
from splitbrain.results.verdict_layout import Entry, Form, Label
from splitbrain.runner.checking.options import (
    CheckOptions,
    Guarantee,
    NilReads,
    TxnModel,
    parse_arguments,
)

if TYPE_CHECKING:
    from splitbrain.history.client_files import Footprint
    from splitbrain.runner.catalog import Catalog
    from splitbrain.runner.checking.check import Checked

_ENGINES = ("auto", "zones", "distinct", "sums", "jit", "wgl", "reference")
TALLY_ABOVE = 10
"""When more paths than this are checked, a final line counts the verdicts."""


@click.command(
    "check",
    cls=Command,
    short_help="Check a stored run or a history file, such as one from Jepsen.",
    platforms=ALL_PLATFORMS,
    groups={
        "Model": ("--model", "--initial", "--nil-reads", "--load"),
        "Transactions": ("--txn", "--level", "--versions"),
        "Options of specific models": (
            "--linearizable", "--accounts", "--total", "--negative-balances", "--group-size",
            "--converge-seconds", "--guarantee",
        ),
        "Input": ("--format", "--independent", "--field"),
        "Search": ("--engine", "--order", "--budget-seconds", "--budget-mb"),
        "Output": ("--witness", "--report", "--verbose", "--json"),
    },
    exit_codes=VERDICT_EXIT_CODES,
    examples=(
        "splitbrain check store/latest",
        "splitbrain check history.edn --model cas-register --report report.html",
        "splitbrain check history.edn --txn list-append --level serializable",
    ),
)  # fmt: skip
@click.argument("paths", nargs=-1, required=True, type=click.Path(path_type=Path))
@click.option(
    "--model",
    metavar="NAME",
    shell_complete=completers.names("models"),
    help="Model to check against, such as register, cas-register, kv, set, bank or fifo-queue "
    "(see 'splitbrain list models'), or a custom model from --load. Default: inferred "
    "from the run, the Jepsen or Maelstrom directory, or the file format.",
)
@click.option(
    "--txn",
    type=click.Choice(get_args(TxnModel)),
    help="Check the isolation of transactions of this type, in place of --model. Default: "
    "inferred from the input.",
)
@click.option(
    "--level",
    metavar="LEVEL",
    shell_complete=completers.levels,
    help="Isolation level to check against, such as read-committed, snapshot-isolation or "
    "serializable. Default: the run's level, or strict-serializable for a file.",
)
@click.option(
    "--versions",
    metavar="process,realtime",
    shell_complete=completers.choices("process", "realtime", "process,realtime"),
    help="For rw-register, assumptions about the order of each key's versions. With "
    "'process', a client never accesses a version older than one that it has already "
    "read or written. With 'realtime', a transaction never accesses a version older "
    "than one that was acknowledged before the transaction began. Default: no "
    "assumptions.",
)
@click.option(
    "--linearizable",
    is_flag=True,
    help="For the set model, report an anomaly if a read misses an element whose add had already "
    "completed, even if later reads contain it.",
)
@click.option(
    "--accounts",
    metavar="N|NAME,...",
    help="For the bank model, the number of accounts (numbered from 0) or their names. "
    "Default: inferred from the history.",
)
@click.option(
    "--total",
    "--total-amount",
    type=int,
    metavar="N",
    help="For the bank model, the expected sum of all balances. Default: inferred from the "
    "history.",
)
@click.option(
    "--negative-balances",
    "--allow-negative-balances",
    is_flag=True,
    help="For the bank model, allow negative balances.",
)
@click.option(
    "--group-size",
    type=click.IntRange(min=2),
    metavar="N",
    help="For the long-fork model, the number of keys in each read. Default: inferred from "
    "the history.",
)
@click.option(
    "--converge-seconds",
    type=Duration("s", min=0, max=1_000_000_000),
    metavar="SECONDS",
    help="For the broadcast, g-set, g-counter and pn-counter models, the time allowed for "
    "replicas to converge. A read that begins at least this long after the last add and "
    "the last fault must reflect every acknowledged add. Accepts units, as in 90s or 5m. "
    "Default: use the reads that "
    "the history marks with ':final?', or allow 10 seconds if none are marked.",
)
@click.option(
    "--guarantee",
    type=click.Choice(get_args(Guarantee)),
    metavar="NAME",
    help="Guarantee to check. For the total-queue model: at-least-once, "
    "exactly-once or fifo. For the watch model: ordered, linearizable or atomic. "
    "Default: the first of each.",
)
@click.option(
    "--initial",
    metavar="JSON",
    help="Initial value of each object in the history, such as a register, as JSON. Default: "
    "the model's usual initial value, such as nil for a register.",
)
@click.option(
    "--nil-reads",
    type=click.Choice(get_args(NilReads)),
    help="Whether a read that returns nil observed an empty register (value) or an unknown value "
    "(wildcard). Default: determined by the file format.",
)
@INDEPENDENT
@FIELD
@click.option(
    "--format",
    metavar="FORMAT",
    default="auto",
    show_default=True,
    shell_complete=completers.choices(*HISTORY_FORMATS),
    help=f"Format of the history file: {', '.join(HISTORY_FORMATS)}.",
)
@click.option(
    "--engine",
    metavar="NAME",
    default="auto",
    show_default=True,
    shell_complete=completers.choices(*_ENGINES),
    help=f"Algorithm for the linearizability check: {', '.join(_ENGINES)}.",
)
@click.option(
    "--budget-seconds",
    type=SECONDS,
    metavar="SECONDS",
    help="Wall-clock time limit for reading and checking each history, such as 90 or 5m. "
    "Default: 60 for a history file, or the run's 'check-seconds' option for a run directory.",
)
@click.option(
    "--budget-mb",
    type=POSITIVE,
    metavar="MB",
    default=2048,
    show_default=True,
    help="Memory limit for each checker process, in megabytes.",
)
@click.option(
    "--order",
    metavar="FIELD",
    help="Order the operations by this server-reported field, such as revision. The field is "
    "looked up in each event's 'ext' (extra data), or in the event's value if the "
    "value is a map. Default: the checker searches for a valid order.",
)
@click.option(
    "--witness",
    is_flag=True,
    help="If the history is linearizable, print a valid linearization.",
)
@click.option(
    "--report", type=FILE, help="Write an HTML report to this file. Default: no report."
)
@LOAD
@VERBOSE
@JSON
@rare_garbage_collection()  # also covers importing the checkers
def command(
    paths: tuple[Path, ...],
    as_json: bool,
    verbose: bool,
    load: tuple[str, ...],
    initial: str | None,
    **arguments: Any,
) -> None:
    """Check run directories, Jepsen or Maelstrom store directories, or history files.

    A run directory is checked with the settings that the run used. For a history file, choose the
    model with --model or --txn, unless it can be inferred from the file format or from the Jepsen
    or Maelstrom directory. History files may be compressed with gzip. For the directory of a sweep,
    the stored verdict is printed.
    """
    start_s = time.monotonic()
    from splitbrain.history.client_files import advice_to_join
    from splitbrain.runner.checking.evaluation import worst_exit

    if arguments["report"] is not None and len(paths) > 1:
        raise RequestError(
            "--report cannot be used with more than one path; check the paths separately"
        )
    reject_overwrite("--report", arguments["report"], paths[0])
    options = parse_arguments(arguments, own_process=True)
    if initial is not None:
        value = _json_value(initial)
        options = msgspec.structs.replace(options, initial=value, initial_is_nil=value is None)
    request = Request(
        options=options,
        load=load,
        as_json=as_json,
        is_batch=len(paths) > 1,
        form=Form.of(verbose=verbose),
    )
    reports = []
    for path_report in _reports(paths, request, start_s):
        reports.append(path_report)
        for note in path_report.notes:
            click.echo(visible(join_lines(note)), err=True)
        for line in path_report.lines:
            click.echo(line)
    footprints = {
        path: path_report.footprint
        for path, path_report in zip(paths, reports, strict=True)
        if path_report.footprint is not None and not path.is_dir()
    }
    if advice := advice_to_join(footprints):
        click.echo(f"note: {advice}", err=True)
    if as_json:
        rows = [path_report.row for path_report in reports]
        click.echo(json.dumps(rows[0] if len(rows) == 1 else combined_row(rows)))
    elif len(paths) > TALLY_ABOVE:
        verdicts = verdict_counts(path_report.verdict for path_report in reports)
        click.echo(f"{len(paths)} paths: {verdicts}")
    exit_with(worst_exit([path_report.exit_code for path_report in reports]))


def _json_value(text: str) -> Any:
    """Parse the text as JSON, or return it unchanged if it is not JSON."""
    from splitbrain.env.nesting import NestedTooDeeply, check_json_depth

    try:
        check_json_depth(text)
        return json.loads(text)
    except NestedTooDeeply as error:
        raise RequestError(f"invalid value for --initial: {error}") from None
    except ValueError:
        return text


class Request(msgspec.Struct, frozen=True, kw_only=True):
    """The settings that apply to every path. In a batch, most valid verdicts take one line."""

    options: CheckOptions
    load: tuple[str, ...]
    as_json: bool
    is_batch: bool = False
    form: Form = Form.BRIEF


class PathReport(msgspec.Struct, frozen=True, kw_only=True):
    """The output for one path. ``lines`` or ``row`` goes to stdout, and ``notes`` to stderr."""

    verdict: str
    exit_code: int
    lines: Sequence[str] = ()
    notes: Sequence[str] = ()
    row: dict[str, Any] = {}
    footprint: Footprint | None = None


def _reports(paths: Sequence[Path], request: Request, start_s: float) -> Iterator[PathReport]:
    """Yield a report for each path. With several paths, an error is reported instead of raised."""
    from splitbrain.runner.checking.check import map_paths

    _catalog(request.load)  # fail early if a plugin has an error
    if len(paths) == 1:
        yield _report(request, paths[0], start_s)
        return
    reports = map_paths(
        partial(_report_or_error, request), paths, request.options.budget_mb, start_s
    )
    for path, report in zip(paths, reports, strict=True):
        yield _error_report(path, report) if isinstance(report, HostError) else report


def _report(request: Request, path: Path, start_s: float | None) -> PathReport:
    from splitbrain.checkers.observations import unchecked
    from splitbrain.runner.checking.check import check_path
    from splitbrain.runner.checking.evaluation import EXIT_CODES

    checked = check_path(path, request.options, _catalog(request.load), began=start_s)
    name = visible(join_lines(str(checked.path)))
    lines = [] if request.as_json else [f"{name}: {checked.sentence}"]
    notes: Sequence[str] = checked.notes
    is_valid = checked.result.verdict == VALID
    has_unused_fields = "unused_fields" in checked.result.stats
    is_one_line = request.is_batch and request.form is Form.BRIEF and not has_unused_fields
    if lines and not (is_valid and is_one_line):
        lines += _details(checked, request)
        notes = checked.further_notes
    elif lines:
        if skipped := unchecked(checked.result):
            # The last one is about the file, such as its failed cas operations.
            texts = dict.fromkeys((skipped[0], skipped[-1]))
            lines[0] += f" (unchecked: {visible('; '.join(texts))})"
        if functions := checked.result.stats.get("never_succeeded"):
            lines[0] += f" (no {visible(shorten(' or '.join(functions), 80))} succeeded)"
    if request.options.witness and is_valid and not request.as_json:
        from splitbrain.results.verdict_text import witness_lines

        lines += witness_lines(checked.result) or [
            "no witness is available, because this history was not checked for linearizability"
        ]
    return PathReport(
        verdict=checked.result.verdict,
        exit_code=EXIT_CODES[checked.result.verdict],
        lines=lines,
        notes=[f"note: {note}" for note in notes],
        row=checked_row(checked) if request.as_json else {},
        footprint=checked.footprint,
    )


def _details(checked: Checked, request: Request) -> Sequence[str]:
    """Return the lines below the headline, with the report or the way to get one."""
    from splitbrain.results.verdict_text import verdict_lines

    if not checked.entries:
        return checked.details
    entries = list(checked.entries)
    verdict = checked.result.verdict
    has_advice = verdict == UNKNOWN and any(entry.label == Label.NEXT for entry in entries)
    if request.options.report is not None:
        entries.append(Entry(Label.REPORT, str(request.options.report)))
    elif verdict != VALID and not has_advice:
        action = "check this path alone with" if request.is_batch else "add"
        text = f"to see the operations on a timeline, {action} --report report.html"
        entries.append(Entry(Label.NEXT, text))
    return verdict_lines(entries, request.form)


def checked_row(checked: Checked) -> dict[str, Any]:
    """Return the JSON object for one checked path."""
    row = result_row(
        checked.result,
        checked.sentence,
        checked.operations,
        run=None if checked.spec is None else str(checked.path),
        seed=None if checked.spec is None else checked.spec.seed,
        seconds=checked.seconds,
        details=checked.details,
    )
    checks = {"notes": list(checked.notes), "undecided": list(checked.result.undecided)}
    stats = checked.result.stats
    # These are top-level statistics only for files. For a run, they belong to its checkers.
    names = ("witness", "missing_writes", "unused_fields", "understood", "never_succeeded")
    checks |= {name: stats[name] for name in names if name in stats}
    checks["observations"] = msgspec.to_builtins(list(checked.result.observations))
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
