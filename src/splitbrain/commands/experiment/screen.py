"""Prints the progress of an experiment as that of a drill, and a table of its results."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any

import click

from splitbrain.campaigns.drill.plan import Plan
from splitbrain.campaigns.experiment.execution import plan_of, setting_words
from splitbrain.campaigns.experiment.form import Experiment
from splitbrain.commands.drill.words import Screen as DrillScreen
from splitbrain.commands.drill.words import plan_text, seeds_text
from splitbrain.commands.output import aligned
from splitbrain.results.drill.cases import symbol
from splitbrain.results.experiment.outcome_text import figure_rows, headline, ranking_text
from splitbrain.results.experiment.record import ExperimentRecord


def plan_row(experiment: Experiment, jobs: int = 1) -> dict[str, Any]:
    """The plan of an experiment as a JSON object."""
    arms = zip(experiment.drill.scenarios, experiment.differs, strict=True)
    return {
        "name": experiment.drill.name,
        "seconds": round(plan_of(experiment).wall_s(jobs)),
        "seeds": experiment.seeds,
        "arms": [{"name": arm.name, "differs": differs} for arm, differs in arms],
    }


def print_plan(experiment: Experiment, jobs: int = 1) -> None:
    """Print the plan of an experiment."""
    click.echo(experiment_text(plan_of(experiment), jobs))
    click.echo(
        f"all arms: {setting_words(experiment)}; seeds {seeds_text(list(experiment.seeds))}"
    )
    arms = zip(experiment.drill.scenarios, experiment.differs, strict=True)
    click.echo(aligned([(arm.name, differences_text(differs)) for arm, differs in arms]))


def experiment_text(plan: Plan, jobs: int = 1) -> str:
    return plan_text(plan, jobs, noun="experiment", parts="arms")


def differences_text(differs: Mapping[str, str]) -> str:
    """The settings in which an arm differs from the others.

    >>> differences_text({"read-from": "follower"}), differences_text({})
    ('read-from=follower', 'as it is by default')
    """
    return (
        ", ".join(f"{name}={value}" for name, value in differs.items()) or "as it is by default"
    )


class Screen(DrillScreen):
    """Prints the progress and the results of an experiment."""

    def begin(self) -> None:
        """Print the plan of the experiment."""
        self._print(experiment_text(self._plan, self._jobs))

    def close(self, record: ExperimentRecord) -> None:
        """Print the results of the experiment."""
        if not self._json:
            click.echo(f"\n{table(record)}\n")
        _, label, sentence = headline(record)
        order = "" if record.judged is None else f"{ranking_text(record)}\n"
        page = Path(record.directory) / "index.html"
        self._print(f"{label.upper()}: {sentence}\n{order}page     {page}")


def table(record: ExperimentRecord) -> str:
    """A row for each figure and a column for each arm: the median, with minimum and maximum."""
    rows = [("", *(arm.name for arm in record.arms))]
    rows.append(("histories", *(f"{symbol(arm.status)} {arm.status}" for arm in record.arms)))
    return aligned([*rows, *figure_rows(record)])
