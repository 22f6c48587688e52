"""``splitbrain up``: starts a minitikv cluster, and displays its status."""

from __future__ import annotations

import json
import os
import sys
import time
from contextlib import closing
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
import msgspec
from click.core import ParameterSource

from splitbrain.commands import completers
from splitbrain.commands.flags import DIRECTORY, NumberRange
from splitbrain.commands.help import Command

if TYPE_CHECKING:
    from rich.live import Live
    from rich.table import Table

    from splitbrain.systems.minitikv.up.cluster import ClusterStatus, Served

_LOG_INTERVAL_S = 10.0


@click.command(
    "up",
    cls=Command,
    short_help="Start a minitikv cluster for your own client.",
    groups={
        "Cluster": (
            "--mode",
            "--stores",
            "--pds",
            "--pd",
            "--on",
            "--port-base",
            "--dir",
            "--seed",
        ),
        "Declarative management": ("--spec", "--dry-run", "--growth"),
        "MySQL and MongoDB front ends": (
            "--mysql",
            "--mongo",
            "--listen",
            "--tls-cert",
            "--tls-key",
        ),
        "Output": ("--json",),
    },
    examples=("splitbrain up", "splitbrain up --stores 5 --dir data --mysql 3306"),
)
@click.option(
    "--mode",
    type=click.Choice(["txn", "raw"]),
    default="txn",
    show_default=True,
    help="Serve TiKV's transactional API or its raw key-value API.",
)
@click.option(
    "--stores",
    type=click.IntRange(1, 99),
    metavar="N",
    default=3,
    show_default=True,
    help="Number of stores, each in its own process.",
)
@click.option(
    "--pds",
    type=click.Choice(["1", "3"]),
    default="3",
    show_default=True,
    help="Number of placement driver members.",
)
@click.option(
    "--pd",
    type=click.Choice(["apart", "beside"]),
    default="apart",
    show_default=True,
    help="Run the placement driver in separate processes (apart), or inside the stores' processes "
    "(beside).",
)
@click.option(
    "--spec",
    "spec_path",
    type=click.Path(path_type=Path, dir_okay=False, exists=True),
    metavar="FILE",
    help="Configure the cluster as this file declares, and reconfigure it whenever the file "
    "changes. Default: a fixed cluster.",
)
@click.option(
    "--dry-run",
    is_flag=True,
    help="With --spec, print the steps that would bring the cluster to the declared state, "
    "and the reason for each, without performing them.",
)
@click.option(
    "--growth",
    type=NumberRange(0.01, 1000),
    metavar="FACTOR",
    help="With --dry-run, simulate a week in which the data grows by this factor, and print "
    "the changes that would be made to the cluster. Default: no simulation.",
)
@click.option(
    "--on",
    metavar="SUBSTRATE",
    default="local",
    show_default=True,
    shell_complete=completers.choices("local"),
    help="Where the nodes run. Only local is supported.",
)
@click.option(
    "--port-base",
    type=click.IntRange(1024, 65535),
    metavar="PORT",
    help="Assign consecutive ports to the nodes, starting with this port for the first "
    "store. Default: any free ports.",
)
@click.option(
    "--dir",
    "directory",
    type=DIRECTORY,
    metavar="DIR",
    help="Keep data and logs in this directory, and resume a cluster that is stored there. Default: "
    "a temporary directory that is removed on exit.",
)
@click.option(
    "--seed",
    type=int,
    metavar="N",
    default=0,
    show_default=True,
    help="Random seed, any integer.",
)
@click.option(
    "--mysql",
    type=click.IntRange(1, 65535),
    metavar="PORT",
    help="Serve the MySQL protocol on this port. Requires the sql extra. Default: off.",
)
@click.option(
    "--mongo",
    type=click.IntRange(1, 65535),
    metavar="PORT",
    help="Serve the MongoDB protocol on this port, with tables as collections. Default: off.",
)
@click.option(
    "--listen",
    default="127.0.0.1",
    show_default=True,
    metavar="ADDRESS",
    help="Address on which --mysql and --mongo listen. A non-loopback address requires TLS and a "
    "password in the environment variable SPLITBRAIN_PASSWORD.",
)
@click.option(
    "--tls-cert",
    default="",
    metavar="FILE",
    shell_complete=completers.files,
    help="TLS certificate for --mysql and --mongo, in PEM format. Default: no TLS.",
)
@click.option(
    "--tls-key",
    default="",
    metavar="FILE",
    shell_complete=completers.files,
    help="Private key for --tls-cert, in PEM format. Default: none.",
)
@click.option(
    "--json",
    "as_json",
    is_flag=True,
    help="Print the addresses as one JSON object on stdout when the cluster is ready.",
)
def command(mode: str, stores: int, pds: str, pd: str, as_json: bool, **arguments: Any) -> None:
    """Start a minitikv cluster for use with your own client.

    The command prints the addresses of the placement driver (PD), and runs until you press Ctrl-C.
    """
    from splitbrain.cluster.frontends.serving import PASSWORD, ServerOptions
    from splitbrain.systems.minitikv.up.cluster import FixedLayout, Form, bring_up

    spec, dry_run = arguments["spec_path"], arguments["dry_run"]
    form: Form = FixedLayout(mode=mode, stores=stores, pds=int(pds), pd=pd)
    if spec is not None:
        from splitbrain.systems.minitikv.up.declared import Declared

        _reject_options_of_spec()
        if arguments["growth"] is not None and not dry_run:
            raise click.UsageError(
                "--growth requires --dry-run, because it only simulates data growth and does "
                "not change the cluster"
            )
        if dry_run:
            if arguments["growth"] is None:
                _print_steps(spec, arguments["directory"])
            else:
                _print_week(spec, arguments["growth"], arguments["seed"])
            return
        form = Declared(spec, mode)
    elif dry_run or arguments["growth"] is not None:
        raise click.UsageError("--dry-run and --growth require --spec FILE")
    viewer = (
        _JsonViewer() if as_json else _TableViewer() if sys.stdout.isatty() else _LogViewer()
    )
    with closing(viewer):
        bring_up(
            form,
            viewer,
            on=arguments["on"],
            directory=arguments["directory"],
            port_base=arguments["port_base"] or 0,
            seed=arguments["seed"],
            servers=ServerOptions(
                mysql=arguments["mysql"] or 0,
                mongo=arguments["mongo"] or 0,
                host=arguments["listen"],
                cert=arguments["tls_cert"],
                key=arguments["tls_key"],
                password=os.environ.get(PASSWORD, ""),
            ),
        )


