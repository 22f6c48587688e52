"""``splitbrain drill``: runs the scenarios in a file, and prints their progress and results.

On a terminal, a live line shows the current run and the results appear in a colored table.
Otherwise each run gets one plain line. With ``--json``, stdout contains only one JSON object, and
the other output goes to stderr.
"""

from __future__ import annotations

import json
import sys
from collections import Counter
from pathlib import Path
from typing import TYPE_CHECKING, Any, NoReturn

import click
import msgspec

from splitbrain.commands import completers
from splitbrain.commands.flags import (
    DRY_RUN,
    FILE,
    JOBS,
    JSON,
    RETENTION_FLAGS,
    STORE,
    Duration,
    retention_of,
    retention_options,
)
from splitbrain.commands.help import Command
from splitbrain.commands.output import (
    LiveLine,
    LiveScreen,
    aligned,
    error_row,
    exit_with,
    pruned_text,
)
from splitbrain.contracts.settings import duration_text, shard_of
from splitbrain.env.platforms import LINUX_AND_MACOS
from splitbrain.results.text import plural

if TYPE_CHECKING:
    from splitbrain.campaigns.drill.execution import DrillResult
    from splitbrain.campaigns.drill.form import MalformedDrill
    from splitbrain.campaigns.drill.plan import DrillPlan, Turn
    from splitbrain.campaigns.drill.runner import RunReport
    from splitbrain.results.drill.record import ScenarioRecord

_COLUMNS = ("status", "scenario", "expect", "runs", "lost", "recovery", "outage", "available")
_STYLES = {"passed": "green", "failed": "bold red", "error": "red", "unknown": "yellow"}


@click.command(
    "drill",
    cls=Command,
    short_help="Run a suite of test scenarios from a TOML file.",
    platforms=LINUX_AND_MACOS,
    groups={
        "Scheduling": ("--deadline", "--shard", "--jobs", "--seeds", "--dry-run"),
        "Failure policy": ("--unknown", "--missing"),
        "Retention": RETENTION_FLAGS,
        "Output": ("--results-dir", "--archive", "--json"),
    },
    exit_codes={
        0: "Every scenario had the expected result.",
        1: "A scenario did not have the expected result.",
        2: "The drill file is malformed.",
        3: "A scenario was inconclusive: a verdict was unknown, or runs were skipped.",
        4: "A scenario could not run.",
    },
    examples=(
        "splitbrain drill smoke.toml",
        "splitbrain drill nightly.toml --deadline 20m --shard 1/4",
    ),
)
@click.argument(
    "file", metavar="FILE.toml", type=FILE, shell_complete=completers.bundled_files("drills")
)
@click.option(
    "--deadline",
    type=Duration("s", min=0, min_open=True, max=1_000_000_000, may_be_empty=True),
    metavar="DURATION",
    help="Time limit for the whole drill, such as 90s, 20m or 1h30m. Default: no limit.",
)
@click.option(
    "--shard",
    metavar="I/N",
    help="Split the scenarios into N shards, and run only shard I, counting from 1. Default: 1/1.",
)
@click.option(
    "--unknown",
    type=click.Choice(["fail", "warn"]),
    default="fail",
    show_default=True,
    help="What to do if a run's verdict is unknown, or if a run was skipped because of "
    "--deadline: fail the drill with exit code 3, or only print a warning.",
)
@click.option(
    "--missing",
    type=click.Choice(["skip", "fail"]),
    default="skip",
    show_default=True,
    help="How to treat scenarios whose system is not installed: skip them, or fail immediately with "
    "exit code 4.",
)
@click.option(
    "--archive",
    type=FILE,
    help="Pack the runs with unexpected results into this .tar.gz or .zip file. Default: no archive.",
)
@click.option(
    "--seeds",
    type=FILE,
    help="File in which the seeds of failed runs are saved. Later drills run these seeds "
    "first. Default: seeds.toml in the same directory as FILE.toml.",
)
@JOBS
@retention_options
@DRY_RUN
@STORE
@JSON
def command(
    file: Path, as_json: bool, dry_run: bool, jobs: int | None, **arguments: Any
) -> None:
    """Run the test scenarios in FILE.toml, and compare their results with the expected ones.

    Bundled drills, such as smoke.toml, can be run by name from any directory. See 'splitbrain list
    drills'.
    """
    from splitbrain.campaigns.drill.execution import Request, perform, prepare
    from splitbrain.campaigns.drill.form import MalformedDrill
    from splitbrain.campaigns.drill.matrix import Catalogs
    from splitbrain.runner.pool import jobs_here

    request = Request(
        file=file,
        store=arguments["store"],
        shard=shard_of(arguments["shard"]) if arguments["shard"] else (1, 1),
        deadline_s=arguments["deadline"],
        unknown_fails=arguments["unknown"] == "fail",
        missing_fails=arguments["missing"] == "fail",
        archive=arguments["archive"],
        seeds=arguments["seeds"],
        keep=retention_of(arguments),
        jobs=jobs or jobs_here(),
    )
    catalogs = Catalogs()
    try:
        plan, notes = prepare(request, catalogs)
    except MalformedDrill as error:
        exit_malformed(error, as_json=as_json)
    for line in notes:
        click.echo(f"note: {line}", err=True)
    if dry_run:
        print_plan(plan, as_json=as_json, jobs=request.jobs)
        return
    screen = Screen(plan, as_json=as_json, jobs=request.jobs)
    screen.begin()
    outcome = perform(plan, request, catalogs, screen)
    screen.end(outcome)
    exit_with(outcome.exit_code)


