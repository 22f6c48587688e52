"""``--splitbrain-sweep``, before any ``conftest.py`` or test is loaded.

The process that the user has started reads the options, and runs this module in a sandbox. There,
the sweep starts a second session (``suite_session``), once its servers are ready for the plugins.
"""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

import pytest

from splitbrain.env.platforms import require_platform
from splitbrain.errors import CannotError, RequestError, SplitbrainError, report_unexpected
from splitbrain.masking import mask

if TYPE_CHECKING:
    from splitbrain.sweeps.suite.changes import Changes

_BOOTSTRAP: Final = (
    "import json, sys; sys.path[:] = json.loads(sys.argv.pop(1)); "
    f"import {__name__} as suite; sys.exit(suite.main())"
)
_MINUTES: Final = 10.0
_INAPPLICABLE: Final = {
    "splitbrain_on": "--splitbrain-on",
    "splitbrain_seed": "--splitbrain-seed",
    "splitbrain_jobs": "--splitbrain-jobs",
    "splitbrain_dry_run": "--splitbrain-dry-run",
    "collectonly": "--collect-only",
    "setuponly": "--setup-only",
    "setupplan": "--setup-plan",
}


class _Arguments(NamedTuple):
    """What the sweep needs of pytest's options. ``SuiteRequest`` describes them."""

    servers: str
    servers_directory: str
    migration: str
    root: str
    argv: list[str]
    configuration: list[str]
    store: str
    minutes: float
    is_writes_only: bool
    only: list[str]
    shard: str
    diff: str | None
    resumes: bool
    junit: str
    is_verbose: bool


def run_suite_sweep(config: pytest.Config, store: Path) -> int:
    """Print the verdict, and return splitbrain's exit code."""
    return _reporting_errors(lambda: _launch(config, store))


def _reporting_errors(function: Callable[[], int]) -> int:
    try:
        require_platform("sweeping an application")
        return function()
    except SplitbrainError as error:
        sys.stderr.write(f"splitbrain: {mask(error.with_notes)}\n")
        return error.exit_code
    except Exception as error:  # noqa: BLE001 - Python's own exit code would mean "invalid"
        sys.stderr.write(f"splitbrain: {report_unexpected(error)}\n")
        return CannotError.exit_code


def _servers_and_directory(config: pytest.Config) -> tuple[str, Path]:
    """Return the list of servers, and the directory to which its paths are relative."""
    if text := config.known_args_namespace.splitbrain_sweep:
        return text, Path()
    if text := config.getini("splitbrain_sweep"):
        return text, config.inipath.parent if config.inipath else Path()
    raise RequestError(
        "name the servers that the tests need, as in --splitbrain-sweep=redis,postgres, or set "
        "splitbrain_sweep in pytest's configuration"
    )


def _launch(config: pytest.Config, store: Path) -> int:
    from splitbrain.pytest_plugin.sandbox import permissions_for
    from splitbrain.pytest_plugin.second_session import arguments_of, session_argv
    from splitbrain.substrates.sandbox.launch import run_in_sandbox
    from splitbrain.sweeps.observing.exclusions import Exclusions
    from splitbrain.sweeps.replay import split_configuration
    from splitbrain.sweeps.suite.project import root_of

    options = config.known_args_namespace
    for name, flag in _INAPPLICABLE.items():
        if getattr(options, name, None):
            raise RequestError(f"{flag} does not apply to --splitbrain-sweep. Remove it")
    if options.splitbrain_repeat != 1:
        raise RequestError(
            "--splitbrain-repeat does not apply to --splitbrain-sweep. Remove it"
        )
    if options.splitbrain_depth == "full":
        raise RequestError("--splitbrain-sweep has only the depths writes and calls")
    is_partial = options.splitbrain_shard or options.splitbrain_diff is not None
    if options.splitbrain_attempt and (is_partial or options.splitbrain_resume):
        raise RequestError(
            "--splitbrain-attempt selects one call site, so it cannot be combined with "
            "--splitbrain-diff, --splitbrain-shard or --splitbrain-resume"
        )
    if options.splitbrain_no_sandbox:
        raise RequestError(
            "--splitbrain-sweep needs the sandbox, which leads the tests to its servers instead of "
            "yours. Remove --splitbrain-no-sandbox"
        )
    for pattern in options.splitbrain_exclude or ():
        if not Exclusions([pattern]).links():
            raise RequestError(
                f"--splitbrain-sweep cannot exclude single calls, such as {pattern!r}. Pass a link to "
                "an outside address, as in 'client->10.0.0.7:443'"
            )
    servers, servers_directory = _servers_and_directory(config)
    configuration, _ = split_configuration(arguments_of(config))
    is_below = store.is_relative_to(config.invocation_params.dir)
    arguments = _Arguments(
        servers=servers,
        servers_directory=str(servers_directory),
        migration=options.splitbrain_migrate or config.getini("splitbrain_migrate"),
        root=str(root_of(config.rootpath)),
        argv=session_argv(arguments_of(config)),
        configuration=[*configuration, f"--splitbrain-sweep={options.splitbrain_sweep}"],
        store=os.path.relpath(store) if is_below else str(store),
        minutes=_MINUTES if options.splitbrain_minutes is None else options.splitbrain_minutes,
        is_writes_only=options.splitbrain_depth == "writes",
        only=options.splitbrain_attempt or [],
        shard="1/1" if options.splitbrain_shard is None else options.splitbrain_shard,
        diff=options.splitbrain_diff,
        resumes=options.splitbrain_resume,
        junit=os.path.expanduser(os.path.expandvars(getattr(options, "xmlpath", None) or "")),
        is_verbose=getattr(options, "verbose", 0) > 0,
    )
    has_containers = servers.strip().lower().endswith((".yaml", ".yml"))
    argv = [sys.executable, "-c", _BOOTSTRAP, json.dumps(sys.path), json.dumps(arguments)]
    return run_in_sandbox(argv, permissions_for(config, has_containers=has_containers))


