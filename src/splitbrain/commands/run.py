"""``splitbrain run``: runs one test, or the same test with several seeds."""

from __future__ import annotations

import json
import sys
from collections.abc import Callable, Iterable
from contextlib import nullcontext
from pathlib import Path
from typing import TYPE_CHECKING, Any, NoReturn

import click
import msgspec

from splitbrain.commands import completers
from splitbrain.commands.flags import (
    EXISTING_NODES_FLAGS,
    JSON,
    LOAD,
    STORE,
    VERBOSE,
    setting_option,
)
from splitbrain.commands.help import VERDICT_EXIT_CODES, Command
from splitbrain.commands.kubernetes_context import confirmed_context
from splitbrain.commands.output import (
    LiveLine,
    combined_row,
    error_row,
    exit_with,
    explain,
    print_default_system_note,
    print_finished,
    run_row,
    verdict_counts,
)
from splitbrain.contracts.settings import DEFAULTS, SETTINGS
from splitbrain.env.platforms import LINUX_AND_MACOS
from splitbrain.results.text import plural, visible
from splitbrain.results.verdict_layout import Form

if TYPE_CHECKING:
    from splitbrain.contracts.spec import TestSpec
    from splitbrain.contracts.test import Test
    from splitbrain.runner.catalog import Catalog
    from splitbrain.runner.request import Request


