"""``splitbrain sweep``: repeats a test that consists of commands with a fault at each call."""

from __future__ import annotations

import os
import shlex
import sys
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from functools import partial
from itertools import chain
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from splitbrain.commands.flags import (
    FILE,
    JSON,
    LOAD,
    MINUTES,
    SECONDS,
    STORE,
    VERBOSE,
    join_faults,
)
from splitbrain.commands.help import VERDICT_EXIT_CODES, Command
from splitbrain.commands.output import exit_with, sweep_row
from splitbrain.commands.sweep_display import SweepDisplay
from splitbrain.errors import CannotError, RequestError, SplitbrainError, UnknownName

if TYPE_CHECKING:
    from splitbrain.sweeps.applications.application import SweptApplication
    from splitbrain.sweeps.commands import CommandTest
    from splitbrain.sweeps.execution import Driven, Sweeper

_ARGUMENTS = "splitbrain.sweep.arguments"
_SPLITBRAIN = (sys.executable, "-P", "-m", "splitbrain")
_COUNT = click.IntRange(min=1)
_COMPOSE_FILES = ("compose.yaml", "compose.yml", "docker-compose.yaml", "docker-compose.yml")
_STANDALONE_RECOVERY_S = 0.1
_NOT_REPEATED = (
    *("attempt", "as_json", "verbose", "junit", "minutes", "preload"),
    *("depth", "jobs", "dry_run"),
    *("controls", "compare", "double", "show_values"),
)
_SETTINGS = (
    (
        "--depth",
        click.Choice(["writes", "calls", "full"]),
        "DEPTH",
        (
            "writes: the most damaging faults at each call that may write. calls: every fault at "
            "every call of the test. full: also second faults and the startup. Default: full, "
            "or writes without --check."
        ),
    ),
    (
        "--jobs",
        str,
        "N",
        (
            "Number of attempts that run at once, on copies of the application, or auto to follow "
            "the free CPU and memory. Default: 1."
        ),
    ),
    (
        "--nemesis",
        str,
        "NAMES",
        (
            "Comma-separated faults to inject, all or none. Default: lost-reply, kill, callee-kill, "
            "graceful-stop, error-reply, dropped-request, rejected-request, late-request, pause, "
            "partition, silent-partition, rate-limit, error-500, rejected-500, error-504, "
            "rejected-504, deadlock, serialization-failure, read-only, server-restart, replica-lag, "
            "sqlite-busy and redelivery, and without --check also webhook-redelivery. Add that, "
            "data-loss, power, disk-full or disk-error by name, as in all,power."
        ),
    ),
    (
        "--minutes",
        MINUTES,
        "MINUTES",
        "Time limit for all attempts. If some remain, the verdict is unknown. Default: 60.",
    ),
    (
        "--recovery-s",
        SECONDS,
        "SECONDS",
        (
            "Longest acceptable recovery from a fault. Default: 75 minutes if idle time can be "
            "skipped, and otherwise no bound."
        ),
    ),
    (
        "--quiet-s",
        SECONDS,
        "SECONDS",
        "Time without calls after which the application is assumed to have finished. Default: 1.5.",
    ),
    (
        "--stall-s",
        SECONDS,
        "SECONDS",
        (
            "Duration of a late request, a pause or a partition. Default: 3, but background "
            "work stalls until it has been taken over."
        ),
    ),
    (
        "--ready-s",
        SECONDS,
        "SECONDS",
        (
            "Time that a service or a setup may take to start. The setups and servers of a Compose "
            "project get ten times as long. Default: 60."
        ),
    ),
    (
        "--preemptions",
        _COUNT,
        "N",
        "Maximum number of preemptions in an order of a race. Default: 2.",
    ),
    ("--max-faults", _COUNT, "N", "Maximum number of faults in one attempt. Default: 2."),
    (
        "--occurrences",
        _COUNT,
        "N",
        (
            "Number of identical calls that get every fault, besides the last one. Further writes "
            "get two faults, and further reads get none. Default: 5."
        ),
    ),
)


