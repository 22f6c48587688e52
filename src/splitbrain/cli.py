"""The command line: it only parses and prints; ``commands`` does the work."""

from __future__ import annotations

import json
import sys
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any, NoReturn

import click
import msgspec

import splitbrain
from splitbrain.commands.output import (
    JSON,
    LOAD,
    POSITIVE,
    STORE,
    Group,
    NumberRange,
    announce,
    combined_row,
    error_row,
    explain,
    leave,
    print_finished,
    run_row,
    setting_option,
    tally,
    verdict_counts,
)
from splitbrain.contracts.settings import SETTINGS
from splitbrain.env.nesting import NestedTooDeeply, check_json_depth
from splitbrain.errors import RequestError

TALLY_ABOVE = 10
"""If more paths are checked, a last line counts their verdicts."""


def _test_settings(command: Callable[..., Any]) -> Callable[..., Any]:
    """All settings except the workload, which is an argument, and --load, which many commands have."""
    for setting in reversed(list(SETTINGS.values())):
        if setting.name not in ("workload", "load"):
            command = setting_option(setting)(command)
    return command


_MODULES = {
    "compare": "splitbrain.commands.compare",
    "drill": "splitbrain.commands.drill",
    "edge": "splitbrain.commands.edge",
    "experiment": "splitbrain.commands.experiment",
    "export": "splitbrain.commands.export",
    "hunt": "splitbrain.commands.hunt",
    "image": "splitbrain.commands.image",
    "kubernetes": "splitbrain.commands.kubernetes",
    "mark": "splitbrain.commands.mark",
    "new": "splitbrain.skeletons.writer",
    "prune": "splitbrain.commands.drill",
    "replay": "splitbrain.commands.shrink",
    "selftest": "splitbrain.commands.hunt",
    "serve": "splitbrain.commands.serve",
    "shrink": "splitbrain.commands.shrink",
    "trends": "splitbrain.commands.trends",
    "up": "splitbrain.commands.up",
}
"""The modules of the commands that are not defined here."""


@click.group(
    cls=Group,
    modules=_MODULES,
    context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100},
)
@click.version_option(splitbrain.__version__, prog_name="splitbrain")
def main() -> None:
    """Does a distributed system keep its promises when networks split and nodes die?"""


@main.command()
@click.argument("workload")
@_test_settings
@click.option(
    "--test-count",
    type=click.IntRange(min=1),
    default=1,
    show_default=True,
    help="Number of runs, with successive seeds.",
)
@click.option(
    "--dry-run",
    is_flag=True,
    help="Print what would be run (for containers, each command) and stop.",
)
@STORE
@LOAD
@JSON
def run(as_json: bool, store: Path, test_count: int, dry_run: bool, **settings: Any) -> None:
    """Run WORKLOAD against a system while faults are injected, and judge what happened."""
    from splitbrain.runner import catalog as catalogs
    from splitbrain.runner.draws import with_draws
    from splitbrain.runner.specify import faults_of, make_spec

    catalog = catalogs.load(settings["load"], catalogs.builtin())
    if dry_run:
        catalog = catalogs.for_dry_run(catalog)
    base_spec = make_spec(settings, catalog)
    draws_faults = "all" in faults_of(settings["nemesis"])

    def make_test(seed: int) -> Any:
        spec = msgspec.structs.replace(base_spec, seed=seed)
        return catalogs.resolve(with_draws(spec, catalog) if draws_faults else spec, catalog)

    test = make_test(base_spec.seed)
    if dry_run:
        _print_dry_run(test, as_json=as_json)
        return
    if not as_json:
        announce(test.spec, test.outside)
    from splitbrain.runner.run import run_resolved

    run_test = partial(
        run_resolved,
        catalog=catalog,
        store=store,
        own_process=True,
        find_triggers=True,
        stop_on_anomaly=settings["stop_on_anomaly"],
    )
    _run_all(test, make_test, test_count, run_test, as_json=as_json)


