"""``splitbrain edge``: runs minitikv's proxy for a device with an unreliable link."""

from __future__ import annotations

from pathlib import Path

import click

from splitbrain.commands import completers
from splitbrain.commands.flags import DIRECTORY, Duration
from splitbrain.commands.help import Command
from splitbrain.env.platforms import LINUX_AND_MACOS
from splitbrain.errors import RequestError


@click.command(
    "edge",
    cls=Command,
    short_help="Run a proxy that works while the cluster is unreachable.",
    platforms=LINUX_AND_MACOS,
    groups={
        "Cluster connection": ("--pd", "--ca", "--cert", "--key"),
        "Proxy": ("--dir", "--port", "--max-age", "--queue-max"),
    },
    examples=("splitbrain edge --pd 127.0.0.1:2379 --dir edge-data",),
)
@click.option(
    "--pd",
    required=True,
    metavar="HOST:PORT,...",
    help="Addresses of the cluster's placement driver, as printed by 'splitbrain up'.",
)
@click.option(
    "--dir",
    "directory",
    required=True,
    type=DIRECTORY,
    metavar="DIR",
    help="Directory for the write queue. An existing queue is resumed.",
)
@click.option(
    "--port",
    type=click.IntRange(0, 65535),
    metavar="PORT",
    default=7070,
    show_default=True,
    help="Port on 127.0.0.1 at which the proxy listens (0: any free port).",
)
@click.option(
    "--max-age",
    type=Duration("s", min=0.1, max=1_000_000_000),
    metavar="SECONDS",
    default=60,
    show_default=True,
    help="Maximum age, in seconds, of a cached value that the proxy may return. "
    "Accepts units, as in 90s or 5m.",
)
@click.option(
    "--queue-max",
    type=click.IntRange(1),
    metavar="N",
    default=100_000,
    show_default=True,
    help="Maximum number of queued writes. Further writes are rejected.",
)
@click.option(
    "--ca",
    default="",
    metavar="FILE",
    shell_complete=completers.files,
    help="CA certificate of a cluster that uses TLS, in PEM format. Default: no TLS.",
)
@click.option(
    "--cert",
    default="",
    metavar="FILE",
    shell_complete=completers.files,
    help="TLS client certificate, in PEM format. Default: none.",
)
@click.option(
    "--key",
    default="",
    metavar="FILE",
    shell_complete=completers.files,
    help="Private key for --cert, in PEM format. Default: none.",
)
def command(
    pd: str,
    directory: Path,
    port: int,
    max_age: float,
    queue_max: int,
    ca: str,
    cert: str,
    key: str,
) -> None:
    """Run a local minitikv proxy for a device with an unreliable network link.

    While the cluster is unreachable, the proxy serves reads from its cache and queues writes on
    disk. It sends the queued writes when the link returns.
    """
    from splitbrain.systems.requirements import need_driver

    need_driver("starlette", "edge")
    need_driver("uvicorn", "edge")
    from splitbrain.cluster.edge.proxy import EdgeOptions
    from splitbrain.cluster.edge.server import serve_edge
    from splitbrain.env.grpc_channels import Tls

    if (cert or key) and not ca:
        raise RequestError(
            "--cert and --key require --ca; add --ca with the cluster's CA certificate"
        )
    serve_edge(
        [endpoint.strip() for endpoint in pd.split(",")],
        directory,
        port=port,
        options=EdgeOptions(max_age_s=max_age, waiting_max=queue_max),
        tls=Tls(ca=ca, cert=cert, key=key) if ca else None,
        announce=lambda address: click.echo(f"{address}\nPress Ctrl-C to stop."),
        log=lambda line: click.echo(line, err=True),
    )