def _reject_options_of_spec() -> None:
    """Reject options whose values belong in the spec file."""
    context = click.get_current_context()
    for name in ("stores", "pds", "pd"):
        if context.get_parameter_source(name) is ParameterSource.COMMANDLINE:
            raise click.UsageError(
                f"--{name} cannot be used with --spec; set it in the spec file instead"
            )


def _print_steps(spec: Path, directory: Path | None) -> None:
    from splitbrain.systems.minitikv.up.declared import planned_steps

    steps = planned_steps(spec, directory)
    for number, step in enumerate(steps, start=1):
        click.echo(f"{number:3}  {step}")
    if not steps:
        click.echo("nothing to do: the cluster already matches the spec")


def _print_week(path: Path, growth: float, seed: int) -> None:
    """Print the steps of a simulated week, and compare them with a cluster that cannot grow."""
    from splitbrain.systems.minitikv.up.declared import week_of_growth

    click.echo("time      stores       data  fullest disk")
    for line in week_of_growth(path, growth, seed):
        click.echo(line)


class _JsonViewer:
    """Prints the addresses as JSON on stdout, and events on stderr."""

    def close(self) -> None:
        """Do nothing. Only the table viewer needs to be closed."""

    def serves(self, served: Served) -> None:
        click.echo(json.dumps(msgspec.to_builtins(served)))

    def update(self, status: ClusterStatus) -> None:
        """Print nothing."""

    def ended(self, node: str, reason: str) -> None:
        click.echo(f"{node} exited: {reason}", err=True)

    def stepped(self, line: str) -> None:
        click.echo(line, err=True)


