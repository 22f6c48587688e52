"""The command line of the test cluster."""

from pathlib import Path

import click

from . import Cluster, ClusterError
from .deployments import KINDS
from .images import IMAGES

cluster_argument = click.argument("cluster", metavar="DIR", type=Cluster)


@click.group()
def main() -> None:
    """Manage a Kubernetes cluster for tests, whose state is in the directory DIR."""


@main.command()
@cluster_argument
def up(cluster: Cluster) -> None:
    """Start a cluster in a new directory."""
    cluster.up()
    print(f"export KUBECONFIG={cluster.kubeconfig} SPLITBRAIN_TEST_CLUSTER={cluster.directory}")


@main.command()
@cluster_argument
def down(cluster: Cluster) -> None:
    """Stop the cluster, and remove its directory."""
    cluster.down()


@main.command()
@click.argument("kind", type=click.Choice(list(KINDS)))
@click.argument("namespace")
@cluster_argument
def deploy(kind: str, namespace: str, cluster: Cluster) -> None:
    """Deploy a database in a new namespace."""
    print(cluster.deploy(kind, namespace).kubectl("get", "pods,services"), end="")


@main.command()
@click.argument("namespace")
@cluster_argument
def remove(namespace: str, cluster: Cluster) -> None:
    """Delete a namespace, together with its volumes."""
    cluster.remove(namespace)


@main.command()
@click.option("--package", "packages", multiple=True, help="Add an installed Debian package.")
@click.option(
    "--files",
    type=click.Path(exists=True, file_okay=False, path_type=Path),
    help="Copy this directory to the root of the image.",
)
@click.argument("name")
@cluster_argument
def image(packages: tuple[str, ...], files: Path | None, name: str, cluster: Cluster) -> None:
    """Load an image on all nodes, and print its reference."""
    if packages or files:
        print(cluster.build_image(name, packages, files))
    elif name in IMAGES:
        print(cluster.image(name))
    else:
        raise click.UsageError(
            f"Unknown image {name!r}. Pass --package or --files, or use {', '.join(IMAGES)}."
        )


if __name__ == "__main__":
    try:
        main()
    except ClusterError as error:
        raise SystemExit("\n".join([str(error), *getattr(error, "__notes__", ())])) from None
