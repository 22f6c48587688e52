"""``splitbrain export``: converts a history to EDN or JSON lines."""

from __future__ import annotations

import sys
from pathlib import Path

import click


@click.command("export")
@click.argument("path", metavar="RUN|FILE", type=click.Path(path_type=Path))
@click.option(
    "--format",
    "format_",
    required=True,
    type=click.Choice(["edn", "jsonl"]),
    help="edn: Jepsen's; jsonl: splitbrain's own.",
)
@click.option(
    "--output", "-o", type=click.Path(path_type=Path, dir_okay=False), help="Default: stdout."
)
@click.option(
    "--from",
    "source",
    default="auto",
    show_default=True,
    help="Format of FILE: jsonl, edn, jepsen-log, etcd-log, kv-text or plume.",
)
@click.option(
    "--independent/--no-independent",
    default=None,
    help="Values of FILE are [key value]. Default: as its reads suggest.",
)
@click.option(
    "--key", help="Only the operations of this key; in EDN with plain values, for Knossos."
)
@click.option(
    "--all", "whole", is_flag=True, help="Keep the harness's own operations in EDN, too."
)
def command(
    path: Path,
    format_: str,
    output: Path | None,
    source: str,
    independent: bool | None,
    key: str | None,
    whole: bool,
) -> None:
    """Write the history of RUN or FILE as EDN or JSON lines."""
    from splitbrain.results.export import export

    summary = export(
        path,
        output or sys.stdout,
        format=format_,
        source=source,
        independent=independent,
        key=key,
        whole=whole,
    )
    for note in summary.notes:
        click.echo(f"note: {note}", err=True)
    if output is not None:
        click.echo(f"{output}: {summary.events} events")