def exit_malformed(error: MalformedDrill, *, as_json: bool) -> NoReturn:
    """Print each error in a drill file on its own line, and exit."""
    for line in error.lines:
        click.echo(f"splitbrain: {line}", err=True)
    if as_json:
        problems = [msgspec.to_builtins(problem) for problem in error.problems]
        click.echo(json.dumps({**error_row(str(error)), "problems": problems}))
    exit_with(error.exit_code)


# --- the plan -----------------------------------------------------------------------------------


def print_plan(plan: DrillPlan, *, as_json: bool, jobs: int = 1) -> None:
    rows = plan_rows(plan)
    if as_json:
        seconds = round(plan.wall_s(jobs))
        click.echo(json.dumps({"name": plan.drill.name, "seconds": seconds, "scenarios": rows}))
        return
    click.echo(plan_text(plan, jobs))
    width = max((len(row["name"]) for row in rows), default=0)
    for row in rows:
        prefix = f"line {row['line']:3}  {row['name']:{width}}"
        if row["missing"]:
            click.echo(f"{prefix}  skipped: {row['missing']}")
            continue
        repeated = ", ".join(map(str, row["repeated"]))
        repeated_text = f", previously failing seeds {repeated}" if repeated else ""
        click.echo(
            f"{prefix}  {row['workload']} on {row['on']}, faults: "
            f"{', '.join(row['nemesis']) or 'none'}, expected result: {row['expect']}, seeds "
            f"{seeds_text(row['seeds'])}{repeated_text}, takes about "
            f"{duration_text(row['seconds'])}"
        )


def plan_text(
    plan: DrillPlan, jobs: int = 1, *, noun: str = "drill", parts: str = "scenarios"
) -> str:
    shard = f" (shard {plan.shard})" if plan.shard else ""
    members = plural(len(plan.members), parts.removesuffix("s"))
    return (
        f"{noun} {plan.drill.name}{shard}: {members}, {plural(len(plan.turns), 'run')}, "
        f"about {duration_text(plan.wall_s(jobs))}"
    )


