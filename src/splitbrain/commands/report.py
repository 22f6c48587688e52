"""``splitbrain report``: writes the HTML report of a stored run again."""

from __future__ import annotations

from pathlib import Path

import click

from splitbrain.commands.flags import LOAD
from splitbrain.errors import RequestError


@click.command("report")
@click.argument("run_directory", metavar="RUN", type=click.Path(path_type=Path))
@click.option(
    "--output", "-o", type=click.Path(path_type=Path), help="Default: RUN/report.html."
)
@LOAD
def command(run_directory: Path, output: Path | None, load: tuple[str, ...]) -> None:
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
