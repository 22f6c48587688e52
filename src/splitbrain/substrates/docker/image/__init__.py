"""The Docker image for nodes, which is built from the installed splitbrain and found by tag.

    with contextlib.closing(connect()) as client:
        image = ensure_image(client)                  # builds the image if it is missing or stale
        client.containers.run(image.tag, [...])

An image's labels record the splitbrain version, the source digest, the base image, and any Debian
packages installed for a system under test. If the digest differs from :func:`source_hash`, the
image is *stale*, and ``find(client).current`` is false.
"""

from __future__ import annotations

import contextlib
import hashlib
import io
import json
import os
import re
import time
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from textwrap import shorten
from typing import TYPE_CHECKING, Any, TypeGuard

import msgspec

import splitbrain
from splitbrain.errors import HostError, RequestError
from splitbrain.substrates.docker.image import base as bases
from splitbrain.substrates.docker.image.base import BuildStep, OnStep, Progress
from splitbrain.substrates.docker.image.engine import connect, engine_errors
from splitbrain.substrates.package_tree import tar_archive
from splitbrain.substrates.wheels import (
    NODES,
    Python,
    Source,
    Variant,
    cache_directory,
    download_wheels,
    locked_cache,
    read_source,
    wheel,
)

if TYPE_CHECKING:
    from docker import DockerClient


VERSION, SOURCE, BASE = "splitbrain.version", "splitbrain.source", "splitbrain.base"
PACKAGES = "splitbrain.packages"
_PACKAGE = re.compile(r"[a-z0-9][a-z0-9+.-]+")
_TAG_MAX = 128
_PROXIES = ("http_proxy", "https_proxy", "no_proxy")
_DOCKERFILE = Path(__file__).with_name("Dockerfile")
_INSTALL_MARKER = (
    b"# splitbrain replaces this line with a command that installs the packages of the system "
    b"under test.\n"
)
_INSTALL = r"""RUN set -e; \
    printf '#!/bin/sh\nexit 101\n' >/usr/sbin/policy-rc.d; chmod +x /usr/sbin/policy-rc.d; \
    apt-get update -q; DEBIAN_FRONTEND=noninteractive apt-get install -q -y \
        --no-install-recommends -o Dpkg::Options::=--force-unsafe-io PACKAGES; \
    rm -rf /var/lib/apt/lists/* /var/cache/apt/*.bin /var/cache/apt/archives/*.deb
"""
"""Replaces the marker line in the Dockerfile. The policy script stops packages from starting
services.
"""
_BUILD_SECONDS = 1200
_DESCRIBE_PYTHON = (
    "import json, platform, sys; "
    "print(json.dumps([*sys.version_info[:2], platform.machine(), *platform.libc_ver()]))"
)


class ImageInfo(msgspec.Struct, frozen=True, kw_only=True):
    """A node image in the Docker engine.

    Attributes:
        tag: the image reference.
        id: the image ID, in the form ``sha256:...``.
        version: the splitbrain version in the image, or empty if splitbrain did not build it.
        source: the digest of the node code and the Dockerfile.
        base: the reference of the base image.
        packages: the Debian packages installed for a system under test.
        size_bytes: the total size of all layers.
        current: whether the image contains the same code as the running splitbrain.
    """

    tag: str
    id: str
    version: str
    source: str
    base: str
    packages: tuple[str, ...] = ()
    size_bytes: int
    current: bool


def image_tag(packages: Iterable[str] = (), variant: Variant = NODES) -> str:
    """Return the image tag for this splitbrain version and these packages.

    >>> image_tag(["redis-server", "etcd-server"]).partition("-node:")[2].partition("-")[2]
    'etcd-server-redis-server'
    """
    tag = "-".join([splitbrain.__version__, *_check_packages(packages)]).replace("+", "_")
    if len(tag) > _TAG_MAX:
        tag = f"{splitbrain.__version__}-{hashlib.sha256(tag.encode()).hexdigest()[:16]}"
    return f"splitbrain-{variant.name}:{tag}"


def _check_packages(packages: Iterable[str]) -> tuple[str, ...]:
    """Return the package names, sorted and without duplicates.

    Raises:
        RequestError: a package name is invalid.
    """
    for name in packages:
        if not _PACKAGE.fullmatch(name):
            raise RequestError(
                f"invalid package name {name!r}: expected the name of a Debian package, such "
                "as etcd-server"
            )
    return tuple(sorted(set(packages)))


def source_hash() -> str:
    """Return the digest that an image would have if it were built now."""
    return _digest(read_source())


def _digest(source: Source) -> str:
    digest = hashlib.sha256(source.digest.encode())
    digest.update(_DOCKERFILE.read_bytes() + _INSTALL.encode())
    return digest.hexdigest()


