"""The commands ``drill`` and ``prune``: their options, and what they print.

On a terminal a live line shows the current run, and the end is a table.  Elsewhere one plain line is
printed for each run.  With ``--json``, stdout has one JSON object only, and the lines go to stderr.
"""

from __future__ import annotations

import json
from pathlib import Path
from typing import TYPE_CHECKING, Any, NoReturn

import click
import msgspec

from splitbrain.commands.output import JSON, STORE, error_row, leave
from splitbrain.errors import RequestError

if TYPE_CHECKING:
    from splitbrain.results.prune import Retention


FILE = click.Path(path_type=Path, dir_okay=False)
JOBS = click.option(
    "--jobs",
    type=click.IntRange(min=1),
    help="Simulated runs at once (default: as many as this machine has cores and memory for).",
)


def _retention_options(command: Any) -> Any:
    for name, kind, help_text in (
        ("--keep-size", str, "Keep the store below this size, such as 2G."),
        ("--keep-days", click.FloatRange(min=0), "Keep what is younger than this many days."),
        ("--keep-runs", click.IntRange(min=1), "Keep this many runs and drills of each name."),
    ):
        command = click.option(name, type=kind, help=help_text)(command)
    return command


@click.command()
@click.argument("file", metavar="FILE.toml", type=FILE)
@click.option(
    "--deadline",
    metavar="DURATION",
    help="Time limit for the whole drill: 20m, 90s, 1h30m, 1200.",
)
@click.option("--shard", metavar="I/N", help="Run the I-th of N parts of the scenarios.")
@click.option(
    "--unknown",
    type=click.Choice(["fail", "warn"]),
    default="fail",
    show_default=True,
    help="Whether unknown verdicts, and runs that the deadline cut, fail the drill (exit 3).",
)
@click.option(
    "--missing",
    type=click.Choice(["skip", "fail"]),
    default="skip",
    show_default=True,
    help="Scenarios whose system is not installed: skip them, or fail at once (exit 4).",
)
@click.option(
    "--archive",
    type=FILE,
    help="Put the runs that were not as expected into one .tar.gz or .zip.",
)
@click.option("--seeds", type=FILE, help="Failing seeds (default: seeds.toml beside FILE).")
@JOBS
@_retention_options
@click.option("--dry-run", is_flag=True, help="Print what would be run, and stop.")
@STORE
@JSON
def drill(file: Path, as_json: bool, dry_run: bool, jobs: int | None, **arguments: Any) -> None:
    """Run the scenarios of FILE.toml with their seeds, and report which were as expected.

    Some drills come with splitbrain, and are found by name from any directory: splitbrain drill
    smoke.toml.  splitbrain list drills describes them.

    Exit code: 0 all as expected; 1 one was not; 4 one could not be run; 2 the file is malformed;
    3 one was left undecided.
    """
    from splitbrain.campaigns.drill.execution import Request, perform, prepare
    from splitbrain.campaigns.drill.form import MalformedDrill
    from splitbrain.campaigns.drill.jobs import jobs_here
    from splitbrain.campaigns.drill.matrix import Catalogs
    from splitbrain.commands.drill.words import Screen, print_plan
    from splitbrain.contracts.durations import duration_s, shard_of

    request = Request(
        file=file,
        store=arguments["store"],
        shard=shard_of(arguments["shard"]) if arguments["shard"] else (1, 1),
        deadline_s=duration_s(arguments["deadline"]) if arguments["deadline"] else None,
        unknown_fails=arguments["unknown"] == "fail",
        missing_fails=arguments["missing"] == "fail",
        archive=arguments["archive"],
        seeds=arguments["seeds"],
        keep=_retention(arguments),
        jobs=jobs or jobs_here(),
    )
    catalogs = Catalogs()
    try:
        plan, notes = prepare(request, catalogs)
    except MalformedDrill as error:
        refuse(error, as_json=as_json)
    for line in notes:
        click.echo(f"note: {line}", err=True)
    if dry_run:
        print_plan(plan, as_json=as_json, jobs=request.jobs)
        return
    screen = Screen(plan, as_json=as_json, jobs=request.jobs)
    screen.begin()
    outcome = perform(plan, request, catalogs, screen)
    screen.end(outcome)
    leave(outcome.exit_code)


@click.command()
@_retention_options
@click.option("--dry-run", is_flag=True, help="Print what would be removed, and stop.")
@STORE
def prune(store: Path, dry_run: bool, **arguments: Any) -> None:
    """Remove old runs and drills; never the latest failure, unfinished runs or foreign files."""
    from datetime import UTC, datetime

    from splitbrain.commands.drill.words import pruned_text
    from splitbrain.results.prune import prune as prune_store

    retention = _retention(arguments)
    if retention is None:
        raise RequestError("say what to keep: --keep-runs, --keep-days or --keep-size")
    now_s = datetime.now(UTC).timestamp()
    pruned = prune_store(store, retention, now_s=now_s, dry_run=dry_run)
    for entry in pruned.removed:
        click.echo(f"{'would remove' if dry_run else 'removed'} {entry.path}")
    click.echo(pruned_text(pruned, dry_run=dry_run))
    for line in pruned.left:
        click.echo(f"note: {line}", err=True)


def _retention(arguments: dict[str, Any]) -> Retention | None:
    from splitbrain.contracts.durations import size_bytes
    from splitbrain.results.prune import Retention

    size = arguments["keep_size"]
    retention = Retention(
        runs=arguments["keep_runs"],
        days=arguments["keep_days"],
        size_bytes=None if size is None else size_bytes(size),
    )
    return None if retention == Retention() else retention


def refuse(error: Any, *, as_json: bool) -> NoReturn:
    """Print each mistake in a drill's file on a line of its own, and end the command."""
    for line in error.lines:
        click.echo(f"splitbrain: {line}", err=True)
    if as_json:
        problems = [msgspec.to_builtins(problem) for problem in error.problems]
        click.echo(json.dumps({**error_row(str(error)), "problems": problems}))
    leave(error.exit_code)
