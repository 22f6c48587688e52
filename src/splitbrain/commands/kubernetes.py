"""``splitbrain operator``: prints the manifests that install minitikv's operator."""

from __future__ import annotations

import click

from splitbrain.commands.help import Command
from splitbrain.env.platforms import LINUX_AND_MACOS
from splitbrain.errors import NotInstalled


@click.command(
    "operator",
    cls=Command,
    short_help="Print the manifests of minitikv's Kubernetes operator.",
    platforms=LINUX_AND_MACOS,
    examples=("splitbrain operator --image registry.example/minitikv | kubectl apply -f -",),
)
@click.option(
    "--image",
    required=True,
    metavar="IMAGE",
    help="Image for the operator and the minitikv nodes. Kubernetes must be able to pull it.",
)
@click.option(
    "--namespace",
    metavar="NAME",
    default="default",
    show_default=True,
    help="Namespace in which the operator runs and manages clusters.",
)
def command(image: str, namespace: str) -> None:
    """Print the Kubernetes manifests that install the minitikv operator.

    Pipe the output to 'kubectl apply -f -'. To test a database that runs on Kubernetes, use
    'splitbrain run --on kubernetes'.
    """
    try:
        import yaml
    except ImportError:
        from splitbrain.env.install_hints import missing_package

        raise NotInstalled(missing_package("pyyaml", "splitbrain[kubernetes]")) from None
    from splitbrain.systems.minitikv.kubernetes.manifests import manifests

    click.echo(yaml.safe_dump_all(manifests(image, namespace), sort_keys=False), nl=False)
