"""``splitbrain prune``: removes old runs and drills from the results directory."""

from __future__ import annotations

from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import click

from splitbrain.commands.flags import STORE, retention_of, retention_options
from splitbrain.commands.help import Command
from splitbrain.commands.output import pruned_text
from splitbrain.env.platforms import LINUX_AND_MACOS
from splitbrain.errors import RequestError


@click.command(
    "prune",
    cls=Command,
    short_help="Remove old runs and drills from the results directory.",
    platforms=LINUX_AND_MACOS,
    examples=("splitbrain prune --keep-runs 20 --keep-size 2G --dry-run",),
)
@retention_options
@click.option(
    "--dry-run", is_flag=True, help="Print what would be removed without removing it."
)
@STORE
def command(store: Path, dry_run: bool, **arguments: Any) -> None:
    """Remove old runs and drills from the results directory.

    At least one limit is required. A run is removed as a whole, with any files that you added to
    its directory. The latest failure, unfinished runs, directories that splitbrain did not create,
    and anything behind a link or a mount point are never removed.
    """
    from splitbrain.results.prune import prune

    retention = retention_of(arguments)
    if retention is None:
        raise RequestError(
            "prune needs a limit on which results to keep; add --keep-runs, --keep-days or "
            "--keep-size"
        )
    now_s = datetime.now(UTC).timestamp()
    pruned = prune(store, retention, now_s=now_s, dry_run=dry_run)
    for entry in pruned.removed:
        click.echo(f"{'would remove' if dry_run else 'removed'} {entry.path}")
    click.echo(pruned_text(pruned, dry_run=dry_run))
    for line in pruned.left:
        click.echo(f"note: {line}", err=True)
