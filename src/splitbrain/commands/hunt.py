"""``splitbrain hunt``: runs randomized tests, and prints the progress and the findings."""

from __future__ import annotations

import secrets
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
import msgspec

from splitbrain.commands.flags import JOBS, JSON, LOAD, POSITIVE, SHRINK, STORE, setting_option
from splitbrain.commands.output import LiveScreen, exit_with, shrunk_text
from splitbrain.contracts.settings import SETTINGS, duration_text
from splitbrain.errors import RequestError
from splitbrain.results.text import plural

if TYPE_CHECKING:
    from splitbrain.campaigns.hunt.execution import Figures, HuntResult, Request
    from splitbrain.campaigns.hunt.findings import Knowledge
    from splitbrain.results.hunts import Finding, HuntOutput

_EXCLUDED_SETTINGS = ("workload", "seed", "faults", "skip_unsupported", "operations", "load")
"""Settings that a hunt draws itself, or that are options of many commands."""
_TEST_SETTINGS = tuple(
    setting for name, setting in SETTINGS.items() if name not in _EXCLUDED_SETTINGS
)


def _test_settings(command: Callable[..., Any]) -> Callable[..., Any]:
    """The settings of a test as options without defaults: a hunt draws those that are not given."""
    for setting in reversed(_TEST_SETTINGS):
        default = setting.default if setting.default in ((), {}) else None
        help_text = (
            f"{setting.help} Default: simulated." if setting.name == "on" else setting.help
        )
        optional_setting = msgspec.structs.replace(setting, default=default, help=help_text)
        command = setting_option(optional_setting)(command)
    return command


@click.command("hunt")
@click.argument("workloads", nargs=-1, metavar="[WORKLOAD ...]")
@click.option(
    "--minutes", type=POSITIVE, default=10.0, show_default=True, help="Length of the hunt."
)
@click.option("--seed", type=int, help="Seed of the hunt. Default: drawn and printed.")
@click.option("--first", is_flag=True, help="End with the first finding.")
@click.option(
    "--directory",
    type=click.Path(path_type=Path, file_okay=False),
    help="What hunts know; the next one goes on from there. Default: hunt in the store.",
)
@SHRINK
@click.option(
    "--dask", metavar="tls://HOST:PORT", help="Hunt on the cluster of this Dask scheduler."
)
@JOBS
@_test_settings
@STORE
@LOAD
@JSON
def command(
    workloads: tuple[str, ...],
    as_json: bool,
    dask: str | None,
    jobs: int | None,
    minutes: float,
    seed: int | None,
    first: bool,
    shrink: bool,
    directory: Path | None,
    store: Path,
    **arguments: Any,
) -> None:
    """Look for bugs that nobody has named, in many short simulated runs.

    Each run draws its workload, cluster and faults from its seed.  A run that fails is repeated,
    shrunk, and gets a report.  With --on local, or another place of real nodes, one run follows
    another.

    Exit code: 0 nothing found; 1 a run failed; 4 runs broke, or this cannot be hunted; 3 clients
    were not served again, or no run was decided.
    """
    from splitbrain.campaigns.drill.matrix import Catalogs
    from splitbrain.campaigns.hunt.configurations import Target
    from splitbrain.campaigns.hunt.execution import Request, run_hunt
    from splitbrain.campaigns.hunt.tasks import why_slow
    from splitbrain.runner.evaluation import worst_exit

    catalogs = Catalogs()
    settings = {
        name: value
        for name, value in arguments.items()
        if value not in (None, ()) and value is not False  # 0 is a value, but 0 == False
    }
    target = Target(workloads, settings, catalogs.of(arguments["load"]))
    request = Request(
        directory=directory or store / "hunt",
        seconds=60 * minutes,
        seed=secrets.randbelow(1_000_000) if seed is None else seed,
        first=first,
        shrink=shrink,
    )
    if dask and not target.simulated:
        raise RequestError("--dask is for simulated hunts; leave --on out")
    screen = Screen(as_json=as_json)
    for reason in why_slow() if target.simulated else ():
        click.echo(f"note: {reason}", err=True)
    outcome = run_hunt(
        target, request, catalogs, screen, jobs=jobs, dask=dask, progress=screen.live
    )
    screen.end(request, outcome, target.places)
    if outcome.lost_scheduler:
        screen.complain(f"the hunt ended early: the Dask scheduler {dask} is gone")
    exit_with(worst_exit([outcome.exit_code, 4 if outcome.lost_scheduler else 0]))


