"""``splitbrain trends``: shows how the verdicts and metrics of a workload or drill have changed."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

import click
import msgspec

from splitbrain.commands import completers
from splitbrain.commands.flags import JSON, STORE
from splitbrain.commands.help import Command
from splitbrain.env.platforms import ALL_PLATFORMS
from splitbrain.results.text import plural, visible

if TYPE_CHECKING:
    from splitbrain.results.trends.series import Series


@click.command(
    "trends",
    cls=Command,
    short_help="Show how verdicts and metrics have changed over time.",
    platforms=ALL_PLATFORMS,
    examples=("splitbrain trends register --system etcd",),
)
@click.argument("name", metavar="WORKLOAD|DRILL", shell_complete=completers.names("workloads"))
@click.option(
    "--system",
    default="",
    metavar="NAME",
    shell_complete=completers.names("systems"),
    help="Include only the runs of this system. Default: all systems.",
)
@STORE
@JSON
def command(name: str, system: str, store: Path, as_json: bool) -> None:
    """Show how the stored runs of a workload or drill have changed over time.

    The output shows when the runs started to fail, at which commit, and which metrics have shifted.
    """
    from splitbrain.results.trends.lookup import find_series
    from splitbrain.results.trends.text import trends_output

    all_series = find_series(store, name, system=system)
    if as_json:
        click.echo(msgspec.json.encode(trends_output(name, all_series)).decode())
        return
    click.echo("\n\n".join(_series_text(series, store) for series in all_series))


def _series_text(series: Series, store: Path) -> str:
    from splitbrain.results.trends import text as trend_text

    latest = series.latest
    figures = [
        f"{title} {trend_text.amount(figure, value)}"
        for figure, title in trend_text.SHORT.items()
        if (value := getattr(latest, figure))
    ]
    lines = [
        f"{trend_text.settings_text(series)}: {plural(len(series.entries), 'run')}",
        f"  {trend_text.verdict_text(series)}",
        *(f"  {text}" for text in filter(None, [trend_text.doubt_text(series)])),
        *(f"  {trend_text.shift_text(shift)}" for shift in series.shifts),
        f"  latest     {', '.join([latest.verdict or 'no verdict', *figures])}",
    ]
    trouble = series.trouble
    if trouble is not None:
        lines.append(f"  failing    {store / trouble.first.path}")
        if trouble.before is not None:
            lines.append(f"  last pass  {store / trouble.before.path}")
    return "\n".join(map(visible, lines))
