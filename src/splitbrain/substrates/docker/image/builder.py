"""``splitbrain image build``: the image in which nodes of the docker substrate run."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterable

import msgspec

from splitbrain.substrates.docker.image import ImageInfo, Step, Told, build, connect


class Built(msgspec.Struct, frozen=True):
    """The result of a build.

    Attributes:
        image: the image.
        steps: what was done, each with its seconds; none when the image was up to date.
        seconds: total time.
    """

    image: ImageInfo
    steps: tuple[Step, ...]
    seconds: float


def build_image(
    *,
    base: str | None = None,
    tag: str | None = None,
    packages: Iterable[str] = (),
    no_cache: bool = False,
    operator: bool = False,
    report: Told | None = None,
    told: Told | None = None,
) -> Built:
    """Build the image on the engine of the environment, unless it is up to date.

    ``report`` is called with each step, once it begins and once it has ended; ``told`` is its old name.

    Raises:
        HostError: no engine, no base, or the build failed.
    """
    start_s = time.monotonic()
    steps: list[Step] = []
    report = report or told

    def on_step(step: Step) -> None:
        if step.seconds is not None or step.name == "note":
            steps.append(step)
        if report is not None:
            report(step)

    with contextlib.closing(connect()) as client:
        image = build(
            client,
            base=base,
            tag=tag,
            packages=packages,
            no_cache=no_cache,
            operator=operator,
            on_step=on_step,
        )
    return Built(image, tuple(steps), time.monotonic() - start_s)
