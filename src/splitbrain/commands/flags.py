"""The flags, arguments and parameter types that several commands share."""

from __future__ import annotations

import math
import os
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from splitbrain.commands import completers
from splitbrain.contracts.durations import Unit, parse_duration
from splitbrain.contracts.settings import SETTINGS, RunSetting, Seconds, size_bytes

if TYPE_CHECKING:
    from splitbrain.results.prune import Retention


def reject_overwrite(flag: str, output: Path | None, source: Path) -> None:
    """Raise a usage error if the output file is the history that is read, or a part of its run."""
    if output is None or not output.is_file():
        return
    names = ("history.jsonl", "spec.json", "result.json", "faults.jsonl", "sweep.json")
    for file in (source, *(source / name for name in names)):
        if file.is_file() and file.samefile(output):
            raise click.UsageError(
                f"{flag} would overwrite the input {file}. Choose another file."
            )


class NumberRange(click.FloatRange):
    """A ``click.FloatRange`` that also rejects ``nan``, a limit that would never be reached."""

    def convert(
        self, value: Any, param: click.Parameter | None, ctx: click.Context | None
    ) -> Any:
        number = super().convert(value, param, ctx)
        if math.isnan(number):
            self.fail(f"{value} is not a number", param, ctx)
        return number


class Duration(NumberRange):
    """The type of every duration flag: a number, or a duration with units such as ``1h30m``.

    Args:
        unit: the unit of a bare number, of the range and of the converted value.
        may_be_empty: whether an empty value is the same as omitting the flag.
        **bounds: the range, as for ``click.FloatRange``.
    """

    name = "duration"

    def __init__(self, unit: Unit, *, may_be_empty: bool = False, **bounds: Any) -> None:
        super().__init__(**bounds)
        self.unit = unit
        self._may_be_empty = may_be_empty

    def convert(
        self, value: Any, param: click.Parameter | None, ctx: click.Context | None
    ) -> Any:
        if self._may_be_empty and value == "":
            return None
        try:
            number = float(value)
        except ValueError:
            try:
                number = parse_duration(value, self.unit)
            except ValueError as error:
                self.fail(f"invalid duration {value!r}: {error}", param, ctx)
        return super().convert(number, param, ctx)

    def _describe_range(self) -> str:
        if self.min is None and self.max is None:
            return ""  # click would print x<=None in the help
        return super()._describe_range()


POSITIVE = NumberRange(min=0, min_open=True)
SECONDS = Duration("s", min=0, min_open=True)
MINUTES = Duration("m", min=0, min_open=True)
FILE = click.Path(path_type=Path, dir_okay=False)
DIRECTORY = click.Path(path_type=Path, file_okay=False)
HISTORY_FORMATS = (
    "auto",
    "jsonl",
    "edn",
    "jepsen-log",
    "etcd-log",
    "kv-text",
    "plume",
    "operations",
    "etcd-report",
)

_COMPLETERS: Mapping[str, Any] = {
    "system": completers.names("systems"),
    "on": completers.names("substrates"),
    "topology": completers.choices("3dc"),
    "nemesis": completers.faults,
    "sequences": completers.sequences,
    "bugs": completers.bugs,
    "checks": completers.choices("replicas", "none"),
    "level": completers.levels,
    "options": completers.options,
    **dict.fromkeys(
        ("hosts_file", "client_program", "faults", "operations", "load"), completers.files
    ),
}


def shown_default(setting: RunSetting) -> Any:
    """Return a setting's default as the help shows it, with 60 instead of 60.0."""
    default = setting.default
    return int(default) if isinstance(default, float) and default.is_integer() else default


def join_faults(
    _context: click.Context, parameter: click.Parameter, values: Sequence[str]
) -> str | None:
    """Combine the values of a repeated flag of faults, of which click would keep only the last.

    A test would otherwise pass without faults that the user has named. ``none`` still overrides
    the values before it. Schedules cannot be combined.
    """
    if not values:
        return None
    takes_files = parameter.opts == ["--faults"]
    if takes_files and len(set(values)) > 1 and any(map(os.path.isfile, values)):
        raise click.BadParameter(
            "a schedule file must be the only value. Put all scheduled faults in one file, and "
            "pass the names of random faults to --nemesis"
        )
    combined = "none"
    for value in values:
        if "none" in (combined, value):
            combined = value
        else:
            combined = ",".join(dict.fromkeys(f"{combined},{value}".split(",")))
    return combined