def _test_settings(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add a flag for each setting, except the workload argument and the shared --load."""
    for setting in reversed(list(SETTINGS.values())):
        if setting.name not in ("workload", "load"):
            command = setting_option(setting)(command)
    return command


@click.command(
    "run",
    cls=Command,
    short_help="Run a workload under faults and check its history.",
    platforms=LINUX_AND_MACOS,
    groups={
        "Cluster": ("--system", "--on", "--nodes", "--topology", "--bug", "--option", "--load"),
        "Workload": (
            "--time-limit",
            "--concurrency",
            "--rate",
            "--operations",
            "--seed",
            "--test-count",
        ),
        "Faults": (
            "--nemesis",
            "--nemesis-interval",
            "--sequence",
            "--faults",
            "--skip-unsupported",
        ),
        "Checking": ("--level", "--check", "--stop-on-anomaly"),
        "Existing clusters and hosts": EXISTING_NODES_FLAGS,
        "Output": ("--results-dir", "--verbose", "--json", "--dry-run"),
    },
    exit_codes=VERDICT_EXIT_CODES,
    examples=(
        "splitbrain run register --on sim --nemesis partition,kill --time-limit 20",
        "splitbrain run kv --on sim --nodes 3 --sequence deposed-leader",
        "splitbrain run append --system postgres --nodes 1 --nemesis kill",
        "splitbrain run register --system etcd --nemesis all --option keys=3",
    ),
)
@click.argument("workload", shell_complete=completers.names("workloads"))
@_test_settings
@click.option(
    "--test-count",
    type=click.IntRange(min=1),
    metavar="N",
    default=1,
    show_default=True,
    help="Number of runs, with consecutive seeds.",
)
@click.option(
    "--dry-run",
    is_flag=True,
    help="Print the commands that the test would execute, without running it. If there are "
    "no such commands, as with --on sim, print the test's settings as JSON instead. With "
    "--on kubernetes, print the pods, the permissions and the RBAC.",
)
@STORE
@LOAD
@VERBOSE
@JSON
def command(
    as_json: bool, verbose: bool, store: Path, test_count: int, dry_run: bool, **settings: Any
) -> None:
    """Run a test and check its history.

    splitbrain starts a cluster, runs WORKLOAD against it while injecting faults, checks the
    recorded history, and writes an HTML report. For the available workloads, see 'splitbrain list
    workloads'.

    If WORKLOAD is the path of a run directory, such as store/latest, that run's test is run again
    with the same settings, seed and plugins. Only --seed, --option and --load can change them, for
    example to run the test on another build with --option binaries=DIR.
    """
    from splitbrain.runner.catalog import Parts
    from splitbrain.runner.checking.capacity import capacity_warnings
    from splitbrain.runner.crash_reporter import reporting_crashes
    from splitbrain.runner.request import Request

    is_stored = "/" in settings["workload"]
    stored, catalog = (
        _stored_test(settings, err=as_json or dry_run) if is_stored else (None, None)
    )
    settings["context"] = confirmed_context(settings, is_dry_run=dry_run)
    source_of = click.get_current_context().get_parameter_source
    for name in ("system", "on", "nodes", "time_limit"):  # their defaults depend on the test
        if source_of(name) is click.core.ParameterSource.DEFAULT:
            del settings[name]
    request = Request(
        settings,
        dry_run=dry_run,
        catalog=catalog,
        spec=stored,
        choose_substrate="on" not in settings,
    )
    test = request.test(request.spec.seed)
    if not (as_json or dry_run):
        is_plugin = test.spec.system in request.catalog.plugin_systems
        announce(test.spec, _outside_model(test), is_plugin=is_plugin)
    if stored is None:
        print_default_system_note(request.catalog, test.spec.system, err=as_json or dry_run)
        is_chosen = test.spec.substrate != settings.get("on", DEFAULTS["on"])
        if is_chosen and not test.spec.traits.attaches_to_servers:
            note = f"using --on {test.spec.substrate}, because local does not support this test"
            if test.spec.traits.hides_local_servers:
                note += "; its nodes cannot reach other servers, including those on 127.0.0.1"
            click.echo(f"note    {note}", err=as_json or dry_run)
    omitted = [name for name in request.catalog.sequences if name not in test.spec.sequences]
    if omitted and "all" in settings["sequences"]:
        note = f"these sequences do not apply (name one to see why): {', '.join(omitted)}"
        click.echo(f"note    {note}", err=as_json or dry_run)
    parts = Parts(
        spec=test.spec, workload=test.workload, system=test.system, catalog=request.catalog
    )
    for warning in capacity_warnings(parts, store):
        click.echo(f"warning {warning}", err=True)
    if settings.get("stop_on_anomaly"):
        from splitbrain.runner.checking.follower import late_checkers_note

        if late_note := late_checkers_note(test.workload):
            click.echo(f"note    {late_note}", err=as_json or dry_run)
    if dry_run:
        _print_dry_run(test, as_json=as_json)
        return
    with nullcontext() if test.spec.is_simulated else reporting_crashes(store):
        _run_all(request, test, test_count, store, Form.of(verbose=verbose), as_json=as_json)


def _stored_test(settings: dict[str, Any], *, err: bool) -> tuple[TestSpec, Catalog]:
    """Read the spec and the plugins of the run directory that takes the place of the workload."""
    from splitbrain.results.runs import read_spec
    from splitbrain.results.stored_sweeps import reject_sweep
    from splitbrain.runner.catalog import builtin, load
    from splitbrain.runner.rerun import rerun_spec, stored_plugins

    directory = Path(settings["workload"])
    reject_sweep(directory, "run")
    spec = read_spec(directory / "spec.json")
    source_of = click.get_current_context().get_parameter_source
    for name in sorted(
        settings.keys() - {"workload", "seed", "load", "options", "stop_on_anomaly"}
    ):
        if source_of(name) is click.core.ParameterSource.COMMANDLINE:
            raise click.UsageError(
                f"{SETTINGS[name].flag} cannot be used with the run directory {settings['workload']}, "
                "which has its own settings. To change them, copy the command from the run's report"
            )
    catalog = load(settings["load"] or stored_plugins(directory), builtin())
    spec, notes = rerun_spec(spec, catalog, settings["options"])
    for note in notes:
        click.echo(f"note    {visible(note)}", err=err)
    seed = spec.seed if settings["seed"] is None else settings["seed"]
    return msgspec.structs.replace(spec, seed=seed), catalog


def _print_dry_run(test: Test, *, as_json: bool) -> None:
    """Print the commands that the test would execute, or its spec if there are none."""
    from splitbrain.runner.dry_run import object_store_notes, rehearse

    for note in object_store_notes(test):
        click.echo(f"note    {note}", err=True)
    lines = rehearse(test)
    if as_json and lines is not None:
        click.echo(json.dumps({"spec": msgspec.to_builtins(test.spec), "commands": lines}))
    elif lines is None:
        click.echo(msgspec.json.format(msgspec.json.encode(test.spec)).decode())
    else:
        click.echo("\n".join(lines))


def _outside_model(test: Test) -> list[str]:
    """Name the test's faults that the fault model omits, or allows only at a smaller magnitude."""
    model = test.system.faults(test.spec).kinds
    return [f"{kind} of this magnitude" if kind in model else kind for kind in test.outside]


def announce(spec: TestSpec, outside_model: Iterable[str], *, is_plugin: bool = False) -> None:
    """Print the settings of a test that is about to run.

    Args:
        outside_model: the requested faults that are outside the system's fault model.
        is_plugin: whether a plugin defines the system, so that the user can edit its fault model.
    """
    from splitbrain.results.bands import left_out_lines

    faults = ", ".join(spec.nemesis)
    if spec.schedule:
        faults += f"{' and ' if faults else ''}{len(spec.schedule)} scheduled"
    plan = f"faults: {faults or 'none'}"
    if spec.sequences:
        plan = f"sequences: {', '.join(spec.sequences)}"
    sites = f" ({spec.topology})" if spec.topology else ""
    bugs = f", seeded bug: {', '.join(spec.bugs)}" if spec.bugs else ""
    click.echo(
        f"{spec.workload} on {spec.system} ({spec.substrate}): "
        f"{plural(len(spec.nodes), 'node')}{sites}, "
        f"{plural(spec.concurrency, 'worker')}, {spec.time_limit_s:g} s, "
        f"{plan}{bugs}, seed {spec.seed}"
    )
    if names := sorted(outside_model):
        noun = "fault" if len(names) == 1 else "faults"
        advice = (
            ". The system's faults attribute lists the faults that it must survive "
            "(in a stack, each service's faults argument)"
        )
        click.echo(
            f"note    {spec.system} does not declare that it survives the {noun} "
            f"{', '.join(names)}, so an invalid verdict does not necessarily indicate a bug"
            f"{advice if is_plugin else ''}"
        )
    for line in left_out_lines(spec):
        click.echo(line)


def _run_all(
    request: Request, first_test: Test, count: int, store: Path, form: Form, *, as_json: bool
) -> NoReturn:
    """Run the test with ``count`` consecutive seeds. An error in one run does not stop the others."""
    from splitbrain.env.signals import Signals
    from splitbrain.runner.checking.evaluation import worst_exit
    from splitbrain.runner.run import Abandoned

    signals = Signals(own_process=True)
    codes, rows = [], []
    for seed in range(first_test.spec.seed, first_test.spec.seed + count):
        live = LiveLine(sys.stderr)
        progress = None if as_json else live
        try:
            test = first_test if seed == first_test.spec.seed else request.test(seed)
            finished = request.run(test, store=store, progress=progress, signals=signals)
        except (Exception, SystemExit) as error:
            if count == 1:
                raise
            live.clear()
            message, code = explain(error)
            click.echo(f"splitbrain: seed {seed}: {message}", err=True)
            codes.append(code)
            rows.append(error_row(message, seed=seed))
            if isinstance(error, Abandoned):
                break
            continue
        live.clear()
        codes.append(finished.exit_code)
        rows.append(run_row(finished))
        if not as_json:
            print_finished(finished, form, verbose_flag="--verbose")
        if finished.interrupted:
            break
    if as_json:
        click.echo(json.dumps(rows[0] if count == 1 else combined_row(rows)))
    elif count > 1:
        click.echo(tally(rows, count))
    exit_with(worst_exit(codes))


def tally(rows: list[dict[str, Any]], run_count: int) -> str:
    """Summarize the verdicts of several runs in one line.

    >>> tally([{"verdict": "valid"}, {"verdict": "valid"}, {"verdict": "unknown"}], 4)
    '3 of 4 runs: 2 valid, 1 unknown'
    """
    return f"{len(rows)} of {run_count} runs: {verdict_counts(row['verdict'] for row in rows)}"
