"""``splitbrain hunt``: runs randomized tests, and prints the progress and the findings."""

from __future__ import annotations

import secrets
import shlex
from collections.abc import Callable, Hashable, Sequence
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
    setting_option,
)
from splitbrain.commands.help import VERDICT_EXIT_CODES, Command
from splitbrain.commands.kubernetes_context import confirmed_context
from splitbrain.commands.output import (
    LiveScreen,
    exit_with,
    print_default_system_note,
    shrunk_text,
)
from splitbrain.contracts.settings import SETTINGS, duration_text
from splitbrain.env.platforms import LINUX_AND_MACOS
from splitbrain.errors import RequestError
from splitbrain.results.text import plural

if TYPE_CHECKING:
    from splitbrain.campaigns.hunt.outcomes.findings import HuntTotals
    from splitbrain.campaigns.hunt.request import HuntFigures, HuntRequest, HuntResult
    from splitbrain.contracts.spec import TestSpec
    from splitbrain.results.hunts import Finding, HuntOutput

_EXCLUDED_SETTINGS = ("workload", "seed", "faults", "skip_unsupported", "operations", "load")
"""Settings that a hunt always chooses itself, or that come from shared flags."""
_DRAWN_SETTINGS = ("nodes", "concurrency", "rate", "time_limit", "nemesis", "nemesis_interval")
_DEFAULTS = {
    "on": "netns or local for a system that runs programs, otherwise sim",
    **dict.fromkeys(_DRAWN_SETTINGS, "chosen at random for each run"),
}
"""For the help, the defaults that differ from those of ``splitbrain run``."""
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
        "Search": ("--minutes", "--seed", "--first", "--shrink", "--jobs", "--dask"),
        "System under test": ("--system", "--on", "--bug", "--option", "--load"),
        "Test settings for programs": (
            "--nodes", "--topology", "--time-limit", "--concurrency", "--rate", "--nemesis",
            "--nemesis-interval", "--sequence", "--level", "--check", "--stop-on-anomaly",
        ),
        "Existing clusters and hosts": EXISTING_NODES_FLAGS,
        "Output": ("--directory", "--results-dir", "--json"),
    },
    exit_codes={
        0: "No failure was found.",
        1: "A run failed.",
        2: VERDICT_EXIT_CODES[2],
        3: "Clients still failed after the faults were healed, every run was "
            "inconclusive, no completed run had an effective fault, a client crashed, "
            "or a failure could not be confirmed.",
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
    "--dask",
    metavar="tls://HOST:PORT",
    help="Run the tests on the cluster of this Dask scheduler. Default: on this machine.",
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
    """Search for bugs by running many short, randomized tests.

    Each run gets a random workload, cluster configuration and set of faults, within what the system
    promises to withstand. To use only certain workloads, name them as arguments. When a run fails,
    the hunt reduces it to a smaller test that still fails, and writes a report.

    Any setting or option that you specify stays fixed, except that the first run of each workload
    may be shorter than --time-limit. On real nodes, several clusters run at once
    while the CPUs have room. With --on sim, a Python program runs in the simulator. A simulated hunt
    of minitikv accepts only --bug, --option and --load.
    """
    from splitbrain.campaigns.drill.matrix import Catalogs
    from splitbrain.campaigns.hunt.execution import run_hunt
    from splitbrain.campaigns.hunt.planning.chooser import ConfigurationChoice
    from splitbrain.campaigns.hunt.planning.configurations import Target
    from splitbrain.campaigns.hunt.request import HuntRequest
    from splitbrain.campaigns.hunt.workers.tasks import command_of, why_slow
    from splitbrain.contracts.settings import DEFAULTS
    from splitbrain.contracts.spec import TestSpec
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
    screen = Screen(as_json=as_json, command_of=lambda spec: command_of(spec, catalogs))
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
    if target.real is not None and not (outcome.own.runs or outcome.interrupted):
        screen.complain("no run finished within the time limit. Raise --minutes")
    if outcome.unsupported:
        screen.complain(f"the hunt stopped early: {outcome.unsupported}")
    if outcome.lost_scheduler:
        screen.complain(
            f"the hunt ended early, because the connection to the Dask scheduler {dask} was "
            "lost"
        )
    exit_with(worst_exit([outcome.exit_code, 4 if outcome.lost_scheduler else 0]))


class Screen(LiveScreen):
    """Prints the progress and the findings of a hunt."""

    def __init__(
        self, *, as_json: bool, command_of: Callable[[TestSpec], str] = lambda _: ""
    ) -> None:
        super().__init__(as_json=as_json)
        self._command_of = command_of
        self._groups: set[Hashable] = set()
        self._announced: dict[str, Finding] = {}

    def progress(self, figures: HuntFigures) -> None:
        for finding in figures.followed:
            if finding.key not in self._announced:
                self._announced[finding.key] = finding
                self.announce(finding)
        self.live.show(figures_text(figures), figures.seconds)

    def announce(self, finding: Finding) -> None:
        """Print a finding before it is reproduced and shrunk."""
        from splitbrain.campaigns.hunt.outcomes.findings import group_of

        self._groups.add(group_of(finding))
        lines = (f"\n{finding.title}", finding.sentence, *finding.details, *_evidence(finding))
        self._print("\n".join((*lines, "the hunt will try to reproduce this failure ...")))

    def finding(self, finding: Finding) -> None:
        """Print a finding. On real nodes, a known anomaly in another workload gets two lines."""
        from splitbrain.campaigns.hunt.outcomes.findings import group_of

        is_known = not finding.spec.is_simulated and group_of(finding) in self._groups
        if announced := self._announced.get(finding.key):
            self._print(finding_text(finding, announced))
        elif is_known and finding.directory and not (finding.gone or finding.test):
            self._print(f"\n{finding.title}: the same kind of failure as an earlier finding")
            self._print(f"report  {finding.directory}/report.html")
        else:
            self._print(finding_text(finding))
        if not finding.gone:
            self._groups.add(group_of(finding))

    def end(
        self,
        request: HuntRequest,
        outcome: HuntResult,
        coverage_points: Sequence[str],
        program: str = "",
    ) -> None:
        """Print the summary of the whole hunt. ``program`` is the name of the system."""
        from splitbrain.campaigns.hunt.outcomes.findings import by_cause
        from splitbrain.results.hunt_text import (
            client_crash_lines,
            finding_lines,
            tried_lines,
            undecided_lines,
            unmet_lines,
            unreached_lines,
            untested_lines,
        )
        from splitbrain.results.json_encoding import encode_json

        knowledge = outcome.own
        groups = by_cause(outcome.findings)
        output = hunt_output(request, outcome, coverage_points, program)
        if knowledge.findings:
            self._print("")
        self._print(f"{_effort_text(knowledge)}: {plural(len(groups), 'finding')}")
        for line in (
            *finding_lines(groups),
            *untested_lines(output),
            *unreached_lines(output),
            *client_crash_lines(output),
        ):
            self._print(line)
        for reason, tally in knowledge.undecided.items():
            example = "".join(map(self._command_of, tally.configurations[-1:]))
            self._print("\n".join(undecided_lines(reason, tally.runs, example)))
        if runs := _coverage(outcome.total, coverage_points, program):
            reached = sum(map(bool, runs.values()))
            self._print(f"coverage   {reached} of {len(runs)} coverage points reached so far")
        if code := outcome.total.code.get(program):
            for line in unmet_lines(code.unmet_conditions):
                self._print(line)
        if outcome.nondeterminism:
            self._print(f"warning    {outcome.nondeterminism.splitlines()[0]}")
        for line in tried_lines(output):
            self._print(line)
        if outcome.total.runs > knowledge.runs:
            self._print(f"all hunts  {_effort_text(outcome.total)}")
        if outcome.page is not None:
            self._print(f"page       {outcome.page}")
        self._print(f"directory  {request.directory}, seed {request.seed}")
        if self._json:
            click.echo(encode_json(output))


def _coverage(
    knowledge: HuntTotals, coverage_points: Sequence[str], program: str
) -> dict[str, int]:
    """Return the number of runs that reached each point of a system and of its program's code."""
    reached = {name: tally.runs for name, tally in knowledge.places.items()}
    code = knowledge.code[program].runs if program in knowledge.code else {}
    return {name: reached.get(name, 0) for name in coverage_points} | code


def _effort_text(knowledge: HuntTotals) -> str:
    return (
        f"{plural(knowledge.runs, 'run')} ({duration_text(knowledge.simulated_s)} of test "
        f"time, {duration_text(knowledge.processor_s)} of CPU time)"
    )


def hunt_output(
    request: HuntRequest, outcome: HuntResult, coverage_points: Sequence[str], program: str = ""
) -> HuntOutput:
    """Return the JSON object for a hunt."""
    from splitbrain.campaigns.hunt.outcomes.findings import harm_of
    from splitbrain.results.hunts import HuntOutput
    from splitbrain.results.provenance import current_build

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
        places={name: tally.runs for name, tally in knowledge.places.items()}
        | {name: runs for name, runs in _coverage(knowledge, (), program).items() if runs},
        never_reached=tuple(
            name
            for name, runs in _coverage(outcome.total, coverage_points, program).items()
            if not runs
        ),
        findings=tuple(sorted(knowledge.findings.values(), key=harm_of)),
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
    )


