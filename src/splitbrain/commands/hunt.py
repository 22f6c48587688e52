"""``splitbrain hunt``: runs randomized tests, and prints the progress and the verdict."""

from __future__ import annotations

import secrets
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
import msgspec

from splitbrain.commands import completers
from splitbrain.commands.flags import (
    DIRECTORY,
    EXISTING_NODES_FLAGS,
    JOBS,
    JSON,
    LOAD,
    MINUTES,
    SHRINK,
    STORE,
    VERBOSE,
    setting_option,
)
from splitbrain.commands.help import VERDICT_EXIT_CODES, Command
from splitbrain.commands.kubernetes_context import confirmed_context
from splitbrain.commands.output import LiveScreen, exit_with, print_default_system_note
from splitbrain.contracts.settings import SETTINGS, duration_text
from splitbrain.env.platforms import LINUX_AND_MACOS
from splitbrain.errors import RequestError
from splitbrain.results.text import plural

if TYPE_CHECKING:
    from splitbrain.campaigns.hunt.outcomes.findings import HuntTotals
    from splitbrain.campaigns.hunt.request import HuntFigures, HuntRequest, HuntResult
    from splitbrain.results.hunts import Finding, HuntOutput

_EXCLUDED_SETTINGS = ("workload", "seed", "faults", "skip_unsupported", "operations", "load")
"""Settings that a hunt always chooses itself, or that come from shared flags."""
_DRAWN_SETTINGS = ("nodes", "concurrency", "rate", "time_limit", "nemesis", "nemesis_interval")
_DEFAULTS = {
    "on": "netns or local for a system that runs programs, otherwise sim",
    **dict.fromkeys(_DRAWN_SETTINGS, "chosen at random for each run"),
}
"""For the help, the defaults that differ from those of ``splitbrain run``."""
_PROGRESS_S = 60.0
"""How often the progress is printed, unless a terminal can redraw it."""
_TEST_SETTINGS = tuple(
    setting for name, setting in SETTINGS.items() if name not in _EXCLUDED_SETTINGS
)


