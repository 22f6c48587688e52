"""``splitbrain export``: converts a history to EDN or JSON Lines."""

from __future__ import annotations

import sys
from pathlib import Path

import click

from splitbrain.commands import completers
from splitbrain.commands.field_flag import FIELD
from splitbrain.commands.flags import FILE, HISTORY_FORMATS, INDEPENDENT, reject_overwrite
from splitbrain.commands.help import Command
from splitbrain.env.platforms import ALL_PLATFORMS
from splitbrain.history.field_map import parse_fields


@click.command(
    "export",
    cls=Command,
    short_help="Convert a history to EDN or JSON Lines.",
    platforms=ALL_PLATFORMS,
    groups={
        "Input": ("--from", "--independent", "--field", "--key", "--all"),
        "Output": ("--format", "--output"),
    },
    examples=(
        "splitbrain export store/latest --format edn --output history.edn",
        "splitbrain export history.edn --format jsonl",
    ),
)
@click.argument("path", metavar="RUN|FILE", type=click.Path(path_type=Path))
@click.option(
    "--format",
    "format_",
    required=True,
    type=click.Choice(["edn", "jsonl"]),
    help="Output format. Jepsen uses edn, and splitbrain uses jsonl.",
)
@click.option("--output", "-o", type=FILE, help="File to write. Default: stdout.")
@click.option(
    "--from",
    "source",
    metavar="FORMAT",
    default="auto",
    show_default=True,
    shell_complete=completers.choices(*HISTORY_FORMATS),
    help=f"Format of the input file: {', '.join(HISTORY_FORMATS)}.",
)
@INDEPENDENT
@FIELD
@click.option(
    "--key",
    metavar="KEY",
    help="Export only the operations on this key. EDN output then contains each value alone "
    "instead of a [key value] pair, which is the form that Knossos expects. Default: all "
    "keys.",
)
@click.option(
    "--all",
    "include_internal",
    is_flag=True,
    help="Include splitbrain's internal operations, such as phase markers, in EDN output.",
)
def command(
    path: Path,
    format_: str,
    output: Path | None,
    source: str,
    independent: bool | None,
    fields: tuple[str, ...],
    key: str | None,
    include_internal: bool,
) -> None:
    """Convert the history in a run directory or a file to EDN or JSON Lines."""
    from splitbrain.results.export import export

    reject_overwrite("--output", output, path)
    summary = export(
        path,
        output or sys.stdout,
        format=format_,
        source=source,
        independent=independent,
        fields=parse_fields(fields),
        key=key,
        whole=include_internal,
    )
    for note in summary.notes:
        click.echo(f"note: {note}", err=True)
    if output is not None:
        click.echo(f"{output}: {summary.events} events")
