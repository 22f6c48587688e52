"""``splitbrain selftest``: hunts for each seeded bug of minitikv, and prints one line for each."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

import click
import msgspec

from splitbrain.commands import completers
from splitbrain.commands.flags import DIRECTORY, JOBS, JSON, LOAD, MINUTES, SHRINK, STORE
from splitbrain.commands.help import Command
from splitbrain.commands.hunt import Screen
from splitbrain.commands.output import exit_with, shrunk_text
from splitbrain.contracts.settings import duration_text
from splitbrain.env.platforms import LINUX_AND_MACOS
from splitbrain.results.text import plural

if TYPE_CHECKING:
    from splitbrain.campaigns.hunt.request import HuntRequest, HuntResult
    from splitbrain.results.hunts import Finding, Trial


@click.command(
    "selftest",
    cls=Command,
    short_help="Verify that hunts find minitikv's seeded bugs.",
    platforms=LINUX_AND_MACOS,
    groups={
        "Search": ("--outside", "--load", "--minutes", "--seed", "--shrink", "--jobs"),
        "Output": ("--directory", "--results-dir", "--json"),
    },
    exit_codes={
        0: "Every bug was found.",
        1: "A bug was missed.",
        3: "The self-test was interrupted.",
    },
    examples=(
        "splitbrain selftest ack-on-append --minutes 2",
        "splitbrain selftest --outside --minutes 1",
    ),
)
@click.argument("bugs", nargs=-1, metavar="[BUG ...]", shell_complete=completers.bugs)
@click.option(
    "--outside",
    is_flag=True,
    help="Count only the clients' history and node crashes, as in a hunt of an unmodified "
    "database. This sets the option outside=true, and saves progress in the subdirectory outside/.",
)
@LOAD
@click.option(
    "--minutes",
    type=MINUTES,
    metavar="MINUTES",
    default=10,
    show_default=True,
    help="CPU time limit for finding each bug. When a self-test is resumed, the time already "
    "spent on a bug counts toward this limit. Accepts units, as in 90s or 5m.",
)
@click.option(
    "--seed",
    type=int,
    metavar="N",
    default=1,
    show_default=True,
    help="Random seed, any integer.",
)
@click.option(
    "--directory",
    type=DIRECTORY,
    metavar="DIR",
    help="Directory in which progress is saved, so that a later self-test can resume. "
    "Default: selftest/ in the results directory.",
)
@SHRINK
@JOBS
@STORE
@JSON
def command(
    bugs: tuple[str, ...],
    outside: bool,
    load: tuple[str, ...],
    as_json: bool,
    jobs: int | None,
    minutes: float,
    seed: int,
    shrink: bool,
    directory: Path | None,
    store: Path,
) -> None:
    """Verify that 'splitbrain hunt' finds the bugs that are deliberately seeded in minitikv.

    Each BUG is enabled in turn, and a hunt searches for it with random workloads and faults. The
    hunt does not use any knowledge of how to expose the bug. By default all bugs are tested; see
    'splitbrain list bugs'. A plugin that is passed to --load can add further bugs.
    """
    from splitbrain.campaigns.drill.matrix import Catalogs
    from splitbrain.campaigns.hunt.selftest import bugs_named, hunt_each, hunter, selftest_exit
    from splitbrain.campaigns.hunt.workers.tasks import why_slow
    from splitbrain.results.hunts import SelftestOutput

    catalogs = Catalogs()
    bug_names = bugs_named(bugs, catalogs.of(load))
    directory = directory or store / "selftest"
    for reason in why_slow():
        click.echo(f"note: {reason}", err=True)
    screen = Trials(as_json=as_json)
    with hunter(catalogs, screen, jobs, load=load, outside=outside) as hunt:

        def hunt_for(bug: str, request: HuntRequest) -> HuntResult:
            screen.live.restart()
            return hunt(bug, request)

        trials = hunt_each(
            bug_names,
            directory / "outside" if outside else directory,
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
    """Prints one line for each seeded bug."""

    def announce(self, finding: Finding) -> None:
        """Print nothing until the hunt for the bug has ended."""

    def finding(self, finding: Finding) -> None:
        """Print nothing, because the bug's own line includes the finding."""

    def trial(self, trial: Trial) -> None:
        self._print(trial_text(trial))


def trial_text(trial: Trial) -> str:
    """Format the result of the hunt for one bug."""
    text = f"{trial.status:6} {trial.bug:36} {duration_text(trial.processor_s):>11}"
    if trial.finding is None:
        return f"{text}  {plural(trial.runs, 'run')}"
    small = trial.finding.small
    size = "" if small is None else f"  {shrunk_text(small)}"
    return f"{text}  {trial.finding.cause}{size}"