def plan_rows(plan: DrillPlan) -> list[dict[str, Any]]:
    """Return the scenarios of a plan as JSON objects."""
    from splitbrain.campaigns.drill.plan import estimate_s

    rows: list[dict[str, Any]] = []
    turns_by_scenario: dict[int, list[Turn]] = {index: [] for index in sorted(plan.members)}
    for turn in plan.turns:
        turns_by_scenario[turn.scenario].append(turn)
    for index, turns in turns_by_scenario.items():
        scenario = plan.drill.scenarios[index]
        rows.append(
            {
                "line": scenario.line,
                "name": scenario.name,
                "workload": scenario.spec.workload,
                "on": scenario.spec.substrate,
                "nemesis": list(scenario.faults),
                "bugs": list(scenario.spec.bugs),
                "expect": scenario.expect,
                "seeds": [turn.seed for turn in turns if not turn.repeated],
                "repeated": [turn.seed for turn in turns if turn.repeated],
                "seconds": round(estimate_s(scenario.spec) * len(turns), 1),
                "missing": scenario.missing,
            }
        )
    return rows


def seeds_text(seeds: list[int]) -> str:
    """Format seeds, abbreviating three or more consecutive ones as a range.

    >>> seeds_text([1, 2, 3, 7, 9, 10]), seeds_text([])
    ('1..3, 7, 9, 10', 'none')
    """
    ranges: list[list[int]] = []
    for seed in seeds:
        if ranges and ranges[-1][-1] + 1 == seed:
            ranges[-1].append(seed)
        else:
            ranges.append([seed])
    texts = [
        f"{block[0]}..{block[-1]}" if len(block) > 2 else ", ".join(map(str, block))
        for block in ranges
    ]
    return ", ".join(texts) or "none"


# --- progress and results -----------------------------------------------------------------------


class Screen(LiveScreen):
    """Prints the progress and the results of a drill."""

    def __init__(self, plan: DrillPlan, *, as_json: bool, jobs: int = 1) -> None:
        super().__init__(as_json=as_json)
        self._plan = plan
        self._jobs = jobs
        self._is_live = sys.stderr.isatty() and not as_json
        self._width = max((len(scenario.name) for scenario in plan.drill.scenarios), default=0)

    def begin(self) -> None:
        self._print(plan_text(self._plan, self._jobs))
        for scenario in self._plan.missing:
            self._print(f"     skipped {scenario.name:{self._width}}  {scenario.missing}")

    def progress(self) -> LiveLine | None:
        """Return the progress callback for the next run, or None if there is no terminal."""
        if not self._is_live:
            return None
        self.live.restart()
        return self.live

    def report(self, report: RunReport) -> None:
        run, scenario = report.run, report.scenario
        repeated = " (repeated)" if run.repeated else ""
        # If only some of the seeds have to find the bug, a run that misses it has not failed.
        has_missed = report.status == "failed" and scenario.seeds_needed is not None
        status = "missed" if has_missed else report.status
        self._print(
            f"{report.number:4}/{report.total} {status:7} {scenario.name:{self._width}}  "
            f"seed {run.seed}{repeated}: {run.verdict}, {duration_text(run.seconds)}"
        )
        if report.status == "passed" or has_missed:
            return
        lines = list(run.missed)
        if run.verdict != scenario.expect:
            lines[:0] = [f"expected {scenario.expect}, got {run.sentence}", *run.details]
        lines += [f"run     {run.directory}"] if run.directory else []
        lines += [f"repeat  {run.again}"] if run.again else []
        self._print("\n".join(f"          {line}" for line in lines))

    def end(self, outcome: DrillResult) -> None:
        """Print the results of the whole drill."""
        if self._json:
            click.echo(json.dumps(drill_row(outcome)))
        elif sys.stdout.isatty():
            print_table(outcome)
        else:
            click.echo(plain_table(outcome))
        self._print(summary(outcome))
        if outcome.pruned is not None:
            for line in outcome.pruned.left:
                click.echo(f"note: {line}", err=True)