def main() -> int:
    """Run the sweep, in the sandbox."""
    return _reporting_errors(lambda: _sweep(_Arguments(*json.loads(sys.argv[1]))))


def _version_and_changes(arguments: _Arguments) -> tuple[str, Changes | None]:
    """Only ``--splitbrain-diff`` and ``--splitbrain-resume`` require a repository."""
    from splitbrain.sweeps.suite.changes import Changes
    from splitbrain.sweeps.suite.repository import Repository

    repository = Repository(Path(arguments.root))
    if arguments.diff is not None:
        try:
            base = repository.merge_base(arguments.diff)
        except RequestError as error:
            raise RequestError(
                f"--splitbrain-diff found no common ancestor of {arguments.diff!r} and HEAD: {error}. "
                "In CI, fetch the history of both, as with fetch-depth: 0"
            ) from error
        changes = Changes(repository.root, repository.old_contents(base))
        return f"{repository.digest()} {base}", changes
    try:
        return repository.digest(), None
    except RequestError as error:
        if not arguments.resumes:
            return "", None
        raise RequestError(
            f"--splitbrain-resume needs Git to detect changes to the code, but {error}"
        ) from error


def _sweep(arguments: _Arguments) -> int:
    from splitbrain.commands.sweep_display import SweepDisplay
    from splitbrain.contracts.settings import shard_of
    from splitbrain.results.findings.known import DEFAULT_FILE, read_known
    from splitbrain.results.verdict_layout import Form
    from splitbrain.runner.checking.evaluation import EXIT_CODES
    from splitbrain.sweeps.parallel.copies import CopyCommand
    from splitbrain.sweeps.settings import SweepSettings
    from splitbrain.sweeps.suite.execution import SuiteRequest, SuiteSweep
    from splitbrain.sweeps.suite.migration import Migration
    from splitbrain.sweeps.suite.scope import Scope
    from splitbrain.sweeps.suite.servers import suite_servers

    minutes = SweepSettings.of({"minutes": arguments.minutes}).minutes
    version, changes = _version_and_changes(arguments)
    scope = Scope(
        is_writes_only=arguments.is_writes_only,
        only=arguments.only,
        shard=shard_of(arguments.shard, "--splitbrain-shard"),
        changes=changes,
    )
    servers = suite_servers(arguments.servers, Path(arguments.servers_directory))
    if arguments.migration:
        servers.migration = Migration(arguments.migration, 60 * minutes)
    request = SuiteRequest(
        name=f"the tests of {Path(arguments.root).name}",
        servers=servers,
        command=CopyCommand(arguments.argv, Path.cwd(), dict(os.environ)),
        configuration=arguments.configuration,
        store=Path(arguments.store),
        minutes=minutes,
        scope=scope,
        version=version,
        resumes=arguments.resumes,
        known=read_known(DEFAULT_FILE) if DEFAULT_FILE.exists() else (),
        junit=Path(arguments.junit) if arguments.junit else None,
        form=Form.of(verbose=arguments.is_verbose),
    )
    display = SweepDisplay()
    try:
        verdict, text = SuiteSweep(request, display).run()
    finally:
        display.close()
    sys.stdout.write(f"{text}\n")
    return EXIT_CODES[verdict]