class _SweepCommand(Command):
    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Keep the arguments, with which the command starts again in its sandbox."""
        ctx.meta[_ARGUMENTS] = list(args)
        return super().parse_args(ctx, args)


class _ComposeFile(click.Path):
    """A Compose file. Its errors explain the difference from ``--compose`` of ``run`` and ``hunt``."""

    def convert(
        self, value: Any, param: click.Parameter | None, ctx: click.Context | None
    ) -> Any:
        from splitbrain.substrates.docker.options import is_project_name

        if os.path.isdir(value):
            paths = [os.path.join(value, name) for name in _COMPOSE_FILES]
            example = next(filter(os.path.isfile, paths), paths[0])
            problem = (
                f"{value!r} is a directory, but a sweep takes a Compose file, as in "
                f"--compose {shlex.quote(example)}"
            )
            self.fail(problem, param, ctx)
        if is_project_name(value) and not os.path.exists(value):
            problem = (
                f"there is no file {value!r}. A sweep takes a Compose file, as in --compose "
                "compose.yaml. Only 'splitbrain run' and 'splitbrain hunt' take the name of a "
                "running project"
            )
            self.fail(problem, param, ctx)
        return super().convert(value, param, ctx)


def _settings(function: Callable[..., Any]) -> Callable[..., Any]:
    for flag, kind, metavar, text in reversed(_SETTINGS):
        option = partial(click.option, flag, type=kind, metavar=metavar, help=text)
        if flag == "--nemesis":  # its synonym, and the name of the setting
            add_option = option("--faults", "faults", multiple=True, callback=join_faults)
        else:
            add_option = option()
        function = add_option(function)
    return function


def _only_command(
    _context: click.Context, parameter: click.Parameter, commands: Sequence[str]
) -> str | None:
    """Reject a second command, because the sweep could pass without running the first."""
    if len(set(commands)) > 1:
        raise click.BadParameter(
            f"a sweep has only one {parameter.name}. Combine the commands in a script"
        )
    return commands[0] if commands else None


@click.command(
    "sweep",
    cls=_SweepCommand,
    short_help="Test an application with a fault at each of its calls.",
    groups={
        "Test": ("--act", "--check", "--prepare", "--attempt"),
        "Application": (
            *("--load", "--system", "--compose"),
            *("--protect", "--setup", "--role", "--passive", "--preload"),
        ),
        "Search": (*(flag for flag, *_ in _SETTINGS), "--exclude", "--startup", "--dry-run"),
        "Leads and controls": (
            "--compare",
            "--double",
            "--dismiss",
            "--show-values",
            "--controls",
            "--fail-on",
        ),
        "Sandbox": ("--writable", "--no-sandbox"),
        "Output": ("--junit", "--results-dir", "--verbose", "--json"),
    },
    exit_codes={
        **VERDICT_EXIT_CODES,
        0: "Valid: the check passed in every attempt. Also the result of a dry run.",
        1: "Invalid: the check failed, and failed again when the attempt was repeated.",
    },
    examples=(
        "splitbrain sweep --load shop.py --act 'curl -fsX PUT {web}/orders/1'",
        "splitbrain sweep --load shop.py --act './buy {web}' --check './audit {db}'",
        "splitbrain sweep --act './sync src {data}' --check 'diff -r src {data}'",
    ),
)
@click.option(
    "--act",
    "actions",
    multiple=True,
    required=True,
    metavar="COMMAND",
    help="The user's action. It runs without a shell, and {web} stands for the URL of the service web. "
    "{python} is the interpreter that runs splitbrain. "
    "A command that keeps its files in {data} needs no service: it is killed at each change, and run "
    "again. Repeat the flag to race several actions.",
)
@click.option(
    "--prepare",
    "preparation",
    multiple=True,
    callback=_only_command,
    metavar="COMMAND",
    help="A command that runs before the action in each attempt, without faults, for example to fill "
    "{data}. Default: none.",
)
@click.option(
    "--check",
    multiple=True,
    callback=_only_command,
    metavar="COMMAND",
    help="A command that exits with 0 if the application's state is correct. Its variable "
    "SPLITBRAIN_ACT is ok, or unknown if the action failed after a fault. Default: none; the sweep "
    "then lists leads, and its verdict is unknown.",
)
@LOAD
@click.option(
    "--system",
    metavar="NAME",
    help="The stack to test. Default: the only one that the plugins define.",
)
@click.option(
    "--compose",
    multiple=True,
    type=_ComposeFile(exists=True, dir_okay=False),
    metavar="FILE",
    help="Test a private copy of this Compose project instead of a stack. Repeat the flag for "
    "override files.",
)
@click.option(
    "--protect",
    multiple=True,
    metavar="SERVICE",
    help="A Compose service whose calls get no faults, such as a mock. Repeatable.",
)
@click.option(
    "--setup",
    multiple=True,
    metavar="SERVICE",
    help="A Compose service that runs once and exits, such as a migration. Repeatable. This is "
    "implied if another service depends on its completion.",
)
@click.option(
    "--role",
    "roles",
    multiple=True,
    metavar="SERVICE=ROLE",
    help="Declare a Compose service a program, a server or a setup. The calls of a declared server "
    "get no faults. Repeatable. Default: the role follows from what the service runs.",
)
@click.option(
    "--passive",
    multiple=True,
    metavar="SERVICE",
    help="A Compose service that works only while it handles a request, so that the sweep does not "
    "wait for its silence. Repeatable.",
)
@_settings
@click.option(
    "--exclude",
    multiple=True,
    metavar="PATTERN",
    help="Calls that get no faults, such as 'web->metrics' or 'POST /v1/traces'. The only wildcard "
    "is *. The verdict counts these calls. A link to an address, such as 'web->10.0.0.7:443', may "
    "leave the sandbox. Repeatable.",
)
@click.option(
    "--startup/--no-startup",
    default=None,
    help="Whether the calls with which programs start get faults. Default: yes.",
)
@click.option(
    "--preload/--no-preload",
    default=None,
    help="Whether Python programs start from a process that has already imported their libraries. "
    "Default: yes.",
)
@click.option(
    "--compare/--no-compare",
    default=None,
    help="Whether the data after each attempt is compared with that after an attempt without "
    "faults. The differences are listed as leads. Default: yes.",
)
@click.option(
    "--double/--no-double",
    default=None,
    help="Whether the action is also submitted twice: in a row, racing with itself, and around a "
    "server's restart. Default: yes.",
)
@click.option(
    "--dismiss",
    multiple=True,
    metavar="PATTERN",
    help="A table, column, key or file whose differences are not leads, such as 'db:sessions' or "
    "'jobs.attempts'. The only wildcard is *. Repeatable.",
)
@click.option(
    "--show-values",
    is_flag=True,
    default=None,
    help="Show all values in leads, including those that may be private. The report then has them.",
)
@click.option(
    "--controls/--no-controls",
    default=None,
    help="Whether a passing sweep causes real damage, to show what the check notices. Default: yes.",
)
@click.option(
    "--fail-on",
    multiple=True,
    metavar="NAMES",
    help="Comma-separated doubts that fail the sweep: leads, and blind-check for a check that "
    "notices no damage. Default: none.",
)
@click.option(
    "--attempt",
    "attempt",
    multiple=True,
    metavar="STEP",
    help="Make only this attempt, as printed by a failing sweep. Repeat the flag for each step.",
)
@click.option(
    "--dry-run",
    is_flag=True,
    help="Stop after the recordings, and print the number of attempts and the projected time.",
)
@click.option(
    "--writable",
    multiple=True,
    metavar="PATH",
    help="A file or directory that the test may really change. The only wildcard is *. Repeatable.",
)
@click.option(
    "--no-sandbox",
    is_flag=True,
    help="Let the test change all of your files, and reach all of your servers.",
)
@click.option(
    "--junit", type=FILE, help="Write the results to this file as JUnit XML. Default: no file."
)
@STORE
@VERBOSE
@JSON
@click.pass_context
def command(
    ctx: click.Context,
    /,
    actions: tuple[str, ...],
    check: str | None,
    preparation: str | None,
    load: tuple[str, ...],
    system: str | None,
    compose: tuple[str, ...],
    protect: tuple[str, ...],
    setup: tuple[str, ...],
    roles: tuple[str, ...],
    passive: tuple[str, ...],
    attempt: tuple[str, ...],
    dry_run: bool,
    writable: tuple[str, ...],
    no_sandbox: bool,
    junit: Path | None,
    store: Path,
    verbose: bool,
    as_json: bool,
    **settings: Any,
) -> None:
    """Record the calls between an application's services, then repeat the test with a fault at each.

    Each attempt resets the servers' data, restarts the application and runs the action. The check
    must then pass once the faults have ended and the application is quiet. With or without a
    check, the sweep lists as leads the states that differ from the legitimate ones.

    Durations accept units, as in 500ms, 90s or 5m.
    """
    from splitbrain.substrates.sandbox import inside

    if not (no_sandbox or inside.current().is_confined):
        from splitbrain.substrates.sandbox.launch import run_in_sandbox
        from splitbrain.sweeps.permissions import permissions_of

        permissions = permissions_of(
            settings["exclude"], writable, has_containers=bool(compose)
        )
        exit_with(run_in_sandbox([*_SPLITBRAIN, "sweep", *ctx.meta[_ARGUMENTS]], permissions))

    from splitbrain.results.verdict_layout import Form
    from splitbrain.runner.checking.evaluation import EXIT_CODES
    from splitbrain.sweeps.calls import AttemptSchedule
    from splitbrain.sweeps.commands import CommandTest
    from splitbrain.sweeps.execution import Sweeper
    from splitbrain.sweeps.parallel.copies import (
        CopyCommand,
        CopySweeper,
        take_connection,
    )
    from splitbrain.sweeps.settings import SweepSettings
    from splitbrain.sweeps.verdicts.reasons import DRY_RUN

    connection = take_connection()
    argv = [sys.executable, "-P", "-m", *shlex.split(_repeat_command(ctx, ()))]
    copy_command = CopyCommand(argv, Path.cwd(), dict(os.environ))  # before plugins change them
    test = CommandTest(actions, check, preparation)
    given = {key: value for key, value in settings.items() if value is not None}
    if check is None:
        given = _without_check(given)
    if _is_standalone(test, load, system, compose):  # no service can repair anything later
        given.setdefault("recovery_s", _STANDALONE_RECOVERY_S)
    chosen = SweepSettings.of(given)
    application = _application(
        test, load, system, compose, protect, setup, roles, passive, chosen.ready_s
    )
    if connection is not None:
        with (
            suppress(KeyboardInterrupt, EOFError),
            CopySweeper(connection, application) as copy,
        ):
            _run(copy, test)
        return
    with closing(SweepDisplay()) as display:
        sweeper = Sweeper(
            " | ".join(actions),
            application,
            chosen,
            store=store,
            only=AttemptSchedule.parse(attempt) if attempt else None,
            repeat=lambda texts: _repeat_command(ctx, texts),
            copy_command=copy_command,
            display=display,
            is_dry_run=dry_run,
            kills_client=test.has_one_action,
            has_check=check is not None,
            form=Form.of(verbose=verbose),
        )
        try:
            with sweeper:
                _run(sweeper, test)
        except KeyboardInterrupt:
            if sweeper.directory is None:
                raise
    _print(sweeper, junit, as_json=as_json)
    if sweeper.record.reason != DRY_RUN:
        exit_with(EXIT_CODES[sweeper.record.verdict or "unknown"])


def _without_check(given: dict[str, Any]) -> dict[str, Any]:
    """Add the defaults of a first sweep, which should end within minutes."""
    if given.get("compare") is False:
        raise RequestError("--no-compare requires --check, or else nothing would be tested")
    for doubt in ("blind-check", "double"):
        if any(doubt in names for names in given["fail_on"]):
            raise RequestError(f"--fail-on {doubt} requires --check")
    defaults = {"depth": "writes"}
    if not (given.keys() & {"nemesis", "faults"}):
        defaults["nemesis"] = "all,webhook-redelivery"
    return defaults | given


def _is_standalone(
    test: CommandTest, load: Sequence[str], system: str | None, compose: Sequence[str]
) -> bool:
    return "data" in test.placeholders and not (load or system or compose)


def _application(
    test: CommandTest,
    load: Sequence[str],
    system: str | None,
    compose: Sequence[str],
    protect: Sequence[str],
    setup: Sequence[str],
    roles: Sequence[str],
    passive: Sequence[str],
    ready_s: float | None,
) -> SweptApplication:
    if not compose:
        flags = {"--protect": protect, "--setup": setup, "--role": roles, "--passive": passive}
        for flag, values in flags.items():
            if values:
                raise RequestError(f"{flag} requires --compose")
        if _is_standalone(test, load, system, compose):
            from splitbrain.sweeps.applications.standalone import StandaloneApplication

            return StandaloneApplication()
        return _stack_application(test, load, system, ready_s)
    if load or system:
        raise RequestError("--compose cannot be combined with --load or --system")
    from splitbrain.sweeps.applications.compose import ComposeApplication

    declared: dict[str, str] = {}
    for text in roles:
        service, separator, role = text.partition("=")
        if not separator:
            raise RequestError(
                f"--role takes SERVICE=ROLE, such as db=server, and not {text!r}"
            )
        if declared.setdefault(service, role) != role:
            raise RequestError(
                f"--role gives {service} two roles: {declared[service]} and {role}"
            )
    return ComposeApplication(
        compose, protect=protect, setup=setup, roles=declared, passive=passive, ready_s=ready_s
    )


def _stack_application(
    test: CommandTest, load: Sequence[str], system: str | None, ready_s: float | None
) -> SweptApplication:
    from splitbrain.runner import catalog as catalogs
    from splitbrain.sweeps.applications.stack import StackApplication
    from splitbrain.sweeps.commands import PYTHON
    from splitbrain.systems.stack.definition import Stack
    from splitbrain.systems.stack.templates import placeholders

    catalog = catalogs.load(load, catalogs.builtin())
    systems = {name: catalog.systems[name] for name in sorted(catalog.plugin_systems)}
    stacks = {name: entry for name, entry in systems.items() if isinstance(entry, Stack)}
    if not stacks:
        raise RequestError(
            'no stack was found. Define SYSTEMS = {"shop": splitbrain.Stack(...)} in a file, and '
            "pass it with --load, or pass a Compose file with --compose. To sweep a command "
            "without services, let it keep its files in {data}"
        )
    if system is None and len(stacks) > 1:
        raise RequestError(f"choose a stack with --system: {', '.join(stacks)}")
    name = system or next(iter(stacks))
    if name not in stacks:
        raise UnknownName("stack", name, stacks)
    stack = stacks[name]
    variables = (str(text) for text in stack.env.values())
    shared = {each for text in variables for each in placeholders(text) if each != "data"}
    has_data = any(each.rpartition(".")[2] == "data" for each in test.placeholders | shared)
    application = StackApplication(
        stack, catalog, name, ready_s=ready_s, has_action_data=has_data
    )
    services = application.services
    known = {"data", PYTHON, *services, *chain(*services.values())}
    for placeholder in sorted(test.placeholders):  # before any server starts
        if (service := placeholder.partition(".")[0]) not in known:
            raise UnknownName("service", service, services)
    return application


def _run(driven: Driven, test: CommandTest) -> None:
    while driven.advance():
        try:
            driven.end(_failure_of(test, driven))
        except CannotError as error:
            if not driven.excuse(error):
                raise


def _failure_of(test: CommandTest, driven: Driven) -> BaseException | None:
    from splitbrain.sweeps.attempts.deadline import AttemptEnded

    sweep = driven.begin()
    try:
        test(sweep, driven.label)
    except SplitbrainError:
        raise
    except (Exception, AttemptEnded) as error:  # noqa: BLE001 - the result of the attempt
        return error
    return None


def _repeat_command(ctx: click.Context, texts: Sequence[str]) -> str:
    words = ["splitbrain", "sweep"]
    for parameter in ctx.command.params:
        name = parameter.name or ""
        is_given = ctx.get_parameter_source(name) is click.core.ParameterSource.COMMANDLINE
        if is_given and name not in _NOT_REPEATED:
            given = ctx.params[name]
            values = given if isinstance(given, tuple) else [given]
            for value in values:
                if isinstance(value, bool):
                    words.append((parameter.opts if value else parameter.secondary_opts)[0])
                else:
                    words += [parameter.opts[0], str(value)]
    for text in texts:
        words += ["--attempt", text]
    return shlex.join(words)


def _print(sweeper: Sweeper, junit: Path | None, *, as_json: bool) -> None:
    from splitbrain.results.json_encoding import encode_json
    from splitbrain.results.sweep_junit import write_junit
    from splitbrain.sweeps.permissions import permit_report

    assert sweeper.directory is not None
    if as_json:
        click.echo(encode_json(sweep_row(sweeper.record, sweeper.directory)))
    else:
        click.echo(sweeper.text)
    if junit is not None:
        permit_report(junit)
        write_junit(junit, sweeper.record, sweeper.directory)