def find(client: DockerClient, *, tag: str | None = None) -> ImageInfo | None:
    """Return the image with this tag, or None.

    Raises:
        HostError: Docker is unreachable.
    """
    return _find(client, tag or image_tag(), source_hash())


def ensure_image(
    client: DockerClient,
    *,
    tag: str | None = None,
    packages: Iterable[str] = (),
    on_step: OnStep | None = None,
) -> ImageInfo:
    """Return a current node image, building it if it is missing or stale.

    An existing image that has additional packages is also accepted.

    Raises:
        HostError: see :func:`build_image`.
    """
    image = _find_with_packages(client, set(packages)) if packages and tag is None else None
    return image or build_image(client, tag=tag, packages=packages, on_step=on_step)


def _find_with_packages(client: DockerClient, packages: set[str]) -> ImageInfo | None:
    """Find a current image that has at least these packages."""
    digest = source_hash()
    with engine_errors("cannot list the Docker images"):
        filters = {"label": f"{SOURCE}={digest}"}
        images = client.images.list(image_tag().partition(":")[0], filters=filters)
    for image in images:
        if image.tags and packages <= set(image.labels.get(PACKAGES, "").split()):
            return _find(client, str(image.tags[0]), digest)
    return None


def build_image(
    client: DockerClient,
    *,
    base: str | None = None,
    tag: str | None = None,
    packages: Iterable[str] = (),
    no_cache: bool = False,
    variant: Variant = NODES,
    on_step: OnStep | None = None,
) -> ImageInfo:
    """Build the image, unless a current one exists.

    Args:
        client: the Docker client.
        base: the base image. By default, :mod:`.base` chooses one.
        tag: the tag for the image. The default is :func:`image_tag`.
        packages: the Debian packages that provide the system under test.
        no_cache: whether to rebuild every layer, even if nothing has changed.
        variant: the subset of splitbrain's code to include.
        on_step: called for each build step. It is never called if the image is up to date.

    Raises:
        HostError: the base image or the wheels are unavailable, the base image has no suitable
            Python, or a build step failed.
        RequestError: a package name is invalid.
    """
    packages = _check_packages(packages)
    tag = tag or image_tag(packages, variant)
    existing = _find(client, tag, _digest(read_source(variant)))
    if not no_cache and _is_usable(existing, base, packages):
        return existing
    # Processes that need the same image wait for this lock. The cache's own lock is not held while
    # Docker builds.
    with locked_cache(cache_directory(), re.sub(r"[^\w.-]", "_", tag)):
        source = read_source(variant)
        existing = _find(client, tag, _digest(source))
        if not no_cache and _is_usable(existing, base, packages):
            return existing  # another process built it while this one waited
        progress = Progress(on_step)
        with locked_cache(cache_directory()) as cache:
            base_image = bases.choose(client, base, cache, progress)
            with progress.step("base", base_image):
                python = _python_of(client, base_image)
            with progress.step("wheels", f"for {python.description}"):
                directory = cache / (variant.name if variant.extra else "wheels")
                wheels = download_wheels(python, source.requires, directory)
            labels = {VERSION: source.version, SOURCE: _digest(source), BASE: base_image}
            labels[PACKAGES] = " ".join(packages)
            context = _context(source, labels, wheels)
        _build(client, context, base_image, tag, no_cache, progress)
        image = _find(client, tag, _digest(source))
        assert image is not None, f"{tag} does not exist after it was built"
        _remove_untagged(client)
    return image


def _is_usable(
    existing: ImageInfo | None, base: str | None, packages: tuple[str, ...]
) -> TypeGuard[ImageInfo]:
    if existing is None or not existing.current:
        return False
    return base in (None, existing.base) and packages == existing.packages


def _find(client: DockerClient, tag: str, digest: str) -> ImageInfo | None:
    import docker

    with engine_errors(f"cannot inspect the Docker image {tag}"):
        try:
            image = client.images.get(tag)
        except docker.errors.ImageNotFound:
            return None
    labels = image.labels
    return ImageInfo(
        tag=tag,
        id=str(image.id),
        version=labels.get(VERSION, ""),
        source=labels.get(SOURCE, ""),
        base=labels.get(BASE, ""),
        packages=tuple(labels.get(PACKAGES, "").split()),
        size_bytes=int(image.attrs["Size"]),
        current=labels.get(SOURCE) == digest,
    )


