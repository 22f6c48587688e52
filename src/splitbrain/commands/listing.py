"""``splitbrain list``: lists workloads, faults, bugs and other names, with their descriptions."""

from __future__ import annotations

import json
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING

import click

from splitbrain.commands import completers
from splitbrain.commands.flags import DIRECTORY, JSON, LOAD
from splitbrain.commands.help import Command
from splitbrain.contracts.settings import SETTINGS
from splitbrain.env.platforms import ALL_PLATFORMS
from splitbrain.errors import RequestError, UnknownName
from splitbrain.results.text import plural

if TYPE_CHECKING:
    from splitbrain.contracts.instrumented import Bug
    from splitbrain.contracts.system import SystemUnderTest
    from splitbrain.env.coverage import CoveragePoint
    from splitbrain.nemesis.sequences.definition import FaultSequence
    from splitbrain.results.hunts import PlaceCoverage
    from splitbrain.runner.catalog import Catalog

KINDS = (
    "workloads",
    "systems",
    "substrates",
    "faults",
    "sequences",
    "options",
    "models",
    "checkers",
    "anomalies",
    "bugs",
    "failpoints",
    "coverage-points",
    "trigger-points",
    "drills",
    "experiments",
)

FIELDS = ("name", "description")
BUG_FIELDS = ("name", "id", "found", "anomalies", "command")
"""The columns of a listing."""
SEQUENCE_FIELDS = (
    "needs",
    "uses",
    "min_nodes",
    "presets",
    "crash_points",
    "requests",
    "stops_majority",
    "spares_leader",
)
"""The additional JSON keys of a sequence."""
_HUNT_DIRECTORY = Path("store", "hunt")


@click.command(
    "list",
    cls=Command,
    short_help="List workloads, systems, faults, options and other names.",
    platforms=ALL_PLATFORMS,
    examples=("splitbrain list faults", "splitbrain list options --system etcd"),
)
@click.argument("kind", shell_complete=completers.choices(*KINDS))
@click.option(
    "--directory",
    type=DIRECTORY,
    metavar="DIR",
    help="With 'list coverage-points', read the results that 'splitbrain hunt' saved in this "
    "directory, and show how many runs reached each coverage point. Default: "
    "store/hunt.",
)
@click.option(
    "--system",
    metavar="NAME",
    shell_complete=completers.names("systems"),
    help="With 'list options', show this system's own options, and omit those of other systems. "
    "Default: none.",
)
@click.option(
    "--all",
    "show_all",
    is_flag=True,
    help="With 'list options', describe every option instead of only the common ones. "
    "--json implies this.",
)
@JSON
@LOAD
def command(
    kind: str,
    directory: Path | None,
    system: str | None,
    show_all: bool,
    as_json: bool,
    load: tuple[str, ...],
) -> None:
    """List the available names of one KIND, with a description of each.

    KIND is one of workloads, systems, substrates (where nodes run), faults, sequences, options,
    models, checkers, anomalies, bugs, failpoints, coverage-points, trigger-points, drills or
    experiments.
    """
    from splitbrain.runner import catalog as catalogs

    catalog = catalogs.load(load, catalogs.builtin())
    rows = listing(kind, catalog)
    if system is not None and kind != "options":
        raise RequestError("--system applies only to 'list options'; remove it")
    if show_all and kind != "options":
        raise RequestError("--all applies only to 'list options'; remove it")
    if kind == "coverage-points":
        _print_coverage(rows, directory, catalog, as_json=as_json)
        return
    if directory is not None:
        raise RequestError("--directory applies only to 'list coverage-points'; remove it")
    if kind == "options":
        _print_options(catalog, system, show_all=show_all, as_json=as_json)
        return
    if kind == "sequences":
        _print_sequences(rows, catalog, as_json=as_json)
        return
    if kind == "faults":
        _print_faults(rows, as_json=as_json)
        return
    if as_json:
        click.echo(json.dumps({kind: _entries(rows, BUG_FIELDS if kind == "bugs" else FIELDS)}))
        return
    if kind == "bugs":
        for name, short, seeds, anomalies, run in rows:
            click.echo(
                f"{name} ({short}): causes {anomalies}; the command below finds the bug with "
                f"{seeds}:\n    {run}"
            )
        return
    _print_rows(rows)