class Screen(LiveScreen):
    """Prints the progress and the findings of a hunt."""

    def progress(self, figures: Figures) -> None:
        self.live.show(figures_text(figures), figures.seconds)

    def finding(self, finding: Finding) -> None:
        self._print(finding_text(finding))

    def end(self, request: Request, outcome: HuntResult, places: Sequence[str]) -> None:
        """Print the summary of the whole hunt."""
        from splitbrain.campaigns.hunt.findings import by_cause

        knowledge = outcome.own
        finding_count = len(by_cause(outcome.findings))
        self._print(f"{_effort_text(knowledge)}: {plural(finding_count, 'finding')}")
        for reason, tally in knowledge.undecided.items():
            self._print(f"undecided  {plural(tally.runs, 'run')}: {reason}")
        if places:
            reached = len(outcome.total.places.keys() & places)
            self._print(f"places     {reached} of {len(places)} reached so far")
        if outcome.total.runs > knowledge.runs:
            self._print(f"all hunts  {_effort_text(outcome.total)}")
        if outcome.page is not None:
            self._print(f"page       {outcome.page}")
        self._print(f"directory  {request.directory}, seed {request.seed}")
        if self._json:
            click.echo(msgspec.json.encode(hunt_output(request, outcome, places)))


def _effort_text(knowledge: Knowledge) -> str:
    return (
        f"{plural(knowledge.runs, 'run')} of {duration_text(knowledge.simulated_s)} in all, in "
        f"{duration_text(knowledge.processor_s)} of processor time"
    )


def hunt_output(request: Request, outcome: HuntResult, places: Sequence[str]) -> HuntOutput:
    """The JSON object of a hunt."""
    from splitbrain.results.hunts import HuntOutput

    knowledge = outcome.own
    return HuntOutput(
        exit=outcome.exit_code,
        seed=request.seed,
        seconds=round(outcome.seconds, 3),
        interrupted=outcome.interrupted,
        runs=knowledge.runs,
        simulated_seconds=knowledge.simulated_s,
        processor_seconds=knowledge.processor_s,
        undecided={reason: tally.runs for reason, tally in knowledge.undecided.items()},
        places={name: tally.runs for name, tally in knowledge.places.items()},
        never_reached=tuple(name for name in places if name not in outcome.total.places),
        findings=tuple(knowledge.findings.values()),
        directory=str(request.directory),
    )


def figures_text(figures: Figures) -> str:
    """The progress of a hunt in one line.

    >>> from splitbrain.campaigns.hunt.execution import Figures
    >>> figures_text(Figures(seconds=75, runs=120, simulated_s=4000, places=31, findings=1))
    '  1:15  120 runs of 1 h 6 min in all, 31 places, 1 finding'
    """
    minutes, seconds = divmod(int(figures.seconds), 60)
    # Real nodes do not report places.
    places = f"{plural(figures.places, 'place')}, " if figures.places else ""
    return (
        f"{minutes:3}:{seconds:02}  {plural(figures.runs, 'run')} of "
        f"{duration_text(figures.simulated_s)} in all, {places}"
        f"{plural(figures.findings, 'finding')}{', shrinking' if figures.followed else ''}"
    )


def finding_text(finding: Finding) -> str:
    """The lines for a finding."""
    if finding.gone:
        return f"\n{finding.cause}: its run no longer fails"
    lines = [f"\n{finding.cause}", finding.sentence]
    if finding.small is not None:
        lines.append(f"shrunk  to {shrunk_text(finding.small)}")
    if finding.failed < finding.tried or finding.spec.substrate != "sim":
        lines.append(f"fails   in {finding.failed} of {plural(finding.tried, 'run')}")
    elif not finding.identical and finding.tried > 1:
        lines.append(
            "note    it failed again with another history: something besides the seed counts"
        )
    if finding.directory:
        lines.append(f"report  {finding.directory}/report.html")
    if finding.test:
        lines.append(f"test    {finding.test}")
    if finding.command:
        lines.append(f"again   {finding.command}")
    if finding.spec.substrate != "sim" and finding.kinds and finding.directory:
        lines.append(f"smaller splitbrain shrink {finding.directory}")
    return "\n".join(lines)
