"""``splitbrain selftest``: hunts for each seeded bug of minitikv, and prints one line for each."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

import click
import msgspec

from splitbrain.commands.flags import JOBS, JSON, POSITIVE, SHRINK, STORE
from splitbrain.commands.hunt import Screen
from splitbrain.commands.output import exit_with, shrunk_text
from splitbrain.contracts.settings import duration_text
from splitbrain.results.text import plural

if TYPE_CHECKING:
    from splitbrain.campaigns.hunt.execution import HuntResult, Request
    from splitbrain.results.hunts import Finding, Trial


@click.command("selftest")
@click.argument("bugs", nargs=-1, metavar="[BUG ...]")
@click.option(
    "--minutes",
    type=POSITIVE,
    default=10.0,
    show_default=True,
    help="Processor time for each bug, over all campaigns.",
)
@click.option("--seed", type=int, default=1, show_default=True, help="Seed of the hunts.")
@click.option(
    "--directory",
    type=click.Path(path_type=Path, file_okay=False),
    help="Of the campaign, which goes on where it ended. Default: selftest in the store.",
)
@SHRINK
@JOBS
@STORE
@JSON
def command(
    bugs: tuple[str, ...],
    as_json: bool,
    jobs: int | None,
    minutes: float,
    seed: int,
    shrink: bool,
    directory: Path | None,
    store: Path,
) -> None:
    """Hunt for each seeded bug of minitikv, knowing nothing but its name.

    Exit code: 0 all were found; 1 one was missed; 3 the campaign was ended early.
    """
    from splitbrain.campaigns.drill.matrix import Catalogs
    from splitbrain.campaigns.hunt.selftest import bugs_named, hunt_each, hunter, selftest_exit
    from splitbrain.campaigns.hunt.tasks import why_slow
    from splitbrain.results.hunts import SelftestOutput

    catalogs = Catalogs()
    bug_names = bugs_named(bugs, catalogs.of(()))
    for reason in why_slow():
        click.echo(f"note: {reason}", err=True)
    screen = Trials(as_json=as_json)
    with hunter(catalogs, screen, jobs) as hunt:

        def hunt_for(bug: str, request: Request) -> HuntResult:
            screen.live.restart()
            return hunt(bug, request)

        trials = hunt_each(
            bug_names,
            directory or store / "selftest",
            limit_s=60 * minutes,
            seed=seed,
            shrink=shrink,
            hunt=hunt_for,
            report=screen.trial,
        )
    code = selftest_exit(trials)
    if as_json:
        click.echo(msgspec.json.encode(SelftestOutput(exit=code, bugs=trials)))
    exit_with(code)


class Trials(Screen):
    """Prints a line for each bug of a campaign."""

    def finding(self, finding: Finding) -> None:
        """Print nothing: the line of the trial contains the finding."""

    def trial(self, trial: Trial) -> None:
        self._print(trial_text(trial))


def trial_text(trial: Trial) -> str:
    """The line for a bug's trial."""
    text = f"{trial.status:6} {trial.bug:36} {duration_text(trial.processor_s):>11}"
    if trial.finding is None:
        return f"{text}  {plural(trial.runs, 'run')}"
    small = trial.finding.small
    size = "" if small is None else f"  {shrunk_text(small)}"
    return f"{text}  {trial.finding.cause}{size}"