def _table_rows(outcome: DrillResult) -> list[tuple[str, ...]]:
    rows: list[tuple[str, ...]] = []
    for scenario in outcome.record.scenarios:
        counts = Counter(run.verdict for run in scenario.runs)
        runs = ", ".join(f"{count} {verdict}" for verdict, count in counts.most_common())
        rows.append(
            (
                scenario.status,
                scenario.name,
                scenario.expect,
                (runs or "none") + (f" ({scenario.why})" if scenario.why else ""),
                _figure(scenario, "lost", ""),
                _figure(scenario, "recovery_s", " s"),
                _figure(scenario, "outage_s", " s"),
                _figure(scenario, "availability", ""),
            )
        )
    return rows


def _figure(scenario: ScenarioRecord, name: str, unit: str) -> str:
    values = [run.figures[name] for run in scenario.runs if name in run.figures]
    if not values:
        return "-"
    if name == "availability":
        return f"{min(values):.0%}"
    return f"{max(values):g}{unit}"


def plain_table(outcome: DrillResult) -> str:
    """Return the results as a plain-text table, for logs."""
    return "\n" + aligned([_COLUMNS, *_table_rows(outcome)])


def print_table(outcome: DrillResult) -> None:
    """Print the results as a colored table, for terminals."""
    from rich.box import SIMPLE
    from rich.console import Console
    from rich.table import Table
    from rich.text import Text

    table = Table(box=SIMPLE, pad_edge=False, padding=(0, 1, 0, 0))
    for name in _COLUMNS:  # wrap long cells instead of truncating them
        is_long = name in ("scenario", "runs")
        table.add_column(
            name, overflow="fold", no_wrap=not is_long, min_width=11 if is_long else None
        )
    for status, *cells in _table_rows(outcome):
        table.add_row(Text(status, style=_STYLES.get(status, "")), *map(Text, cells))
    Console().print(table)


def summary(outcome: DrillResult) -> str:
    """Return the closing lines, with counts, file paths and the command that repeats the drill."""
    from splitbrain.results.drill.cases import is_in_shard

    record = outcome.record
    counts = ", ".join(
        f"{count} {status}" for status, count in record.counts().items() if count
    )
    lines = [
        f"drill {record.name}: {counts} in {duration_text(outcome.seconds)}",
        f"index    {Path(record.directory) / 'index.html'}",
    ]
    if outcome.archived is not None:
        lines.append(f"archive  {outcome.archived} files")
    if outcome.pruned is not None:
        lines.append(f"pruned   {pruned_text(outcome.pruned)}")
    undecided_count = sum(record.counts()[status] for status in ("unknown", "skipped")) - sum(
        scenario.missing or not is_in_shard(scenario) for scenario in record.scenarios
    )
    if undecided_count and not outcome.exit_code:
        lines.append(
            f"warning  {undecided_count} undecided, which is not a failure because of "
            "--unknown warn"
        )
    if outcome.exit_code:
        lines.append(f"repeat   {record.command}")
    return "\n".join(lines)


def drill_row(outcome: DrillResult) -> dict[str, Any]:
    """Return the JSON object for a drill, with its record, exit code and counts."""
    record = outcome.record
    verdicts = Counter(run.verdict for scenario in record.scenarios for run in scenario.runs)
    scenarios = [
        {
            **msgspec.structs.asdict(scenario),
            "runs": [msgspec.structs.asdict(run) for run in scenario.runs],
        }
        for scenario in record.scenarios
    ]
    return {
        **msgspec.structs.asdict(record),
        "exit": outcome.exit_code,
        "verdicts": {
            verdict: verdicts[verdict] for verdict in ("valid", "invalid", "unknown", "error")
        },
        "counts": record.counts(),
        "scenarios": scenarios,
        "ci": msgspec.to_builtins(record.ci),
        "recorded_by": msgspec.to_builtins(record.recorded_by),
    }