def _print_dry_run(test: Any, *, as_json: bool) -> None:
    """Print the commands that would be run, or the spec if the test runs no commands."""
    from splitbrain.runner.dry_run import rehearse

    lines = rehearse(test)
    if as_json and lines is not None:
        click.echo(json.dumps({"spec": msgspec.to_builtins(test.spec), "commands": lines}))
    elif lines is None:
        click.echo(msgspec.json.format(msgspec.json.encode(test.spec)).decode())
    else:
        click.echo("\n".join(lines))


def _run_all(
    first_test: Any, make_test: Any, count: int, run_test: Any, *, as_json: bool
) -> NoReturn:
    """Run the test with ``count`` successive seeds; an error in one run does not stop the others."""
    from splitbrain.commands.output import LiveLine
    from splitbrain.runner.judge import worst_exit
    from splitbrain.runner.run import Abandoned

    codes, rows = [], []
    for seed in range(first_test.spec.seed, first_test.spec.seed + count):
        live = LiveLine(sys.stderr)
        progress = None if as_json else live
        try:
            test = first_test if seed == first_test.spec.seed else make_test(seed)
            finished = run_test(test, progress=progress)
        except (Exception, SystemExit) as error:
            if count == 1:
                raise
            live.clear()
            message, code = explain(error)
            click.echo(f"splitbrain: seed {seed}: {message}", err=True)
            codes.append(code)
            rows.append(error_row(message, seed=seed))
            if isinstance(error, Abandoned):
                break
            continue
        live.clear()
        codes.append(finished.exit_code)
        rows.append(run_row(finished))
        if not as_json:
            print_finished(finished)
        if finished.interrupted:
            break
    if as_json:
        click.echo(json.dumps(rows[0] if count == 1 else combined_row(rows)))
    elif count > 1:
        click.echo(tally(rows, count))
    leave(worst_exit(codes))


