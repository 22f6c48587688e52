"""``splitbrain export``: packs a run for a bug report, or converts a history to EDN or JSON Lines."""

from __future__ import annotations

import sys
from pathlib import Path

import click

from splitbrain.commands import completers
from splitbrain.commands.field_flag import FIELD
from splitbrain.commands.flags import (
    FILE,
    HISTORY_FORMATS,
    INDEPENDENT,
    STORE,
    reject_overwrite,
)
from splitbrain.commands.help import Command
from splitbrain.env.platforms import ALL_PLATFORMS
from splitbrain.history.field_map import parse_fields


@click.command(
    "export",
    cls=Command,
    short_help="Pack a run for a bug report, or convert a history.",
    platforms=ALL_PLATFORMS,
    groups={
        "Output": ("--format", "--output"),
        "Archives": ("--kind", "--results-dir"),
        "Histories": ("--from", "--independent", "--field", "--key", "--all"),
    },
    examples=(
        "splitbrain export store/latest",
        "splitbrain export store/latest --format edn --output history.edn",
        "splitbrain export history.edn --format jsonl",
    ),
)
@click.argument("path", metavar="RUN|FINDING|FILE", type=click.Path(path_type=Path))
@click.option(
    "--format",
    "format_",
    default="archive",
    show_default=True,
    type=click.Choice(["archive", "edn", "jsonl"]),
    help="Output format. An archive has the whole run. The others have only the history: Jepsen "
    "uses edn, and splitbrain uses jsonl.",
)
@click.option(
    "--output",
    "-o",
    type=FILE,
    help="File to write. Default: SYSTEM-TIME.tar.gz for an archive, and otherwise stdout.",
)
@click.option(
    "--kind",
    metavar="KIND",
    default="",
    help="Describe the finding that has this kind of anomaly. Default: the most harmful one.",
)
@STORE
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
    kind: str,
    store: Path,
    source: str,
    independent: bool | None,
    fields: tuple[str, ...],
    key: str | None,
    include_internal: bool,
) -> None:
    """Pack a run into one archive for a bug report, or convert a history to EDN or JSON Lines.

    The archive has a summary in Markdown, the report, the logs, and the nodes' configuration and
    data. FINDING is the ID of a finding of a hunt.
    """
    if format_ == "archive":
        if (
            source != "auto"
            or independent is not None
            or fields
            or key is not None
            or include_internal
        ):
            raise click.UsageError(
                "--from, --independent, --field, --key and --all require --format edn or jsonl."
            )
        _pack(path, output, kind, store)
        return
    if kind:
        raise click.UsageError(
            f"--kind applies only to archives, and not to --format {format_}."
        )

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


def _pack(path: Path, output: Path | None, kind: str, store: Path) -> None:
    from splitbrain.results.archive import SUFFIXES, pack_run
    from splitbrain.results.runs import is_run
    from splitbrain.results.text import visible

    if output is not None and not output.name.endswith(SUFFIXES):
        raise click.UsageError(
            f"the name of an archive must end in {' or '.join(SUFFIXES)}: {output}. To convert a "
            "history, add --format edn or --format jsonl."
        )
    if not is_run(path):
        from splitbrain.campaigns.subjects import locate

        path, kind = locate(str(path), store, kind)
    packed = pack_run(path, output, kind)
    click.echo(f"archive {packed.path} ({packed.path.stat().st_size / 1e6:.1f} MB)")
    click.echo(f"summary {packed.summary}, in the archive")
    for note in packed.notes:
        click.echo(f"note    {visible(note)}")
    click.echo(
        "note    Logs, data and plugins can be private. Review them before you publish the archive."
    )
