"""``splitbrain demo``: shows one valid and one invalid run of minitikv."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import TYPE_CHECKING

import click

from splitbrain.commands.flags import STORE, Duration, setting_option
from splitbrain.commands.help import Command
from splitbrain.commands.output import LiveLine, exit_with, print_finished
from splitbrain.contracts.settings import SETTINGS
from splitbrain.env.platforms import LINUX_AND_MACOS

if TYPE_CHECKING:
    from splitbrain.campaigns.demo import Part
    from splitbrain.runner.result import RunResult


@click.command(
    "demo",
    cls=Command,
    short_help="Test a correct cluster, then one with a seeded bug.",
    platforms=LINUX_AND_MACOS,
    examples=("splitbrain demo", "splitbrain demo --on sim"),
)
@click.option(
    "--seconds",
    type=Duration("s", min=10),
    metavar="SECONDS",
    default=20,
    show_default=True,
    help="Duration of each run. Accepts units, as in 90s or 5m.",
)
@click.option(
    "--seed",
    type=int,
    metavar="N",
    default=1,
    show_default=True,
    help="Random seed, any integer.",
)
@setting_option(SETTINGS["on"])
@STORE
def command(seconds: float, seed: int, on: str, store: Path) -> None:
    """Run two short tests of minitikv, the bundled key-value store, under faults.

    The first test uses a correct cluster, so its verdict should be valid. The second test enables a
    deliberate bug, so its verdict should be invalid. Each test prints its verdict and writes a
    report.
    """
    from splitbrain.campaigns.demo import demo_parts, run_demo
    from splitbrain.runner import catalog as catalogs

    catalogs.builtin().require_substrate(on)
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