def _entries(
    rows: Sequence[tuple[str, ...]], fields: Sequence[str] = FIELDS
) -> list[dict[str, str]]:
    return [dict(zip(fields, row, strict=True)) for row in rows]


def _print_rows(rows: Sequence[tuple[str, ...]]) -> None:
    width = max((len(row[0]) for row in rows), default=0)
    for row in rows:
        click.echo(f"{row[0]:{width}}  {row[1]}".rstrip())


def _print_faults(rows: Sequence[tuple[str, ...]], *, as_json: bool) -> None:
    """The faults of sweeps are listed apart, because a name such as ``kill`` occurs in both."""
    from splitbrain.sweeps.fault_list import DESCRIPTIONS

    sweep_rows = list(DESCRIPTIONS.items())
    if as_json:
        click.echo(json.dumps({"faults": _entries(rows), "sweep_faults": _entries(sweep_rows)}))
        return
    _print_rows(rows)
    click.echo("\nThe faults of 'splitbrain sweep', each of which strikes one call:")
    _print_rows(sweep_rows)


def _print_options(
    catalog: Catalog, system: str | None, *, show_all: bool, as_json: bool
) -> None:
    from splitbrain.commands.option_listing import entries, lines, overview

    found = entries(catalog, system)
    if as_json:
        rows = [entry.to_json() for entry in sorted(found, key=lambda entry: entry.name)]
        click.echo(json.dumps({"options": rows}, default=str))
    elif show_all:
        click.echo("\n".join(lines(found)))
    else:
        click.echo("\n".join(overview(found, is_for_system=system is not None)))


def _print_sequences(
    rows: Sequence[tuple[str, ...]], catalog: Catalog, *, as_json: bool
) -> None:
    if as_json:
        entries = [
            {"name": name, "description": text}
            | {field: getattr(catalog.sequences[name], field) for field in SEQUENCE_FIELDS}
            for name, text in rows
        ]
        click.echo(json.dumps({"sequences": entries}))
        return
    width = max(len(name) for name, _ in rows)
    for name, text in rows:
        click.echo(f"{name:{width}}  {text}".rstrip())
        if needs := needs_text(catalog.sequences[name]):
            click.echo(f"{'':{width}}  needs: {needs}")


def needs_text(sequence: FaultSequence) -> str:
    """List the faults and the cluster without which a sequence cannot be played."""
    from splitbrain.nemesis.sequences.definition import ALIASES

    needs = [" or ".join(ALIASES.get(need, (need,))) for need in sequence.needs]
    if sequence.min_nodes > 1:
        needs.append(f"at least {sequence.min_nodes} nodes")
    if sequence.stops_majority:
        needs.append("a system that withstands stopping a majority")
    return ", ".join(needs)


def _print_coverage(
    rows: Sequence[tuple[str, ...]], directory: Path | None, catalog: Catalog, *, as_json: bool
) -> None:
    """Print the coverage points and, if hunts have run, how many runs reached each one."""
    from splitbrain.campaigns.hunt.tracking.records import Records, coverage

    records = Records(directory or _HUNT_DIRECTORY)
    if directory is not None and not records.file.exists():
        raise RequestError(
            f"--directory {directory} is not a hunt directory (it has no {records.file.name})"
        )
    knowledge = records.read()
    points = {point.name: point for point in coverage(knowledge, catalog)}
    if as_json:
        entries = [
            {
                "name": name,
                "description": text,
                "runs": points[name].runs if name in points else None,
            }
            for name, text in rows
        ]
        never_reached = [name for name, point in points.items() if point.is_missed]
        click.echo(
            json.dumps(
                {"coverage-points": entries, "never_reached": never_reached if points else None}
            )
        )
        return
    width = max((len(name) for name, _ in rows), default=0)
    for name, text in rows:
        visits = f"{_visits_text(points.get(name)):>14}  " if points else ""
        click.echo(f"{name:{width}}  {visits}{text}")
    if points:
        missed = ", ".join(name for name, point in points.items() if point.is_missed)
        hunts = f"{plural(knowledge.runs, 'run')} recorded in {records.directory}"
        click.echo(f"\ncoverage points never reached in the {hunts}: {missed or 'none'}")


