"""``pytest --splitbrain-sweep``, in the process that the user has started.

That process loads neither ``conftest.py`` nor any test, because they could connect to the user's own
servers. It runs the sweep, which starts a second session (``suite_session``).
"""

from __future__ import annotations

import os
import sys
from pathlib import Path
from typing import Final

import pytest

from splitbrain.env.platforms import require_platform
from splitbrain.errors import CannotError, RequestError, SplitbrainError, report_unexpected
from splitbrain.masking import mask, masked_command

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


def run_suite_sweep(config: pytest.Config, store: Path) -> int:
    """Print the verdict, and return splitbrain's exit code."""
    try:
        require_platform("sweeping an application")
        return _sweep(config, store)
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


def _sweep(config: pytest.Config, store: Path) -> int:
    from splitbrain.campaigns.sweep.parallel.copies import CopyCommand
    from splitbrain.campaigns.sweep.replay import PYTEST_ATTEMPT, split_configuration
    from splitbrain.campaigns.sweep.settings import SweepSettings
    from splitbrain.campaigns.sweep.suite.execution import SuiteRequest, sweep_suite
    from splitbrain.campaigns.sweep.suite.servers import suite_servers
    from splitbrain.commands.sweep_display import SweepDisplay
    from splitbrain.pytest_plugin.second_session import session_argv
    from splitbrain.results.findings.known import DEFAULT_FILE, read_known
    from splitbrain.results.verdict_layout import Form
    from splitbrain.runner.checking.evaluation import EXIT_CODES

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
    junit = getattr(options, "xmlpath", None)
    configuration, _ = split_configuration(config.invocation_params.args)
    configuration = [*configuration, f"--splitbrain-sweep={options.splitbrain_sweep}"]
    minutes = _MINUTES if options.splitbrain_minutes is None else options.splitbrain_minutes
    directory = config.invocation_params.dir
    request = SuiteRequest(
        servers=suite_servers(*_servers_and_directory(config)),
        command=CopyCommand(session_argv(config), directory, dict(os.environ)),
        store=Path(os.path.relpath(store)) if store.is_relative_to(directory) else store,
        minutes=SweepSettings.of({"minutes": minutes}).minutes,
        is_writes_only=options.splitbrain_depth == "writes",
        only=options.splitbrain_attempt or (),
        known=read_known(DEFAULT_FILE) if DEFAULT_FILE.exists() else (),
        repeat=lambda test, job: masked_command(
            ["pytest", test, *configuration, f"{PYTEST_ATTEMPT}={job}"]
        ),
        junit=Path(os.path.expandvars(junit)).expanduser() if junit else None,
        form=Form.of(verbose=getattr(options, "verbose", 0) > 0),
    )
    display = SweepDisplay()
    try:
        verdict, text = sweep_suite(request, display)
    finally:
        display.close()
    sys.stdout.write(f"{text}\n")
    return EXIT_CODES[verdict]
