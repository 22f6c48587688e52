"""``splitbrain demo``: shows one valid and one invalid run of minitikv."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import TYPE_CHECKING

import click

from splitbrain.commands.flags import STORE, NumberRange
from splitbrain.commands.output import LiveLine, exit_with, print_finished

if TYPE_CHECKING:
    from splitbrain.campaigns.demo import Part
    from splitbrain.runner.result import RunResult


@click.command("demo")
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
def command(seconds: float, seed: int, on: str, store: Path) -> None:
    """A correct cluster under faults, then one with a seeded bug: two verdicts, two reports."""
    from splitbrain.campaigns.demo import demo_parts, run_demo
    from splitbrain.runner import catalog as catalogs

    live = LiveLine(sys.stderr)

    def on_start(part: Part) -> LiveLine:
        click.echo(f"\n{part.title}")
        live.restart()
        return live

    def on_end(part: Part, finished: RunResult) -> None:
        live.clear()
        print_finished(finished)
        if finished.verdict != part.expect:
            click.echo(f"expected {part.expect}, got {finished.verdict}")

    parts = demo_parts(seconds=seconds, seed=seed, on=on)
    exit_with(
        run_demo(
            catalogs.builtin(), store, parts, on_start=on_start, on_end=on_end, own_process=True
        )
    )
