"""``splitbrain list``: names of workloads, faults, bugs and so on, each with a one-line description."""

from __future__ import annotations

import json
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING

import click

from splitbrain.commands.flags import JSON, LOAD
from splitbrain.contracts.settings import SETTINGS
from splitbrain.errors import RequestError, UnknownName
from splitbrain.results.text import plural

if TYPE_CHECKING:
    from splitbrain.contracts.system import Bug, System
    from splitbrain.env.coverage import CoveragePoint
    from splitbrain.results.hunts import PlaceCoverage
    from splitbrain.runner.catalog import Catalog

KINDS = (
    "workloads",
    "nemeses",
    "checkers",
    "models",
    "systems",
    "substrates",
    "bugs",
    "options",
    "failpoints",
    "places",
    "moments",
    "drills",
    "experiments",
)

FIELDS = ("name", "description")
BUG_FIELDS = ("name", "id", "found", "anomalies", "command")
"""The columns of a listing."""
_HUNT_DIRECTORY = Path("store", "hunt")


@click.command("list")
@click.argument("kind")
@click.option(
    "--directory",
    type=click.Path(path_type=Path, file_okay=False),
    help="For places: tell which the hunts of this directory reached. Default: store/hunt.",
)
@click.option("--system", metavar="NAME", help="For options: omit those of other systems.")
@JSON
@LOAD
def command(
    kind: str, directory: Path | None, system: str | None, as_json: bool, load: tuple[str, ...]
) -> None:
    """List what there is of a KIND.

    The kinds: workloads, nemeses, checkers, models, systems, substrates, bugs, options, failpoints,
    places, moments, drills, experiments.
    """
    from splitbrain.runner import catalog as catalogs

    catalog = catalogs.load(load, catalogs.builtin())
    rows = listing(kind, catalog)
    if system is not None and kind != "options":
        raise RequestError("--system is for `list options`; leave it out")
    if kind == "places":
        _print_places(rows, directory, catalog, as_json=as_json)
        return
    if directory is not None:
        raise RequestError("--directory is for `list places`; leave it out")
    if kind == "options":
        _print_options(catalog, system, as_json=as_json)
        return
    if as_json:
        fields = BUG_FIELDS if kind == "bugs" else FIELDS
        click.echo(json.dumps({kind: [dict(zip(fields, row, strict=True)) for row in rows]}))
        return
    if kind == "bugs":
        for name, short, share, anomalies, run in rows:
            click.echo(f"{name} ({short}): {anomalies}; found with {share}\n    {run}")
        return
    width = max((len(row[0]) for row in rows), default=0)
    for row in rows:
        click.echo(f"{row[0]:{width}}  {row[1]}".rstrip())


def _print_options(catalog: Catalog, system: str | None, *, as_json: bool) -> None:
    from splitbrain.commands.option_listing import entries, lines

    found = entries(catalog, system)
    if as_json:
        rows = [entry.to_json() for entry in sorted(found, key=lambda entry: entry.name)]
        click.echo(json.dumps({"options": rows}, default=str))
    else:
        click.echo("\n".join(lines(found)))


def _print_places(
    rows: Sequence[tuple[str, ...]], directory: Path | None, catalog: Catalog, *, as_json: bool
) -> None:
    """``list places``: each with the number of runs that reached it, if there were hunts."""
    from splitbrain.campaigns.hunt.records import Records, coverage

    records = Records(directory or _HUNT_DIRECTORY)
    if directory is not None and not records.file.exists():
        raise RequestError(f"--directory {directory}: there is no {records.file.name} in it")
    knowledge = records.read()
    places = {place.name: place for place in coverage(knowledge, catalog)}
    if as_json:
        entries = [
            {
                "name": name,
                "description": text,
                "runs": places[name].runs if name in places else None,
            }
            for name, text in rows
        ]
        never_reached = [name for name, place in places.items() if place.is_missed]
        click.echo(
            json.dumps({"places": entries, "never_reached": never_reached if places else None})
        )
        return
    width = max((len(name) for name, _ in rows), default=0)
    for name, text in rows:
        visits = f"{_visits_text(places.get(name)):>14}  " if places else ""
        click.echo(f"{name:{width}}  {visits}{text}")
    if places:
        missed = ", ".join(name for name, place in places.items() if place.is_missed)
        hunts = f"{plural(knowledge.runs, 'run')} of {records.directory}"
        click.echo(f"\nnever reached in {hunts}: {missed or 'none'}")


