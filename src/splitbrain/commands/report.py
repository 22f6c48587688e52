"""``splitbrain report``: writes the HTML report of a stored run again."""

from __future__ import annotations

from pathlib import Path

import click

from splitbrain.commands.flags import LOAD


@click.command("report")
@click.argument("run_directory", metavar="RUN", type=click.Path(path_type=Path))
@click.option(
    "--output", "-o", type=click.Path(path_type=Path), help="Default: RUN/report.html."
)
@LOAD
def command(run_directory: Path, output: Path | None, load: tuple[str, ...]) -> None:
    """Write the HTML report of a run again, with its stored verdict."""
    from splitbrain.runner import catalog as catalogs
    from splitbrain.runner.report import rewrite_report

    click.echo(rewrite_report(run_directory, catalogs.load(load, catalogs.builtin()), output))
