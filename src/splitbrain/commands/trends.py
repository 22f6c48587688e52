"""``splitbrain trends``: the runs of one workload, drill or experiment, grouped by their settings."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

import click
import msgspec

from splitbrain.commands.output import JSON, STORE
from splitbrain.errors import RequestError
from splitbrain.results.store_index import StoreIndex
from splitbrain.results.trends.series import Series, series_of

_KINDS = ("run", "drill", "experiment")
_NAMES_MAX = 20


def find_series(store: Path, name: str, *, system: str = "") -> list[Series]:
    """The series of a workload, a drill or an experiment, that with the newest run first.

    Raises:
        RequestError: the store has no runs of that name.
    """
    if not store.is_dir():
        raise RequestError(f"{store}: there is no such store; name it with --store DIR")
    index = StoreIndex(store)
    index.refresh()
    entries = [
        entry for kind in _KINDS for entry in index.series(kind=kind, name=name, system=system)
    ]
    series = series_of(entries)
    if series:
        return series
    if entries:
        raise RequestError(f"{store}: no run of {name!r} has ended yet")
    latest = index.search(size=1000).entries
    names = list(dict.fromkeys(entry.name for entry in latest if entry.kind in _KINDS))
    choices = ", ".join(filter(None, names[:_NAMES_MAX])) or "nothing"
    on_system = f" on {system}" if system else ""
    raise RequestError(f"{store} has no runs of {name!r}{on_system}; it has {choices}")


if TYPE_CHECKING:
    from splitbrain.results.trends.series import Series


@click.command()
@click.argument("name", metavar="WORKLOAD|DRILL")
@click.option("--system", default="", help="Only runs on this system.")
@STORE
@JSON
def trends(name: str, system: str, store: Path, as_json: bool) -> None:
    """Show since when runs of a name are bad, by which commit, and which figures moved."""
    from splitbrain.results.trends.text import trends_output

    all_series = find_series(store, name, system=system)
    if as_json:
        click.echo(msgspec.json.encode(trends_output(name, all_series)).decode())
        return
    click.echo("\n\n".join(_series_text(series, store) for series in all_series))


def _series_text(series: Series, store: Path) -> str:
    from splitbrain.results.text import plural, visible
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
