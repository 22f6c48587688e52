"""The flags, arguments and parameter types that several commands share."""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from splitbrain.contracts.settings import SETTINGS, Setting, size_bytes

if TYPE_CHECKING:
    from splitbrain.results.prune import Retention


class NumberRange(click.FloatRange):
    """A ``click.FloatRange`` that also rejects ``nan``, because such a limit is never reached."""

    def convert(
        self, value: Any, param: click.Parameter | None, ctx: click.Context | None
    ) -> Any:
        number = super().convert(value, param, ctx)
        if math.isnan(number):
            self.fail(f"{value} is not a number", param, ctx)
        return number


POSITIVE = NumberRange(min=0, min_open=True)
FILE = click.Path(path_type=Path, dir_okay=False)


def setting_option(setting: Setting) -> Callable[[Any], Any]:
    """The flag for a setting of a test."""
    names = [setting.flag, setting.name, *(["-o"] if setting.name == "options" else [])]
    if setting.type is bool:
        return click.option(*names, is_flag=True, help=setting.help)
    kind = getattr(setting.type, "__origin__", setting.type)
    return click.option(
        *names,
        type=kind if kind in (int, float) else str,
        multiple=setting.default in ((), {}),
        default=setting.default or None,
        show_default=bool(setting.default),
        metavar=setting.metavar or None,
        help=setting.help or None,
    )


RUN = click.argument("run", metavar="RUN", type=click.Path(path_type=Path))
STORE = click.option(
    "--store",
    type=click.Path(path_type=Path, file_okay=False),
    default=Path("store"),
    show_default=True,
    help="Directory of runs and drills.",
)
LOAD = setting_option(SETTINGS["load"])
JSON = click.option("--json", "as_json", is_flag=True, help="One JSON object on stdout.")
JOBS = click.option(
    "--jobs",
    type=click.IntRange(min=1),
    help="Simulated runs at once (default: as many as this machine has cores and memory for).",
)
SHRINK = click.option(
    "--shrink/--no-shrink",
    default=True,
    show_default=True,
    help="Look for the smallest run that shows a finding.",
)
DRY_RUN = click.option("--dry-run", is_flag=True, help="Print what would be run, and stop.")


def retention_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add the flags that limit what the results directory keeps."""
    for name, kind, help_text in (
        ("--keep-size", str, "Keep the store below this size, such as 2G."),
        ("--keep-days", click.FloatRange(min=0), "Keep what is younger than this many days."),
        ("--keep-runs", click.IntRange(min=1), "Keep this many runs and drills of each name."),
    ):
        command = click.option(name, type=kind, help=help_text)(command)
    return command


def retention_of(arguments: Mapping[str, Any]) -> Retention | None:
    """The limits that the flags of ``retention_options`` set, or None if none was given."""
    from splitbrain.results.prune import Retention

    size = arguments["keep_size"]
    retention = Retention(
        runs=arguments["keep_runs"],
        days=arguments["keep_days"],
        size_bytes=None if size is None else size_bytes(size),
    )
    return None if retention == Retention() else retention