def _python_of(client: DockerClient, reference: str) -> Python:
    """Run a short-lived container to identify the base image's Python."""
    with engine_errors(f"cannot run python3 in the base image {reference}"):
        container = client.containers.create(
            reference,
            ["-c", _DESCRIBE_PYTHON],
            entrypoint="python3",
            network_mode="none",
            labels={"splitbrain.image": "question"},
        )
        try:
            container.start()
            code = container.wait(timeout=60)["StatusCode"]
            output = container.logs().decode(errors="replace")
        finally:
            container.remove(force=True)
    if code:
        raise HostError(
            f"python3 exited with code {code} in the base image {reference}. Choose an image "
            "with a working Python 3.11 or newer"
        )
    major, minor, machine, library, release = json.loads(output)
    if (major, minor) < (3, 11):
        raise HostError(
            f"the base image {reference} has Python {major}.{minor}. Choose an image with "
            "Python 3.11 or newer"
        )
    if library != "glibc":
        raise HostError(
            f"the base image {reference} does not use glibc. Choose a Debian-based image"
        )
    return Python(minor, machine, int(release.split(".")[1]))


def _context(source: Source, labels: Mapping[str, str], wheels: Path) -> bytes:
    """Return the build context as a tar file.

    All labels are set by one Dockerfile instruction. If they were passed through the API, each
    would add a layer.
    """
    label_text = " ".join(f"{name}={json.dumps(value)}" for name, value in labels.items())
    name, content = wheel(source)
    packages = labels[PACKAGES]
    install = _INSTALL.replace("PACKAGES", packages) if packages else ""
    dockerfile = _DOCKERFILE.read_bytes().replace(_INSTALL_MARKER, install.encode())
    return tar_archive(
        {
            "Dockerfile": dockerfile + f"LABEL {label_text}\n".encode(),
            f"splitbrain/{name}": content,
            **{f"dependencies/{path.name}": path.read_bytes() for path in wheels.iterdir()},
        }
    )


def _build(
    client: DockerClient,
    context: bytes,
    base: str,
    tag: str,
    no_cache: bool,
    progress: Progress,
) -> None:
    """Run the Docker build, reporting each Dockerfile instruction as a step."""
    arguments = {"BASE_IMAGE": base}
    for name in _PROXIES:  # build containers do not inherit this process's environment
        value = os.environ.get(name) or os.environ.get(name.upper())
        if value:
            arguments |= {name: value, name.upper(): value}
    with engine_errors("cannot build the Docker image"):
        events = client.api.build(
            fileobj=io.BytesIO(context),
            custom_context=True,
            dockerfile="Dockerfile",
            tag=tag,
            buildargs=arguments,
            nocache=no_cache,
            rm=True,
            forcerm=True,
            decode=True,
            timeout=_BUILD_SECONDS,
        )
        with contextlib.ExitStack() as step:
            _report_steps(events, step, progress)


def _report_steps(
    events: Iterator[Mapping[str, Any]], step: contextlib.ExitStack, progress: Progress
) -> None:
    last_line = ""
    for event in events:
        if "error" in event:
            error = " ".join(str(event["error"]).split())
            raise HostError(
                f"cannot build the Docker image: {error} (last output: {last_line or 'none'})"
            )
        line = " ".join(str(event.get("stream", "")).split())
        if line.startswith("Step "):
            step.close()
            instruction = line.removeprefix("Step ").replace(" : ", " ", 1)
            step.enter_context(
                progress.step("build", shorten(instruction, 68, placeholder=" ..."))
            )
        elif line and not line.startswith("--->"):
            last_line = line


def _remove_untagged(client: DockerClient) -> None:
    """Remove splitbrain images that a newer build has replaced, unless containers use them."""
    import docker

    with contextlib.suppress(docker.errors.APIError):
        for image in client.images.list(filters={"dangling": True, "label": SOURCE}):
            with contextlib.suppress(docker.errors.APIError):
                client.images.remove(str(image.id))


class Built(msgspec.Struct, frozen=True):
    """The result of a build.

    Attributes:
        steps: the completed steps with their durations. It is empty if the image was up to date.
    """

    image: ImageInfo
    steps: tuple[BuildStep, ...]
    seconds: float


def timed_build(
    *,
    base: str | None = None,
    tag: str | None = None,
    packages: Iterable[str] = (),
    no_cache: bool = False,
    variant: Variant = NODES,
    report: OnStep | None = None,
) -> Built:
    """Connect to Docker, build the image unless it is up to date, and time each step.

    ``report`` is called at the start and at the end of each step.

    Raises:
        HostError: Docker is unreachable, no base image is available, or the build failed.
    """
    start_s = time.monotonic()
    steps: list[BuildStep] = []

    def on_step(step: BuildStep) -> None:
        if step.seconds is not None or step.name == "note":
            steps.append(step)
        if report is not None:
            report(step)

    with contextlib.closing(connect()) as client:
        image = build_image(
            client,
            base=base,
            tag=tag,
            packages=packages,
            no_cache=no_cache,
            variant=variant,
            on_step=on_step,
        )
    return Built(image, tuple(steps), time.monotonic() - start_s)