class _LogViewer(_JsonViewer):
    """Prints a status line when leaders, regions or stores change, and otherwise every 10 s."""

    def __init__(self) -> None:
        self._start_s = time.monotonic()
        self._line_s = 0.0
        self._last_status: tuple[Any, ...] = ()

    def serves(self, served: Served) -> None:
        click.echo(_connection_text(served))

    def stepped(self, line: str) -> None:
        click.echo(f"{time.monotonic() - self._start_s:6.1f} s  {line}")

    def update(self, status: ClusterStatus) -> None:
        now_s = time.monotonic() - self._start_s
        layout = (status.driver, status.stores, status.regions)
        timestamps = (status.timestamps, status.physical_ms)
        is_unchanged = layout == self._last_status[:3]
        if (*layout, *timestamps) == self._last_status or (
            is_unchanged and now_s - self._line_s < _LOG_INTERVAL_S
        ):
            return
        self._line_s, self._last_status = now_s, (*layout, *timestamps)
        click.echo(f"{now_s:6.1f} s  {_status_line(status)}")


class _TableViewer(_JsonViewer):
    """Redraws one table in the terminal."""

    def __init__(self) -> None:
        self._live: Live | None = None

    def close(self) -> None:
        """Stop, and leave the last table on the screen."""
        if self._live is not None:
            self._live.stop()

    def serves(self, served: Served) -> None:
        """Print the connection details, and start the table below them."""
        from rich.live import Live

        click.echo(_connection_text(served))
        self._live = Live(auto_refresh=False)
        self._live.start()

    def update(self, status: ClusterStatus) -> None:
        assert self._live is not None
        self._live.update(_status_table(status), refresh=True)

    def ended(self, node: str, reason: str) -> None:
        self.stepped(f"{node} exited: {reason}")

    def stepped(self, line: str) -> None:
        """Print a line above the table."""
        assert self._live is not None
        self._live.console.print(line, markup=False)


def _connection_text(served: Served) -> str:
    values = {
        "PD": ",".join(served.pd),
        "mode": served.mode,
        "MySQL": served.mysql,
        "MongoDB": served.mongo,
        "logs": str(Path(served.directory) / "logs"),
    }
    lines = [f"{name:<9}{value}" for name, value in values.items() if value]
    return "\n".join((*lines, "Press Ctrl-C to stop."))


def _status_line(status: ClusterStatus) -> str:
    """Format the cluster's status as one line.

    >>> from splitbrain.systems.minitikv.up.cluster import ClusterStatus, StoreStatus
    >>> one = StoreStatus(node="n1", address="127.0.0.1:1", state="up", regions=2, leaders=2)
    >>> two = StoreStatus(node="n2", address="127.0.0.1:2", state="down")
    >>> status = ClusterStatus(
    ...     driver="n1", stores=(one, two), regions=2, physical_ms=1, timestamps=1200
    ... )
    >>> _status_line(status)
    '2 regions  leaders n1 2, n2 down  PD n1  1,200 timestamps, last 1970-01-01T00:00:00.001Z'
    """
    leaders = ", ".join(
        f"{store.node} {store.leaders if store.state == 'up' else store.state}"
        for store in status.stores
    )
    regions = f"{status.regions} region{'' if status.regions == 1 else 's'}"
    return f"{regions}  leaders {leaders}  {_driver_text(status)}"


def _driver_text(status: ClusterStatus) -> str:
    """Describe the PD leader, the number of timestamps that it has issued, and the latest one."""
    if not status.driver:
        return "PD has no leader"
    last_time = datetime.fromtimestamp(status.physical_ms / 1000, UTC)
    time_of_day = last_time.isoformat(timespec="milliseconds").replace("+00:00", "Z")
    count = f"{status.timestamps:,} timestamp{'' if status.timestamps == 1 else 's'}"
    return f"PD {status.driver}  {count}, last {time_of_day}"


def _status_table(status: ClusterStatus) -> Table:
    from rich.box import SIMPLE
    from rich.table import Table

    table = Table(
        box=SIMPLE, pad_edge=False, caption=_driver_text(status), caption_justify="left"
    )
    for name in ("store", "address", "state"):
        table.add_column(name)
    for name in ("regions", "leaders"):
        table.add_column(name, justify="right")
    for store in status.stores:
        counts = (str(store.regions), str(store.leaders))
        style = None if store.state == "up" else "red"
        table.add_row(store.node, store.address, store.state, *counts, style=style)
    return table