def setting_option(setting: RunSetting) -> Callable[[Any], Any]:
    """Return the decorator that adds the flag for a test setting."""
    names = [setting.flag, setting.name, *(["-o"] if setting.name == "options" else [])]
    if setting.type is bool:
        return click.option(*names, is_flag=True, help=setting.help)
    kind = getattr(setting.type, "__origin__", setting.type)
    if setting.type == Seconds:
        kind = Duration("s")  # ``check_numbers`` checks the range
    elif kind not in (int, float):
        kind = str

    def restore_default(ctx: click.Context, _: click.Parameter, value: Any) -> Any:
        # spec.json omits a number only if it is the default object itself, not an equal one.
        source = ctx.get_parameter_source(setting.name)
        return setting.default if source is click.core.ParameterSource.DEFAULT else value

    default = shown_default(setting) or None
    callback = restore_default if isinstance(setting.default, float) else None
    names_faults = setting.name in ("nemesis", "faults")
    if names_faults and default is not None:
        default = (default,)
    help_text = setting.help
    if setting.default_text:
        help_text += f" Default: {setting.default_text}."

    return click.option(
        *names,
        type=kind,
        multiple=names_faults or setting.default in ((), {}),
        default=default,
        show_default=bool(setting.default) and not setting.default_text,
        callback=join_faults if names_faults else callback,
        metavar=setting.metavar or None,
        help=help_text or None,
        shell_complete=_COMPLETERS.get(setting.name),
    )


EXISTING_NODES_FLAGS = (
    "--endpoints", "--client-program", "--compose", "--container", "--node", "--hosts",
    "--yes-i-own-these-hosts", "--context", "--namespace", "--selector", "--statefulset",
)  # fmt: skip
"""The test settings that select an existing cluster or existing hosts."""

RUN = click.argument("run", metavar="RUN", type=click.Path(path_type=Path))
STORE = click.option(
    "--results-dir",
    "store",
    type=DIRECTORY,
    metavar="DIR",
    default=Path("store"),
    show_default=True,
    help="Directory in which test results are stored.",
)
LOAD = setting_option(SETTINGS["load"])
VERBOSE = click.option(
    "--verbose", is_flag=True, help="Print the verdict's full lists, instead of their counts."
)
JSON = click.option(
    "--json", "as_json", is_flag=True, help="Print the result as one JSON object on stdout."
)
JOBS = click.option(
    "--jobs",
    type=click.IntRange(min=1),
    metavar="N",
    help="Number of runs to execute in parallel. Default: as many as cores and memory allow.",
)
SHRINK = click.option(
    "--shrink/--no-shrink",
    default=True,
    show_default=True,
    help="Reduce each failing run to the smallest one that still fails.",
)
DRY_RUN = click.option("--dry-run", is_flag=True, help="Print the plan without running it.")
INDEPENDENT = click.option(
    "--independent/--no-independent",
    default=None,
    help="Whether the file's values are [key value] pairs, as in Jepsen's independent tests. "
    "Default: inferred from the read operations in the file.",
)

RETENTION_FLAGS = ("--keep-runs", "--keep-days", "--keep-size")


def retention_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add the flags that limit what the results directory keeps."""
    for name, kind, metavar, help_text in (
        (
            "--keep-size",
            str,
            "SIZE",
            "Remove the oldest results until the total is below this size, such as 2G.",
        ),
        (
            "--keep-days",
            Duration("d", min=0),
            "DAYS",
            "Remove results that are older than this many days, or than a duration such as 12h.",
        ),
        (
            "--keep-runs",
            click.IntRange(min=1),
            "N",
            "Keep the newest N results of each workload or drill, and remove older ones.",
        ),
    ):
        command = click.option(
            name, type=kind, metavar=metavar, help=f"{help_text} Default: no limit."
        )(command)
    return command


def retention_of(arguments: Mapping[str, Any]) -> Retention | None:
    """Return the limits set by the flags of ``retention_options``, or None if none was given."""
    from splitbrain.results.prune import Retention

    size = arguments["keep_size"]
    retention = Retention(
        runs=arguments["keep_runs"],
        days=arguments["keep_days"],
        size_bytes=None if size is None else size_bytes(size),
    )
    return None if retention == Retention() else retention
