"""``splitbrain image``: builds the container image in which nodes run."""

from __future__ import annotations

import json
import sys
from typing import TYPE_CHECKING

import click
import msgspec

from splitbrain.commands.flags import JSON
from splitbrain.commands.help import CommandGroup

if TYPE_CHECKING:
    from splitbrain.substrates.docker.image import Built
    from splitbrain.substrates.docker.image.base import BuildStep


@click.group(
    "image",
    cls=CommandGroup,
    short_help="Build the container image for --on docker.",
    examples=("splitbrain image build",),
)
def command() -> None:
    """Manage the container image that nodes run in with --on docker."""


@command.command(
    short_help="Build the node image, unless it is up to date.",
    groups={
        "Contents": ("--base", "--with", "--operator"),
        "Build": ("--tag", "--no-cache", "--json"),
    },
    examples=("splitbrain image build --with etcd-server,redis-server",),
)
@click.option(
    "--base",
    metavar="IMAGE",
    help="Base image. Default: python:3.11-slim, or a locally built base if that is unavailable.",
)
@click.option(
    "--with",
    "packages",
    metavar="PACKAGE,...",
    default="",
    help="Debian packages to install, such as etcd-server,redis-server. Default: none.",
)
@click.option(
    "--tag",
    metavar="TAG",
    help="Tag of the image. Default: splitbrain-node:VERSION (or splitbrain-operator:VERSION with "
    "--operator), with a suffix for the packages.",
)
@click.option("--operator", is_flag=True, help="Also install minitikv's Kubernetes operator.")
@click.option("--no-cache", is_flag=True, help="Rebuild every layer.")
@JSON
def build(
    base: str | None,
    packages: str,
    tag: str | None,
    operator: bool,
    no_cache: bool,
    as_json: bool,
) -> None:
    """Build the node image from this installation of splitbrain, unless it is up to date."""
    from splitbrain.substrates.docker.image import timed_build
    from splitbrain.substrates.wheels import NODES
    from splitbrain.systems.minitikv.operator_image import OPERATOR_VARIANT

    result = timed_build(
        base=base,
        tag=tag,
        packages=[name.strip() for name in packages.split(",") if name.strip()],
        no_cache=no_cache,
        variant=OPERATOR_VARIANT if operator else NODES,
        report=None if as_json else _print_step,
    )
    if as_json:
        click.echo(json.dumps(_row(result)))
        return
    image = result.image
    status = f"built in {result.seconds:.1f} s" if result.steps else "up to date"
    click.echo(f"{image.tag}: {image.size_bytes / 1e6:.0f} MB, based on {image.base}, {status}")


def _print_step(step: BuildStep) -> None:
    """Print a line for each finished step. On a terminal, also show the current step."""
    if step.name == "note":
        click.echo(f"note: {step.words}", err=True)
    elif step.seconds is not None:
        click.echo(f"{step.seconds:7.1f} s  {step.name:6}  {step.words}")
    elif sys.stderr.isatty():
        click.echo(f"      ...  {step.name:6}  {step.words}\r", nl=False, err=True)


def _row(result: Built) -> dict[str, object]:
    steps = [msgspec.to_builtins(step) for step in result.steps]
    row: dict[str, object] = msgspec.to_builtins(result.image)
    return {
        **row,
        "built": bool(result.steps),
        "seconds": round(result.seconds, 3),
        "steps": steps,
    }