def _test_settings(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add the test settings as flags without defaults, so that unset flags can be detected."""
    for setting in reversed(_TEST_SETTINGS):
        default = setting.default if setting.default in ((), {}) else None
        text = _DEFAULTS.get(setting.name, setting.default_text)
        optional_setting = msgspec.structs.replace(setting, default=default, default_text=text)
        command = setting_option(optional_setting)(command)
    return command


@click.command(
    "hunt",
    cls=Command,
    short_help="Search for bugs with many short, randomized tests.",
    platforms=LINUX_AND_MACOS,
    groups={
        "Search": ("--minutes", "--seed", "--first", "--shrink", "--known", "--jobs", "--dask"),
        "System under test": ("--system", "--on", "--bug", "--option", "--load"),
        "Test settings for programs": (
            "--nodes", "--topology", "--time-limit", "--concurrency", "--rate", "--nemesis",
            "--nemesis-interval", "--sequence", "--level", "--check", "--stop-on-anomaly",
        ),
        "Existing clusters and hosts": EXISTING_NODES_FLAGS,
        "Output": ("--directory", "--results-dir", "--verbose", "--json"),
    },
    exit_codes={
        0: "No failure was found, apart from known findings.",
        1: "A run failed with a finding that is not known.",
        2: VERDICT_EXIT_CODES[2],
        3: "Clients still failed after the faults were healed, every run was "
            "inconclusive, no completed run had an effective fault, a client crashed, "
            "a failure could not be confirmed, or an earlier finding is neither present nor gone.",
        4: "Runs ended with errors, or the hunt could not run on this system or substrate.",
    },
    examples=(
        "splitbrain hunt --minutes 5",
        "splitbrain hunt --system etcd",
        "splitbrain hunt register --bug ack-on-append --first",
    ),
)  # fmt: skip
@click.argument(
    "workloads",
    nargs=-1,
    metavar="[WORKLOAD ...]",
    shell_complete=completers.names("workloads"),
)
@click.option(
    "--minutes",
    type=MINUTES,
    metavar="MINUTES",
    default=10,
    show_default=True,
    help="Duration of the hunt in wall-clock time, regardless of the number of jobs. "
    "Stopping and checking the last runs takes at most 80 s more, or 140 s on Kubernetes. "
    "Accepts units, as in 90s or 5m.",
)
@setting_option(SETTINGS["seed"])
@click.option("--first", is_flag=True, help="Stop the hunt as soon as it finds a failure.")
@click.option(
    "--directory",
    type=DIRECTORY,
    metavar="DIR",
    help="Directory in which the hunt saves its failures and coverage. A later hunt with the "
    "same directory resumes from the saved state. Default: hunt/ in the results "
    "directory.",
)
@SHRINK
@click.option(
    "--known",
    type=click.Path(path_type=Path, dir_okay=False),
    metavar="FILE",
    help="File of the findings that do not make the hunt fail. 'splitbrain known' writes it. "
    "Default: splitbrain-known.toml, if it exists.",
)
@click.option(
    "--dask",
    metavar="tls://HOST:PORT",
    help="Run the tests on the cluster of this Dask scheduler. Default: on this machine.",
)
@JOBS
@_test_settings
@STORE
@LOAD
@VERBOSE
@JSON
def command(
    workloads: tuple[str, ...],
    as_json: bool,
    verbose: bool,
    dask: str | None,
    jobs: int | None,
    minutes: float,
    seed: int | None,
    first: bool,
    shrink: bool,
    known: Path | None,
    directory: Path | None,
    store: Path,
    **arguments: Any,
) -> None:
    """Search for bugs by running many short, randomized tests.

    Each run gets a random workload, cluster configuration and set of faults, within what the system
    promises to withstand. To use only certain workloads, name them as arguments. When a run fails,
    the hunt writes a report, and searches for the cause and for a smaller test that still fails.

    Any setting or option that you specify stays fixed, except that the first run of each workload
    may be shorter than --time-limit. On real nodes, several clusters run at once
    while the CPUs have room. With --on sim, a Python program runs in the simulator.
    """
    from splitbrain.campaigns.drill.matrix import Catalogs
    from splitbrain.campaigns.hunt.execution import run_hunt
    from splitbrain.campaigns.hunt.planning.chooser import ConfigurationChoice
    from splitbrain.campaigns.hunt.planning.configurations import Target
    from splitbrain.campaigns.hunt.request import HuntRequest
    from splitbrain.campaigns.hunt.workers.tasks import why_slow
    from splitbrain.contracts.settings import DEFAULTS
    from splitbrain.contracts.spec import TestSpec
    from splitbrain.results.findings.known import DEFAULT_FILE, read_known
    from splitbrain.runner.catalog import make_system, reject_foreign_options, with_variant
    from splitbrain.runner.checking.evaluation import worst_exit
    from splitbrain.runner.specify import options_of, with_numeric_durations
    from splitbrain.runner.system_choice import with_implied_settings
    from splitbrain.systems.installation import remembered_versions

    # Planning validates hundreds of configurations, and each may depend on the server's version.
    click.get_current_context().with_resource(remembered_versions())
    arguments["context"] = confirmed_context(arguments)
    catalogs = Catalogs()
    settings = {
        name: value
        for name, value in arguments.items()
        if value not in (None, ()) and value is not False  # keep 0, although 0 == False
    }
    catalog = catalogs.of(arguments["load"])
    settings = with_implied_settings(settings, catalog)
    if "options" in settings:
        given = options_of(settings["options"])
        stored = with_numeric_durations(catalog.stored_options(given), catalog)
        settings["options"] = stored
        if renamed := [name for name in given if "." in name and name not in stored]:
            system = settings.get("system", DEFAULTS["system"])
            spec = TestSpec(workload="", system=system, options=stored, load=catalog.loaded)
            reject_foreign_options(
                renamed, make_system(with_variant(spec, catalog), catalog), catalog
            )
    target = Target(workloads, settings, catalog)
    request = HuntRequest(
        directory=directory or store / "hunt",
        seconds=60 * minutes,
        seed=secrets.randbelow(1_000_000) if seed is None else seed,
        first=first,
        shrink=shrink,
        stop_on_anomaly=arguments["stop_on_anomaly"],
        known=read_known(known or DEFAULT_FILE) if known or DEFAULT_FILE.exists() else (),
    )
    if dask and target.real is not None and target.real.has_existing_nodes:
        raise RequestError(
            "--dask cannot be used with existing servers, containers or SSH hosts, because all "
            "workers would share them. Remove --dask"
        )
    if dask and target.real is not None and target.real.has_running_servers:
        raise RequestError("--dask cannot be used with a Compose file. Remove --dask")
    system = target.configuration(ConfigurationChoice(0)).system
    print_default_system_note(catalog, system, err=True)
    screen = Screen(as_json=as_json, verbose=verbose)
    if target.simulated:
        for reason in why_slow():
            click.echo(f"note: {reason}", err=True)
    if target.real is not None and "on" not in settings:
        click.echo(f"note: testing {system} with --on {target.real.substrate}", err=True)
    for note in (
        *target.omitted_faults(),
        *target.client_notes(),
        *target.traffic_estimates(request.seconds),
    ):
        click.echo(f"note: {note}", err=True)
    outcome = run_hunt(target, request, catalogs, screen, jobs=jobs, dask=dask)
    screen.end(request, outcome, target.places, system)
    exit_with(worst_exit([outcome.exit_code, 4 if outcome.lost_scheduler else 0]))


class Screen(LiveScreen):
    """Prints the progress of a hunt on stderr, and then its verdict."""

    def __init__(self, *, as_json: bool, verbose: bool = False) -> None:
        super().__init__(as_json=as_json, interval_s=_PROGRESS_S)
        self._verbose = verbose
        self._announced: set[str] = set()
        self._seconds = 0.0

    def progress(self, figures: HuntFigures) -> None:
        self._seconds = figures.seconds
        for finding in figures.followed:
            if finding.key not in self._announced:
                self._announced.add(finding.key)
                self.announce(finding)
        self.live.show(figures_text(figures), figures.seconds)

    def announce(self, finding: Finding) -> None:
        """Name a finding before it is reproduced and shrunk."""
        report = f" ({finding.directory}/report.html)" if finding.directory else ""
        self._log(f"found {finding.key}{report}")

    def finding(self, finding: Finding) -> None:
        if finding.merged_into and finding.key in self._announced:
            self._log(f"merged {finding.key} into {finding.merged_into}")

    def _log(self, text: str) -> None:
        self.live.print(f"{_clock(self._seconds)}  {text}")

    def end(
        self,
        request: HuntRequest,
        outcome: HuntResult,
        coverage_points: Sequence[str],
        program: str = "",
    ) -> None:
        """Print the verdict of the whole hunt. ``program`` is the name of the system."""
        from splitbrain.campaigns.hunt.summary.composition import verdict_lines
        from splitbrain.results.json_encoding import encode_json
        from splitbrain.results.verdict_layout import Form

        output = hunt_output(request, outcome, coverage_points, program)
        code = outcome.total.code.get(program)
        lines = verdict_lines(
            request,
            outcome,
            output,
            Form.of(verbose=self._verbose),
            coverage=_coverage(outcome.total, coverage_points, program),
            unmet=code.unmet_conditions if code else (),
        )
        self._print("\n".join(lines))
        if self._json:
            click.echo(encode_json(output))


def _coverage(
    knowledge: HuntTotals, coverage_points: Sequence[str], program: str
) -> dict[str, int]:
    """Return the number of runs that reached each point of a system and of its program's code."""
    reached = {name: tally.runs for name, tally in knowledge.places.items()}
    code = knowledge.code[program].runs if program in knowledge.code else {}
    return {name: reached.get(name, 0) for name in coverage_points} | code


def hunt_output(
    request: HuntRequest, outcome: HuntResult, coverage_points: Sequence[str], program: str = ""
) -> HuntOutput:
    """Return the JSON object for a hunt."""
    from splitbrain.campaigns.hunt.outcomes.findings import harm_of
    from splitbrain.results.hunts import HuntOutput
    from splitbrain.results.provenance import current_build

    knowledge = outcome.own
    findings = [
        msgspec.structs.replace(finding, known=finding.is_open and key in outcome.known)
        for key, finding in knowledge.findings.items()
        if not finding.merged_into
    ]
    return HuntOutput(
        exit=outcome.exit_code,
        seed=request.seed,
        seconds=round(outcome.seconds, 3),
        interrupted=outcome.interrupted,
        runs=knowledge.runs,
        simulated_seconds=knowledge.simulated_s,
        processor_seconds=knowledge.processor_s,
        undecided={reason: tally.runs for reason, tally in knowledge.undecided.items()},
        places={name: tally.runs for name, tally in knowledge.places.items()}
        | {name: runs for name, runs in _coverage(knowledge, (), program).items() if runs},
        never_reached=tuple(
            name
            for name, runs in _coverage(outcome.total, coverage_points, program).items()
            if not runs
        ),
        findings=tuple(sorted(findings, key=harm_of)),
        directory=str(request.directory),
        substrate=outcome.substrate,
        faults=knowledge.faults,
        failovers=knowledge.failovers,
        nondeterminism=outcome.nondeterminism,
        unsupported=outcome.unsupported,
        tried=knowledge.tried,
        sequences=next(iter(knowledge.sequences.values()), {}),
        left_out=outcome.left_out,
        recorded_by=current_build(),
        client_crashes=outcome.client_crashes,
        no_faults=outcome.no_faults,
        unsettled=tuple(finding.key for finding in outcome.unsettled),
    )


def figures_text(figures: HuntFigures) -> str:
    """Format the progress of a hunt as one line. A step takes the place of the less useful counts.

    >>> from splitbrain.campaigns.hunt.request import HuntFigures
    >>> figures_text(HuntFigures(seconds=75, runs=120, simulated_s=4000, places=31, findings=1))
    '  1:15  120 runs (1 h 6 min of test time), 31 coverage points, 1 finding'
    """
    counts = {"coverage point": figures.places, "fault": figures.faults}
    coverage = "".join(f"{plural(count, noun)}, " for noun, count in counts.items() if count)
    effort = f" ({duration_text(figures.simulated_s)} of test time), {coverage}"
    return (
        f"{_clock(figures.seconds)}  {plural(figures.runs, 'run')}"
        f"{', ' if figures.step else effort}{plural(figures.findings, 'finding')}"
        f"{f'; {figures.step}' if figures.step else ''}"
    )


def _clock(elapsed_s: float) -> str:
    minutes, seconds = divmod(int(elapsed_s), 60)
    return f"{minutes:3}:{seconds:02}"