@main.command()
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
    type=click.Choice(["list-append", "rw-register"]),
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
    type=click.Choice(["at-least-once", "exactly-once", "fifo"]),
    help="For total-queue: what the queue guarantees. Default: at-least-once.",
)
@click.option("--initial", help="The initial value, as JSON.")
@click.option(
    "--nil-reads",
    type=click.Choice(["value", "wildcard"]),
    help="A read of nil: the value nil, or unknown.",
)
@click.option(
    "--independent/--no-independent",
    default=None,
    help="Values of a file are [key value]. Default: as its reads suggest.",
)
@click.option(
    "--format",
    "format_",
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
def check(
    paths: tuple[Path, ...], as_json: bool, load: tuple[str, ...], **arguments: Any
) -> None:
    """Check run directories, Jepsen and Maelstrom store directories, or history files.

    A run is checked with its own settings. A file, which may be compressed with gzip, needs --model
    or --txn unless its format or its store directory determines the model.
    """
    start_s = time.monotonic()
    from splitbrain.commands.check import Request, check_paths
    from splitbrain.runner.check_options import CheckOptions
    from splitbrain.runner.judge import worst_exit

    if arguments["report"] is not None and len(paths) > 1:
        raise RequestError("--report writes one report: check one path at a time with it")
    if arguments["txn"] is not None and arguments["model"] is not None:
        raise RequestError(
            "--txn and --model both say what the history is of: give one of them"
        )
    txn, initial = arguments.pop("txn"), _json_value(arguments["initial"])
    arguments |= {
        "model": txn or arguments["model"],
        "format": arguments.pop("format_"),
        "initial": initial,
        "initial_is_nil": initial is None and arguments["initial"] is not None,
    }
    options = CheckOptions(**arguments)
    request = Request(options=options, load=load, as_json=as_json)
    reports = []
    for path_report in check_paths(paths, request, start_s):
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
    leave(worst_exit([path_report.exit_code for path_report in reports]))


def _json_value(text: str | None) -> Any:
    if text is None:
        return None
    try:
        check_json_depth(text)
        return json.loads(text)
    except NestedTooDeeply as error:
        raise RequestError(f"--initial: {error}") from None
    except ValueError:
        return text


@main.command()
@click.argument("run_directory", metavar="RUN", type=click.Path(path_type=Path))
@click.option(
    "--output", "-o", type=click.Path(path_type=Path), help="Default: RUN/report.html."
)
@LOAD
def report(run_directory: Path, output: Path | None, load: tuple[str, ...]) -> None:
    """Write the HTML report of a run again, with its stored verdict."""
    from splitbrain.results.runs import is_run, read_run
    from splitbrain.runner import catalog as catalogs
    from splitbrain.runner.judge import judge_run
    from splitbrain.runner.report import write_run_report

    catalog = catalogs.load(load, catalogs.builtin())
    if not is_run(run_directory):
        raise RequestError(f"{run_directory}: not a run directory (it has no spec.json)")
    run = read_run(run_directory)
    parts = catalogs.parts_of(run.spec, catalog)
    result = run.result or judge_run(parts, run.history)
    path = output or run_directory / "report.html"
    write_run_report(run, result, parts, path)
    click.echo(path)


@main.command()
@click.option(
    "--seconds",
    type=NumberRange(min=10.0),
    default=20.0,
    show_default=True,
    help="Length of each run.",
)
@click.option("--seed", type=int, default=1, show_default=True)
@click.option("--on", default="local", show_default=True, help="Where nodes live.")
@STORE
def demo(seconds: float, seed: int, on: str, store: Path) -> None:
    """A correct cluster under faults, then one with a seeded bug: two verdicts, two reports."""
    from splitbrain.campaigns.demo import demo_parts, run_demo
    from splitbrain.commands.output import LiveLine
    from splitbrain.runner import catalog as catalogs

    live = LiveLine(sys.stderr)

    def on_start(part: Any) -> Any:
        click.echo(f"\n{part.title}")
        live.restart()
        return live

    def on_end(part: Any, finished: Any) -> None:
        live.clear()
        print_finished(finished)
        if finished.verdict != part.expect:
            click.echo(f"expected {part.expect}, got {finished.verdict}")

    parts = demo_parts(seconds=seconds, seed=seed, on=on)
    leave(
        run_demo(
            catalogs.builtin(), store, parts, on_start=on_start, on_end=on_end, own_process=True
        )
    )


@main.command(name="list")
@click.argument("kind")
@click.option(
    "--directory",
    type=click.Path(path_type=Path, file_okay=False),
    help="For places: tell which the hunts of this directory reached. Default: store/hunt.",
)
@JSON
@LOAD
def list_(kind: str, directory: Path | None, as_json: bool, load: tuple[str, ...]) -> None:
    """List what there is of a KIND.

    The kinds: workloads, nemeses, checkers, models, systems, substrates, bugs, options, failpoints,
    places, moments, drills, experiments.
    """
    from splitbrain.commands.listing import BUG_FIELDS, FIELDS, listing
    from splitbrain.runner import catalog as catalogs

    catalog = catalogs.load(load, catalogs.builtin())
    rows = listing(kind, catalog)
    if kind == "places":
        from splitbrain.commands.hunt import print_places

        print_places(rows, directory, catalog, as_json=as_json)
        return
    if directory is not None:
        raise RequestError("--directory is for `list places`; leave it out")
    if as_json:
        fields = BUG_FIELDS if kind == "bugs" else FIELDS
        click.echo(json.dumps({kind: [dict(zip(fields, row, strict=True)) for row in rows]}))
        return
    if kind == "bugs":
        for name, short, share, anomalies, command in rows:
            click.echo(f"{name} ({short}): {anomalies}; found with {share}\n    {command}")
        return
    width = max((len(row[0]) for row in rows), default=0)
    for row in rows:
        click.echo(f"{row[0]:{width}}  {row[1]}".rstrip())


@main.command()
def doctor() -> None:
    """Show what this machine supports, and how to get the rest."""
    from splitbrain.runner import catalog as catalogs
    from splitbrain.runner.doctor import diagnose

    rows = diagnose(catalogs.builtin())
    width = max(len(row[0]) for row in rows)
    for feature, answer, details in rows:
        click.echo(f"{feature:{width}}  {answer:3}  {details}".rstrip())


@main.command()
def heal() -> None:
    """Undo what killed runs left on this machine; touches nothing else."""
    from splitbrain.commands.heal import heal_all

    report = heal_all()
    for line in report.lines():
        click.echo(line)
    leave(4 if report.left else 0)
