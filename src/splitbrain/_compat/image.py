"""The released Docker image functions, which accept the parameters ``operator`` and ``told``."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from splitbrain.substrates.docker import image
from splitbrain.substrates.docker.image.base import OnStep
from splitbrain.substrates.wheels import NODES
from splitbrain.systems.minitikv.operator_image import OPERATOR_VARIANT


def default_tag(packages: Iterable[str] = (), *, operator: bool = False) -> str:
    return image.image_tag(packages, OPERATOR_VARIANT if operator else NODES)


def ensure(
    client: Any, *, on_step: OnStep | None = None, told: OnStep | None = None, **settings: Any
) -> image.ImageInfo:
    return image.ensure_image(client, on_step=on_step or told, **settings)


def build(
    client: Any,
    *,
    operator: bool = False,
    on_step: OnStep | None = None,
    told: OnStep | None = None,
    **settings: Any,
) -> image.ImageInfo:
    variant = OPERATOR_VARIANT if operator else NODES
    return image.build_image(client, variant=variant, on_step=on_step or told, **settings)


def build_and_time(
    *,
    operator: bool = False,
    report: OnStep | None = None,
    told: OnStep | None = None,
    **settings: Any,
) -> image.Built:
    variant = OPERATOR_VARIANT if operator else NODES
    return image.timed_build(variant=variant, report=report or told, **settings)
