"""``splitbrain trends``: shows how the verdicts and figures of a workload or drill have changed."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

import click
import msgspec

from splitbrain.commands.flags import JSON, STORE
from splitbrain.results.text import plural, visible

if TYPE_CHECKING:
    from splitbrain.results.trends.series import Series


@click.command("trends")
@click.argument("name", metavar="WORKLOAD|DRILL")
@click.option("--system", default="", help="Only runs on this system.")
@STORE
@JSON
def command(name: str, system: str, store: Path, as_json: bool) -> None:
    """Show since when runs of a name are bad, by which commit, and which figures moved."""
    from splitbrain.results.trends.lookup import find_series
    from splitbrain.results.trends.text import trends_output

    all_series = find_series(store, name, system=system)
    if as_json:
        click.echo(msgspec.json.encode(trends_output(name, all_series)).decode())
        return
    click.echo("\n\n".join(_series_text(series, store) for series in all_series))


def _series_text(series: Series, store: Path) -> str:
    from splitbrain.results.trends import text as words

    latest = series.latest
    figures = [
        f"{title} {words.amount(figure, value)}"
        for figure, title in words.SHORT.items()
        if (value := getattr(latest, figure))
    ]
    lines = [
        f"{words.settings_text(series)}: {plural(len(series.entries), 'run')}",
        f"  {words.verdict_text(series)}",
        *(f"  {text}" for text in filter(None, [words.doubt_text(series)])),
        *(f"  {words.shift_text(shift)}" for shift in series.shifts),
        f"  latest   {', '.join([latest.verdict or 'no verdict', *figures])}",
    ]
    trouble = series.trouble
    if trouble is not None:
        lines.append(f"  bad run  {store / trouble.first.path}")
        if trouble.before is not None:
            lines.append(f"  good run {store / trouble.before.path}")
    return "\n".join(map(visible, lines))
