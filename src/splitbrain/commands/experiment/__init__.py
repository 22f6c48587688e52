"""The command ``experiment``: it only parses and prints; ``campaigns.experiment`` does the work."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import click
import msgspec

from splitbrain.commands.drill import FILE, JOBS, refuse
from splitbrain.commands.output import JSON, STORE, leave
from splitbrain.errors import RequestError


@click.command()
@click.argument("files", metavar="FILE.toml...", type=FILE, nargs=-1)
@click.option(
    "--claims",
    type=FILE,
    help="Update the result of each claim in this Markdown file, and keep its other claims; "
    "without FILE.toml: run all experiments that come with splitbrain.",
)
@JOBS
@click.option("--dry-run", is_flag=True, help="Print what would be run, and stop.")
@STORE
@JSON
def experiment(
    files: tuple[Path, ...],
    claims: Path | None,
    jobs: int | None,
    dry_run: bool,
    store: Path,
    as_json: bool,
) -> None:
    """Compare the arms of FILE.toml: one thing differs, seeds and faults are the same.

    Some experiments come with splitbrain, and are found by name from any directory; splitbrain list
    experiments describes them.

    Exit code: 0 every history is as expected, whether or not the claim holds; 1 one is not; 4 one
    could not be run; 2 the file is malformed; 3 one was left undecided.
    """
    from splitbrain.campaigns.drill.form import MalformedDrill
    from splitbrain.campaigns.drill.jobs import jobs_here
    from splitbrain.campaigns.drill.matrix import Catalogs, name_of, shipped
    from splitbrain.campaigns.experiment.execution import perform, plan_of
    from splitbrain.campaigns.experiment.form import read_experiment
    from splitbrain.commands.experiment.screen import Screen, plan_row, print_plan
    from splitbrain.results.experiment.claims import read_claims, write_claims
    from splitbrain.results.experiment.record import EXPERIMENTS
    from splitbrain.runner.judge import worst_exit

    shipped_names = tuple(shipped(EXPERIMENTS))
    if claims is not None:
        read_claims(claims)  # refuses a file without claims before anything runs
        files = files or tuple(map(Path, shipped_names))
    if not files:
        raise RequestError(
            f"no FILE.toml; these come with splitbrain: {', '.join(shipped_names)}"
        )
    jobs = jobs or jobs_here()
    catalogs = Catalogs()
    try:
        experiments = [read_experiment(file, catalogs) for file in files]
    except MalformedDrill as error:
        refuse(error, as_json=as_json)
    if dry_run:
        for experiment in experiments if not as_json else ():
            print_plan(experiment, jobs)
        if as_json:
            _print_json([plan_row(experiment, jobs) for experiment in experiments])
        return
    records = []
    for experiment in experiments:
        screen = Screen(plan_of(experiment), as_json=as_json, jobs=jobs)
        screen.begin()
        records.append(perform(experiment, store, catalogs, screen, jobs=jobs))
        screen.close(records[-1])
        if records[-1].interrupted:
            break
        if claims is not None:
            file = name_of(experiment.given_path, EXPERIMENTS)
            write_claims(claims, records[-1], file=file, shipped=shipped_names)
    if as_json:
        _print_json([msgspec.to_builtins(record) for record in records])
    leave(worst_exit([record.exit for record in records]))


def _print_json(rows: list[dict[str, Any]]) -> None:
    """Print one JSON object, which contains the others if there are several experiments."""
    click.echo(json.dumps(rows[0] if len(rows) == 1 else {"experiments": rows}))
