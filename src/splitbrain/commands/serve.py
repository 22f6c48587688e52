"""``splitbrain serve``: serves a web interface for the results directory."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

import click

from splitbrain.commands.flags import STORE
from splitbrain.commands.help import Command
from splitbrain.env.platforms import LINUX_AND_MACOS

if TYPE_CHECKING:
    from splitbrain.results.serve.server import ServerAddress


@click.command(
    "serve",
    cls=Command,
    short_help="Browse stored runs in a web interface.",
    platforms=LINUX_AND_MACOS,
    groups={
        "Server": ("--results-dir", "--host", "--port"),
        "Access": ("--token", "--allow-host", "--certfile", "--keyfile", "--unencrypted"),
    },
    examples=("splitbrain serve", "splitbrain serve --results-dir ci-results --port 9000"),
)
@STORE
@click.option(
    "--host",
    metavar="ADDRESS",
    default="127.0.0.1",
    show_default=True,
    help="Host name or address to listen on (0.0.0.0: all interfaces).",
)
@click.option(
    "--port",
    type=click.IntRange(0, 65535),
    metavar="PORT",
    default=8080,
    show_default=True,
    help="Port to listen on (0: any free port).",
)
@click.option(
    "--token",
    metavar="TOKEN",
    envvar="SPLITBRAIN_TOKEN",
    show_envvar=True,
    default="",
    help="Access token that every request must present. Default: none on a loopback address, and "
    "a random token on any other address.",
)
@click.option(
    "--allow-host",
    "allowed_hosts",
    multiple=True,
    metavar="NAME",
    help="Also accept requests for this host name, such as that of a reverse proxy. Can be repeated.",
)
@click.option(
    "--certfile",
    type=click.Path(exists=True, dir_okay=False),
    metavar="FILE",
    help="Serve HTTPS with this certificate, in PEM format. An address other than loopback "
    "requires it, or --unencrypted. Default: plain HTTP.",
)
@click.option(
    "--keyfile",
    type=click.Path(exists=True, dir_okay=False),
    metavar="FILE",
    help="Private key of the certificate. Default: the key in --certfile.",
)
@click.option(
    "--unencrypted",
    is_flag=True,
    help="Serve plain HTTP to other machines, although anyone on the network can read the token.",
)
def command(
    store: Path,
    host: str,
    port: int,
    token: str,
    allowed_hosts: tuple[str, ...],
    certfile: str | None,
    keyfile: str | None,
    unencrypted: bool,
) -> None:
    """Serve a web interface for searching, comparing and watching runs.

    The server runs until you press Ctrl-C.
    """
    from splitbrain.systems.requirements import need_driver

    need_driver("starlette", "serve")
    need_driver("uvicorn", "serve")
    from splitbrain.results.serve.server import serve_store, tls_context
    from splitbrain.runner.checking.follower import watch_stored_run

    serve_store(
        store,
        host=host,
        port=port,
        token=token,
        allowed_hosts=allowed_hosts,
        tls=tls_context(certfile, keyfile),
        allows_plain_http=unencrypted,
        announce=_announce,
        start_watch=watch_stored_run,
    )


def _announce(address: ServerAddress) -> None:
    click.echo(address.link)
    if address.all_addresses:
        click.echo("The server is also reachable at this machine's other addresses.")
    click.echo("Press Ctrl-C to stop.")
