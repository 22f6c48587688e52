"""``splitbrain edge``: runs minitikv's proxy for a device with an unreliable link."""

from __future__ import annotations

from pathlib import Path

import click

from splitbrain.commands.flags import NumberRange
from splitbrain.errors import RequestError


@click.command("edge")
@click.option(
    "--pd",
    required=True,
    metavar="HOST:PORT,...",
    help="Members of the cluster's placement driver, as `splitbrain up` prints them.",
)
@click.option(
    "--dir",
    "directory",
    required=True,
    type=click.Path(path_type=Path, file_okay=False),
    help="Keep the queue here, and continue with one that exists.",
)
@click.option(
    "--port",
    type=click.IntRange(0, 65535),
    default=7070,
    show_default=True,
    help="Port of 127.0.0.1 for the device's program; 0 for any free one.",
)
@click.option(
    "--max-age",
    type=NumberRange(0.1, 1e9),
    default=60.0,
    show_default=True,
    help="Seconds after which a value is no longer read from the cache.",
)
@click.option(
    "--queue-max",
    type=click.IntRange(1),
    default=100_000,
    show_default=True,
    help="Number of writes that may wait for a link; then new ones are refused.",
)
@click.option("--ca", default="", help="Of a cluster that speaks TLS: its `ca-path`.")
@click.option("--cert", default="", help="Likewise, the certificate of this client.")
@click.option("--key", default="", help="Likewise, the private key of that certificate.")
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
    """Run a proxy beside a device, which reads and writes also without a link to the cluster."""
    from splitbrain.systems.program import need_driver

    need_driver("starlette", "edge")
    need_driver("uvicorn", "edge")
    from splitbrain.cluster.edge.proxy import EdgeOptions
    from splitbrain.cluster.edge.server import serve_edge
    from splitbrain.env.grpc_channels import Tls

    if (cert or key) and not ca:
        raise RequestError("--cert and --key go with --ca")
    serve_edge(
        [endpoint.strip() for endpoint in pd.split(",")],
        directory,
        port=port,
        options=EdgeOptions(max_age_s=max_age, waiting_max=queue_max),
        tls=Tls(ca=ca, cert=cert, key=key) if ca else None,
        announce=lambda address: click.echo(f"{address}\nCtrl-C ends it"),
        log=lambda line: click.echo(line, err=True),
    )