def _visits_text(place: PlaceCoverage | None) -> str:
    if place is None or (place.prevented and not place.runs):
        return ""
    return plural(place.runs, "run") if place.runs else "never reached"


def listing(kind: str, catalog: Catalog) -> Sequence[tuple[str, ...]]:
    """Rows of name and description, for bugs of ``BUG_FIELDS``."""
    from splitbrain.campaigns.drill.matrix import shipped
    from splitbrain.commands.option_listing import entries
    from splitbrain.contracts.discovery import Table
    from splitbrain.contracts.system import with_defaults

    if kind not in KINDS:
        raise UnknownName("kind of list", kind, KINDS)
    if kind == "bugs":
        return [
            (
                bug.name,
                bug.id,
                f"{bug.share} of 20 seeds",
                ", ".join(bug.anomalies),
                bug_command(bug),
            )
            for name in sorted(catalog.systems)
            for bug in _bugs(catalog.systems[name]())
        ]
    if kind == "failpoints":
        tables = Table[str]("FAILPOINTS", "nemesis.faults").by_module().values()
        return [row for table in tables for row in table.items()]
    if kind in ("places", "moments"):
        return [
            (place.name, _description(place))
            for make in catalog.systems.values()
            for place in with_defaults(make()).places.values()
            if place.moment or kind == "places"
        ]
    if kind in ("drills", "experiments"):
        return [*shipped(kind).items()]
    if kind == "options":
        return sorted((entry.name, entry.option.told()) for entry in entries(catalog))
    if kind == "nemeses":
        from splitbrain.runner.faults import bundled_faults, plugin_faults  # loads asyncio

        faults = {**bundled_faults().nemeses, **plugin_faults(catalog.families)}
        return [(name, each.description or summary_of(each)) for name, each in faults.items()]
    if kind == "systems":
        return [(name, summary_of(make, name)) for name, make in catalog.systems.items()]
    return [(name, summary_of(make)) for name, make in getattr(catalog, kind).items()]


def _description(place: CoveragePoint) -> str:
    """The state, and why no run reaches it.

    >>> from splitbrain.env.coverage import CoveragePoint
    >>> _description(CoveragePoint("toy-late", "it comes late", prevented="it is always first"))
    'it comes late (prevented: it is always first)'
    """
    return place.description + (f" (prevented: {place.prevented})" if place.prevented else "")


def summary_of(factory: object, product: str = "") -> str:
    """The first line of its docstring, written as an entry of a list.

    The first letter is lowered, except in a name: ``product``, or a word with more capitals.

    >>> summary_of(listing), summary_of(lambda: None)
    ('rows of name and description, for bugs of ``BUG_FIELDS``', '')
    """
    line = (getattr(factory, "func", factory).__doc__ or "").strip().split("\n")[0].rstrip(".")
    first_word = line.partition(" ")[0].rstrip(":,")
    is_name = first_word.lower() == product or any(map(str.isupper, first_word[1:]))
    return line if is_name else line[:1].lower() + line[1:]


def _bugs(system: System) -> Sequence[Bug]:
    return sorted(system.bugs.values(), key=lambda bug: (bug.id[0], int(bug.id[1:])))


def bug_command(bug: Bug, *, seed: int | str = "N") -> str:
    parts = ["splitbrain run", bug.workload, "--on sim", f"--bug {bug.name}"]
    if bug.nemesis:
        parts.append(f"--nemesis {','.join(bug.nemesis)}")
    if bug.schedule:
        parts.append(f"--faults {bug.schedule}")
    flags = {setting.field or setting.name: setting.flag for setting in SETTINGS.values()}
    for field, value in bug.spec.items():
        if field == "nodes":
            parts.append(f"--nodes {len(value)}")
        else:
            parts.append(f"{flags[field]} {value:g}")
    for name, value in bug.options.items():
        word = str(value).lower() if isinstance(value, bool) else value
        parts.append(f"--option {name}={word}")
    parts.append(f"--seed {seed}")
    return " ".join(parts)