def _visits_text(point: PlaceCoverage | None) -> str:
    if point is None or (point.prevented and not point.runs):
        return ""
    return plural(point.runs, "run") if point.runs else "never reached"


def listing(kind: str, catalog: Catalog) -> Sequence[tuple[str, ...]]:
    """Return rows of name and description, or of ``BUG_FIELDS`` for bugs."""
    from splitbrain.campaigns.drill.matrix import shipped
    from splitbrain.commands.option_listing import entries
    from splitbrain.contracts.discovery import Table
    from splitbrain.contracts.instrumented import instruments_of
    from splitbrain.runner.catalog import standalone_systems

    if kind not in KINDS:
        raise UnknownName("list kind", kind, KINDS)
    if kind == "bugs":
        return [
            (
                bug.name,
                bug.id,
                f"{bug.share} of 20 seeds",
                ", ".join(bug.anomalies),
                bug_command(bug),
            )
            for system in standalone_systems(catalog)
            for bug in _bugs(system)
        ]
    if kind == "anomalies":
        from splitbrain.checkers.kind_descriptions import DESCRIPTIONS

        return [(name, each.description) for name, each in DESCRIPTIONS.items()]
    if kind == "failpoints":
        tables = Table[str]("FAILPOINTS", "nemesis.faults").by_module().values()
        return [row for table in tables for row in table.items()]
    if kind in ("coverage-points", "trigger-points"):
        from splitbrain.nemesis.triggers.events import EVENTS

        events = EVENTS if kind == "trigger-points" else {}
        return [(name, f"event: {text}") for name, text in events.items()] + [
            (point.name, _description(point))
            for system in standalone_systems(catalog)
            for point in instruments_of(system).places.values()
            if point.trigger or kind == "coverage-points"
        ]
    if kind in ("drills", "experiments"):
        return [*shipped(kind).items()]
    if kind == "options":
        return sorted((entry.name, entry.option.describe()) for entry in entries(catalog))
    if kind == "faults":
        from splitbrain.runner.faults import described_faults  # loads asyncio

        faults = {
            **described_faults(catalog.systems).nemeses,
            **catalog.families,
        }
        return [(name, each.description or summary_of(each)) for name, each in faults.items()]
    if kind == "sequences":
        return [(name, summary_of(each.script)) for name, each in catalog.sequences.items()]
    if kind == "systems":
        return [(name, summary_of(make, name)) for name, make in catalog.systems.items()]
    return [(name, summary_of(make)) for name, make in getattr(catalog, kind).items()]


def _description(point: CoveragePoint) -> str:
    """Describe a coverage point, including the reason if it is unreachable.

    >>> from splitbrain.env.coverage import CoveragePoint
    >>> _description(CoveragePoint("toy-late", "a reply is late", prevented="replies are instant"))
    'a reply is late (unreachable: replies are instant)'
    """
    return point.description + (f" (unreachable: {point.prevented})" if point.prevented else "")


def summary_of(factory: object, product: str = "") -> str:
    """Return the first line of a factory's docstring, formatted as a list entry.

    The first letter is lowercased, unless the first word is ``product`` or has other capitals.

    >>> summary_of(listing), summary_of(lambda: None)
    ('return rows of name and description, or of ``BUG_FIELDS`` for bugs', '')
    """
    line = (getattr(factory, "func", factory).__doc__ or "").strip().split("\n")[0].rstrip(".")
    first_word = line.partition(" ")[0].rstrip(":,")
    is_name = first_word.lower() == product or any(map(str.isupper, first_word[1:]))
    return line if is_name else line[:1].lower() + line[1:]


def _bugs(system: SystemUnderTest) -> Sequence[Bug]:
    from splitbrain.contracts.instrumented import instruments_of

    return sorted(
        instruments_of(system).bugs.values(), key=lambda bug: (bug.id[0], int(bug.id[1:]))
    )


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
        text = str(value).lower() if isinstance(value, bool) else value
        parts.append(f"--option {name}={text}")
    parts.append(f"--seed {seed}")
    return " ".join(parts)
