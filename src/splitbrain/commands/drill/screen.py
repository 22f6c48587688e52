"""Prints the progress and the results of a drill."""

from __future__ import annotations

import json
import sys
from typing import Any

import click

from splitbrain.campaigns.drill.execution import DrillResult
from splitbrain.campaigns.drill.plan import Plan
from splitbrain.campaigns.drill.runner import RunReport
from splitbrain.commands.drill.words import (
    drill_row,
    plain_table,
    plan_rows,
    plan_text,
    print_table,
    seeds_text,
    summary,
)
from splitbrain.commands.output import LiveLine
from splitbrain.contracts.settings import duration_words


def print_plan(plan: Plan, *, as_json: bool, jobs: int = 1) -> None:
    rows = plan_rows(plan)
    if as_json:
        seconds = round(plan.wall_s(jobs))
        click.echo(json.dumps({"name": plan.drill.name, "seconds": seconds, "scenarios": rows}))
        return
    click.echo(plan_text(plan, jobs))
    width = max((len(row["name"]) for row in rows), default=0)
    for row in rows:
        repeated_text = (
            f", first {', '.join(map(str, row['repeated']))} again" if row["repeated"] else ""
        )
        if row["missing"]:
            click.echo(
                f"line {row['line']:3}  {row['name']:{width}}  skipped: {row['missing']}"
            )
            continue
        click.echo(
            f"line {row['line']:3}  {row['name']:{width}}  {row['workload']} on {row['on']}, faults: "
            f"{', '.join(row['nemesis']) or 'none'}, expect {row['expect']}, seeds "
            f"{seeds_text(row['seeds'])}{repeated_text}, about {duration_words(row['seconds'])}"
        )


class Screen:
    """Prints the progress and the results of a drill."""

    def __init__(self, plan: Plan, *, as_json: bool, jobs: int = 1) -> None:
        self._plan = plan
        self._jobs = jobs
        self._json = as_json
        self._live = LiveLine(sys.stderr)
        self._is_live = sys.stderr.isatty() and not as_json
        self._width = max((len(scenario.name) for scenario in plan.drill.scenarios), default=0)

    def begin(self) -> None:
        """Print the plan of the drill."""
        self._print(plan_text(self._plan, self._jobs))
        for scenario in self._plan.missing:
            self._print(f"     skipped {scenario.name:{self._width}}  {scenario.missing}")

    def _print(self, text: str) -> None:
        self._live.clear()
        click.echo(text, err=self._json)

    def progress(self) -> Any:
        """The callback for the progress of the next run: a live line on a terminal, else None."""
        if not self._is_live:
            return None
        self._live.restart()
        return self._live

    def complain(self, text: str) -> None:
        """Print an error that does not end the drill."""
        self._live.clear()
        click.echo(f"splitbrain: {text}", err=True)

    def report(self, report: RunReport) -> None:
        """Print the result of a run."""
        run, scenario = report.run, report.scenario
        again = ", again" if run.repeated else ""
        # If some seeds may miss the bug, a run that misses it has not failed.
        has_missed = report.status == "failed" and scenario.seeds_needed is not None
        status = "missed" if has_missed else report.status
        self._print(
            f"{report.number:4}/{report.total} {status:7} {scenario.name:{self._width}}  "
            f"seed {run.seed}{again}: {run.verdict}, {duration_words(run.seconds)}"
        )
        if report.status == "passed" or has_missed:
            return
        lines = list(run.missed)
        if run.verdict != scenario.expect:
            lines.insert(0, f"expected {scenario.expect}: {run.sentence}")
        lines += [f"run    {run.directory}"] if run.directory else []
        lines += [f"again  {run.again}"] if run.again else []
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
        for line in outcome.pruned.left if outcome.pruned is not None else ():
            click.echo(f"note: {line}", err=True)
