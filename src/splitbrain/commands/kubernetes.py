"""``splitbrain kubernetes``: prints the manifests that install minitikv's operator."""

from __future__ import annotations

import click

from splitbrain.errors import NotInstalled


@click.command("kubernetes")
@click.option(
    "--image",
    required=True,
    help="Image of the operator and of the clusters' nodes, where the cluster can pull it.",
)
@click.option(
    "--namespace",
    default="default",
    show_default=True,
    help="Where the operator runs, and whose clusters it looks after.",
)
def command(image: str, namespace: str) -> None:
    """Print the manifests of the operator for Kubernetes, for kubectl apply -f -."""
    try:
        import yaml
    except ImportError:
        raise NotInstalled(
            "the package pyyaml is missing: pip install 'splitbrain[kubernetes]'"
        ) from None
    from splitbrain.systems.minitikv.kubernetes.manifests import manifests

    click.echo(yaml.safe_dump_all(manifests(image, namespace), sort_keys=False), nl=False)
