"""``splitbrain pytest``: runs pytest in the sandbox."""

from __future__ import annotations

import importlib.util

import click

from splitbrain.commands.help import Command
from splitbrain.commands.output import exit_with


@click.command(
    "pytest",
    cls=Command,
    short_help="Run pytest in the sandbox of sweeps.",
    context_settings={"ignore_unknown_options": True, "allow_interspersed_args": False},
    examples=(
        "splitbrain pytest test_shop.py",
        "splitbrain pytest --splitbrain-sweep redis,postgres",
    ),
)
@click.argument("arguments", nargs=-1, type=click.UNPROCESSED)
def command(arguments: tuple[str, ...]) -> None:
    """Run pytest with ARGUMENTS, so that no test can reach your servers or change your files.

    Plain pytest also runs each sweep in the sandbox, but it first imports your plugins and tests
    without one. The exit code is that of pytest, or of the verdict with --splitbrain-sweep.
    """
    from splitbrain.env.install_hints import missing_package
    from splitbrain.errors import NotInstalled

    if importlib.util.find_spec("pytest") is None:
        raise NotInstalled(missing_package("pytest", "pytest"))
    launcher = importlib.import_module("splitbrain.pytest_plugin.launcher")
    exit_with(launcher.run_pytest(arguments))
