"""``splitbrain serve``: shows the results directory in a browser."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

import click

from splitbrain.commands.flags import STORE

if TYPE_CHECKING:
    from splitbrain.results.serve.server import ServerAddress


@click.command("serve")
@STORE
@click.option(
    "--host",
    default="127.0.0.1",
    show_default=True,
    help="Name or address to listen at; 0.0.0.0 for all of this machine's.",
)
@click.option(
    "--port",
    type=click.IntRange(0, 65535),
    default=8080,
    show_default=True,
    help="0 for any free one.",
)
@click.option(
    "--token",
    envvar="SPLITBRAIN_TOKEN",
    show_envvar=True,
    default="",
    help="What visitors need to see anything. Default: none on this machine, a new one beyond it.",
)
@click.option(
    "--allow-host",
    "allowed_hosts",
    multiple=True,
    metavar="NAME",
    help="Another name by which browsers call this server, such as that of a proxy.",
)
def command(
    store: Path, host: str, port: int, token: str, allowed_hosts: tuple[str, ...]
) -> None:
    """Show the runs of a store in the browser, until Ctrl-C: search, compare, watch."""
    from splitbrain.systems.program import need_driver

    need_driver("starlette", "serve")
    need_driver("uvicorn", "serve")
    from splitbrain.results.serve.server import serve_store
    from splitbrain.runner.stop_on_anomaly import watch_stored_run

    serve_store(
        store,
        host=host,
        port=port,
        token=token,
        allowed_hosts=allowed_hosts,
        announce=_announce,
        start_watch=watch_stored_run,
    )


def _announce(address: ServerAddress) -> None:
    click.echo(address.link)
    if address.all_addresses:
        click.echo("or by any other address of this machine")
    click.echo("Ctrl-C ends it")
