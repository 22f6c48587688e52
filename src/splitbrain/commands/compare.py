"""``splitbrain compare``: shows how two runs differ."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

import click
import msgspec

from splitbrain.checkers.verdict import UNKNOWN, worst
from splitbrain.commands.flags import FILE, JSON
from splitbrain.commands.help import Command
from splitbrain.commands.output import aligned, exit_with
from splitbrain.env.platforms import ALL_PLATFORMS

if TYPE_CHECKING:
    from splitbrain.results.compare import Comparison

RUN = click.Path(path_type=Path)


@click.command(
    "compare",
    cls=Command,
    short_help="Compare the settings, verdicts and latencies of two runs.",
    platforms=ALL_PLATFORMS,
    exit_codes={
        0: "The second verdict is no worse than the first.",
        1: "The second run is invalid, and the first is not.",
        2: "An argument is not a run.",
        3: "The first run is valid, and the second is unknown or has no verdict.",
    },
    examples=("splitbrain compare baseline/latest store/latest --html comparison.html",),
)
@click.argument("first", metavar="RUN", type=RUN)
@click.argument("second", metavar="RUN", type=RUN)
@click.option(
    "--html", type=FILE, help="Write a comparison with charts to this file. Default: text only."
)
@JSON
def command(first: Path, second: Path, html: Path | None, as_json: bool) -> None:
    """Compare the settings, verdicts, latencies and outages of two runs.

    Each RUN is a run directory or a file inside one, such as its report.
    """
    from splitbrain.results.compare import compare_runs, comparison_page
    from splitbrain.results.compare.text import lines_of, tables_of, unshared_fault_lines
    from splitbrain.results.runs import write_bytes

    comparison = compare_runs(first, second)
    if html is not None:
        write_bytes(html, comparison_page(comparison).encode())
    if as_json:
        click.echo(msgspec.json.encode(comparison))
    else:
        click.echo("\n".join(lines_of(comparison)))
        for table in tables_of(comparison):
            click.echo(f"\n{aligned(table)}")
        for line in unshared_fault_lines(comparison):
            click.echo(line)
        if html is not None:
            click.echo(f"\npage    {html}")
    exit_with(_exit_code(comparison))


def _exit_code(comparison: Comparison) -> int:
    """Return the second verdict's exit code if it is worse than the first, and otherwise 0."""
    from splitbrain.runner.checking.evaluation import EXIT_CODES

    first, second = (run.verdict or UNKNOWN for run in (comparison.first, comparison.second))
    return EXIT_CODES[second] if first != second == worst([first, second]) else 0
