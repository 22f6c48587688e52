"""``splitbrain experiment``: runs the arms of an experiment, and prints a table that compares them."""

from __future__ import annotations

import json
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
import msgspec

from splitbrain.commands import completers
from splitbrain.commands.drill import Screen as DrillScreen
from splitbrain.commands.drill import exit_malformed, plan_text, seeds_text
from splitbrain.commands.flags import DRY_RUN, FILE, JOBS, JSON, STORE
from splitbrain.commands.help import Command
from splitbrain.commands.output import aligned, exit_with
from splitbrain.env.platforms import LINUX_AND_MACOS
from splitbrain.errors import RequestError

if TYPE_CHECKING:
    from splitbrain.campaigns.drill.plan import DrillPlan
    from splitbrain.campaigns.experiment import Experiment
    from splitbrain.results.experiment.record import ExperimentRecord


@click.command(
    "experiment",
    cls=Command,
    short_help="Compare configurations under the same seeds and faults.",
    platforms=LINUX_AND_MACOS,
    exit_codes={
        0: "Every run had the expected verdict, even if the experiment's hypothesis was "
        "refuted.",
        1: "A run did not have the expected verdict.",
        2: "The experiment file is malformed.",
        3: "A run was inconclusive.",
        4: "A run could not be completed.",
    },
    examples=("splitbrain experiment retry.toml",),
)
@click.argument(
    "files",
    metavar="FILE.toml...",
    type=FILE,
    nargs=-1,
    shell_complete=completers.bundled_files("experiments"),
)
@click.option(
    "--claims",
    type=FILE,
    help="Write the results to this Markdown file. Existing entries for experiments that "
    "were not run are kept. If no FILE.toml is given, all bundled experiments are run. "
    "Default: no file is updated.",
)
@JOBS
@DRY_RUN
@STORE
@JSON
def command(
    files: tuple[Path, ...],
    claims: Path | None,
    jobs: int | None,
    dry_run: bool,
    store: Path,
    as_json: bool,
) -> None:
    """Run an experiment, which compares configurations (arms) under the same seeds and faults.

    Bundled experiments can be run by name from any directory. See 'splitbrain list experiments'.
    """
    from splitbrain.campaigns.drill.form import MalformedDrill
    from splitbrain.campaigns.drill.matrix import Catalogs, name_of, shipped
    from splitbrain.campaigns.experiment import perform, plan_of, read_experiment
    from splitbrain.results.experiment.claims import read_claims, write_claims
    from splitbrain.results.experiment.record import EXPERIMENTS
    from splitbrain.runner.checking.evaluation import worst_exit
    from splitbrain.runner.pool import jobs_here

    shipped_names = tuple(shipped(EXPERIMENTS))
    if claims is not None:
        read_claims(claims)  # reject a malformed file before anything runs
        files = files or tuple(map(Path, shipped_names))
    if not files:
        raise RequestError(
            "missing argument FILE.toml; the bundled experiments are "
            f"{', '.join(shipped_names)}"
        )
    jobs = jobs or jobs_here()
    catalogs = Catalogs()
    try:
        experiments = [read_experiment(file, catalogs) for file in files]
    except MalformedDrill as error:
        exit_malformed(error, as_json=as_json)
    if dry_run:
        if as_json:
            _print_json([plan_row(experiment, jobs) for experiment in experiments])
        else:
            for experiment in experiments:
                print_plan(experiment, jobs)
        return
    records = []
    for experiment in experiments:
        screen = Screen(plan_of(experiment), as_json=as_json, jobs=jobs)
        screen.begin()
        records.append(perform(experiment, store, catalogs, screen, jobs=jobs))
        screen.close(records[-1])
        if records[-1].interrupted:
            break
        if claims is not None:
            file = name_of(experiment.given_path, EXPERIMENTS)
            write_claims(claims, records[-1], file=file, shipped=shipped_names)
    if as_json:
        _print_json([msgspec.to_builtins(record) for record in records])
    exit_with(worst_exit([record.exit for record in records]))


def _print_json(rows: list[dict[str, Any]]) -> None:
    """Print one JSON object. Several experiments are wrapped in an outer object."""
    click.echo(json.dumps(rows[0] if len(rows) == 1 else {"experiments": rows}))


def plan_row(experiment: Experiment, jobs: int = 1) -> dict[str, Any]:
    """Return the plan of an experiment as a JSON object."""
    from splitbrain.campaigns.experiment import plan_of

    arms = zip(experiment.drill.scenarios, experiment.differs, strict=True)
    return {
        "name": experiment.drill.name,
        "seconds": round(plan_of(experiment).wall_s(jobs)),
        "seeds": experiment.seeds,
        "arms": [{"name": arm.name, "differs": differs} for arm, differs in arms],
    }


def print_plan(experiment: Experiment, jobs: int = 1) -> None:
    from splitbrain.campaigns.experiment import plan_of, setting_text

    click.echo(experiment_text(plan_of(experiment), jobs))
    click.echo(
        f"shared settings: {setting_text(experiment)}; seeds {seeds_text(list(experiment.seeds))}"
    )
    arms = zip(experiment.drill.scenarios, experiment.differs, strict=True)
    click.echo(aligned([(arm.name, differences_text(differs)) for arm, differs in arms]))


def experiment_text(plan: DrillPlan, jobs: int = 1) -> str:
    return plan_text(plan, jobs, noun="experiment", parts="arms")


def differences_text(differs: Mapping[str, str]) -> str:
    """Describe the settings in which an arm differs from the others.

    >>> differences_text({"read-from": "follower"}), differences_text({})
    ('read-from=follower', 'default settings')
    """
    return ", ".join(f"{name}={value}" for name, value in differs.items()) or "default settings"


class Screen(DrillScreen):
    """Prints the progress and the results of an experiment."""

    def begin(self) -> None:
        self._print(experiment_text(self._plan, self._jobs))

    def close(self, record: ExperimentRecord) -> None:
        """Print the results of the experiment."""
        from splitbrain.results.experiment.outcome_text import headline, ranking_text

        if not self._json:
            click.echo(f"\n{table(record)}\n")
        _, label, sentence = headline(record)
        order = "" if record.judged is None else f"{ranking_text(record)}\n"
        page = Path(record.directory) / "index.html"
        self._print(f"{label.upper()}: {sentence}\n{order}page     {page}")


def table(record: ExperimentRecord) -> str:
    """Return a table of each metric's median, minimum and maximum, with one column per arm."""
    from splitbrain.results.drill.cases import symbol
    from splitbrain.results.experiment.outcome_text import figure_rows

    rows = [("", *(arm.name for arm in record.arms))]
    rows.append(("histories", *(f"{symbol(arm.status)} {arm.status}" for arm in record.arms)))
    return aligned([*rows, *figure_rows(record)])