def figures_text(figures: HuntFigures) -> str:
    """Format the progress of a hunt as one line. A step takes the place of the less useful counts.

    >>> from splitbrain.campaigns.hunt.request import HuntFigures
    >>> figures_text(HuntFigures(seconds=75, runs=120, simulated_s=4000, places=31, findings=1))
    '  1:15  120 runs (1 h 6 min of test time), 31 coverage points, 1 finding'
    """
    minutes, seconds = divmod(int(figures.seconds), 60)
    counts = {"coverage point": figures.places, "fault": figures.faults}
    coverage = "".join(f"{plural(count, noun)}, " for noun, count in counts.items() if count)
    effort = f" ({duration_text(figures.simulated_s)} of test time), {coverage}"
    return (
        f"{minutes:3}:{seconds:02}  {plural(figures.runs, 'run')}"
        f"{', ' if figures.step else effort}{plural(figures.findings, 'finding')}"
        f"{f'; {figures.step}' if figures.step else ''}"
    )


def finding_text(finding: Finding, announced: Finding | None = None) -> str:
    """Format a finding as its verdict, unless that was ``announced``, and how to reproduce it."""
    if finding.gone:
        return f"\n{finding.title}: no longer reproduces"
    lines = [f"\n{finding.title}{' (continued)' if announced else ''}"]
    verdict = (finding.sentence, *finding.details)
    if announced is None or verdict != (announced.sentence, *announced.details):
        lines += verdict
    if finding.small is not None:
        lines.append(f"shrunk  to {shrunk_text(finding.small)}")
    if finding.confirmation:
        lines.append(f"note    {finding.confirmation}")
    if finding.failed < finding.tried or (not finding.spec.is_simulated and finding.tried > 1):
        lines.append(f"fails   in {finding.failed} of {plural(finding.tried, 'run')}")
    elif not finding.identical and finding.tried > 1:
        lines.append(
            "note    the rerun failed with a different history, so the test is not "
            "deterministic"
        )
    lines += _evidence(finding)
    if (
        not finding.spec.is_simulated
        and finding.kinds
        and finding.directory
        and not finding.test
    ):
        words = ["splitbrain", "shrink", finding.directory]
        if finding.kind_id and finding.kinds != (finding.kind,):
            words += ["--kind", finding.kind]
        lines.append(f"shrink  {shlex.join(words)}")
    return "\n".join(lines)


def _evidence(finding: Finding) -> list[str]:
    """List the files of a finding, and the command that repeats it."""
    from splitbrain.results.merged_log import merged_log_of

    rows = {
        "report": finding.directory and f"{finding.directory}/report.html",
        "logs": merged_log_of(finding.directory),
        "test": finding.test,
        "repeat": finding.short_command,
    }
    return [f"{label:8}{value}" for label, value in rows.items() if value]
