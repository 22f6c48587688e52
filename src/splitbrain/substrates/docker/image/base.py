"""The base for the node image, pulled from a registry or built locally if none is reachable.

If the user specifies a base image, it is used, and pulled if necessary. Otherwise the first
available option is used:

1. ``python:3.11-slim``, if Docker already has it.
2. ``splitbrain-base:bookworm``, if it was built on this machine before. If Docker no longer has it,
   it is imported from the user's cache in a few seconds.
3. ``python:3.11-slim``, pulled from the registry.
4. ``splitbrain-base:bookworm``, built with debootstrap and then cached. This takes a minute or two,
   and requires root and a Debian mirror.

A locally built image is labeled with the digest of its recipe, and is no longer used once the
recipe changes.
"""

from __future__ import annotations

import contextlib
import hashlib
import os
import platform
import re
import shutil
import subprocess
import time
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import msgspec

from splitbrain.env.removal import remove_directory
from splitbrain.errors import HostError
from splitbrain.substrates.docker.image.engine import engine_errors, reason


class BuildStep(msgspec.Struct, frozen=True):
    """One step of a build.

    Attributes:
        name: ``base``, ``wheels`` or ``build``, or ``note`` for a message to the user.
        words: a description of the step, or the text of the note.
        seconds: the step's duration. It is None when the step starts, and for a note.
    """

    name: str
    words: str
    seconds: float | None = None


OnStep = Callable[[BuildStep], None]


class Progress:
    """Reports each step when it starts, and again when it succeeds."""

    def __init__(self, on_step: OnStep | None) -> None:
        self._on_step = on_step or (lambda _: None)

    @contextlib.contextmanager
    def step(self, name: str, words: str) -> Iterator[None]:
        """Report the body of the ``with`` statement as one step."""
        start = time.monotonic()
        self._on_step(BuildStep(name, words))
        yield
        self._on_step(BuildStep(name, words, time.monotonic() - start))

    def note(self, words: str) -> None:
        self._on_step(BuildStep("note", words))


if TYPE_CHECKING:
    from docker import DockerClient


REGISTRY_IMAGE: Final = "python:3.11-slim"
LOCAL_IMAGE: Final = "splitbrain-base:bookworm"
RECIPE_LABEL: Final = "splitbrain.recipe"

_SUITE: Final = "bookworm"
_PACKAGES: Final = (
    "ca-certificates",
    "iproute2",
    "iptables",
    "procps",
    "python3",
    "python3-venv",
)
_EXCLUDED: Final = (
    "./dev/*",
    "./proc/*",
    "./sys/*",
    "./usr/share/doc/*",
    "./usr/share/locale/*",
    "./usr/share/man/*",
    "./var/cache/apt/*",
    "./var/lib/apt/lists/*",
    "./var/log/*",
)
RECIPE: Final = hashlib.sha256(repr((_SUITE, _PACKAGES, _EXCLUDED)).encode()).hexdigest()[:12]
_TIMEOUT_S: Final = 1200


def choose(client: DockerClient, reference: str | None, cache: Path, progress: Progress) -> str:
    """Choose a base image, make sure that Docker has it, and return its reference.

    Raises:
        HostError: no base image is available.
    """
    if reference is not None:
        if _find(client, reference) is None:
            with progress.step("base", f"pull {reference}"):
                problem = _pull(client, reference)
                if problem:
                    raise HostError(f"cannot pull the base image {reference}: {problem}")
        return reference
    if _find(client, REGISTRY_IMAGE) is not None:
        return REGISTRY_IMAGE
    image = _find(client, LOCAL_IMAGE)
    if image is not None and image.labels.get(RECIPE_LABEL) == RECIPE:
        return LOCAL_IMAGE
    tarball = cache / f"{_SUITE}-{platform.machine()}-{RECIPE}.tar.gz"
    if not tarball.exists():
        problem = _pull(client, REGISTRY_IMAGE)
        if not problem:
            return REGISTRY_IMAGE
        progress.note(
            f"cannot pull {REGISTRY_IMAGE} ({problem}). Building a base image with "
            "debootstrap instead, which takes a minute or two"
        )
        _check_debootstrap(client)
        with progress.step("base", f"build {_SUITE} with debootstrap"):
            make_tarball(tarball)
    with progress.step("base", f"import {LOCAL_IMAGE}"):
        import_base(client, tarball, LOCAL_IMAGE)
    return LOCAL_IMAGE


def _find(client: DockerClient, reference: str) -> Any:
    import docker

    with engine_errors(f"cannot inspect the Docker image {reference}"):
        try:
            return client.images.get(reference)
        except docker.errors.ImageNotFound:
            return None


def _pull(client: DockerClient, reference: str) -> str:
    """Pull an image. Return the error message, or "" on success."""
    import requests
    from docker.utils import parse_repository_tag

    import docker

    name, tag = parse_repository_tag(reference)
    try:
        events = client.api.pull(name, tag=tag or "latest", stream=True, decode=True)
        errors = [str(event["error"]) for event in events if "error" in event]
    except (docker.errors.DockerException, requests.exceptions.RequestException) as error:
        errors = [reason(error)]
    return " ".join(errors[0].split()) if errors else ""


def _check_debootstrap(client: DockerClient) -> None:
    """Raise HostError if debootstrap cannot build a base image for this Docker engine."""
    alternative = (
        "or use --base IMAGE to choose your own base image. That image needs Python 3.11 or "
        "newer, and also apt unless it already contains the tools that the nodes require"
    )
    if shutil.which("debootstrap") is None:
        raise HostError(
            "debootstrap is needed to build a base image, but is not installed. Run 'apt-get "
            f"install debootstrap', {alternative}"
        )
    if os.geteuid() != 0:
        raise HostError(
            "building a base image with debootstrap requires root privileges. Run this "
            f"command once as root, {alternative}"
        )
    with engine_errors("cannot determine the architecture of the Docker engine"):
        engine_machine = client.info().get("Architecture")
    if engine_machine != platform.machine():
        raise HostError(
            f"the Docker engine runs on the {engine_machine} architecture, but debootstrap "
            f"would build a base image for {platform.machine()}. Pull a base image on the "
            f"engine's machine, {alternative}"
        )


def make_tarball(path: Path) -> None:
    """Build the base file system with debootstrap, and write it atomically to a tarball.

    Raises:
        HostError: debootstrap or tar failed. The message includes the program's error.
    """
    path.parent.mkdir(parents=True, exist_ok=True)
    root, partial = path.with_name(f"{_SUITE}.root"), path.with_name(f"{_SUITE}.partial")
    remove_directory(root, ignore_errors=True)
    arguments = ["--variant=minbase", f"--include={','.join(_PACKAGES)}", _SUITE, str(root)]
    excludes = [f"--exclude={pattern}" for pattern in _EXCLUDED]
    try:
        # Run debootstrap in separate namespaces, so that its mounts and processes exit with it.
        isolation = ["unshare", "--mount", "--pid", "--fork", "--kill-child"]
        _run([*isolation, "debootstrap", *arguments, *filter(None, [_host_mirror()])])
        _run(
            [
                "tar",
                "--create",
                "--use-compress-program=gzip --fast",
                "--numeric-owner",
                *excludes,
                "-f",
                str(partial),
                "-C",
                str(root),
                ".",
            ]
        )
        partial.rename(path)
    finally:
        remove_directory(root, ignore_errors=True)
        partial.unlink(missing_ok=True)


def _run(argv: list[str]) -> None:
    name = next(word for word in argv if word in {"debootstrap", "tar"})
    try:
        result = subprocess.run(
            argv,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            errors="replace",
            timeout=_TIMEOUT_S,
            check=False,
        )
    except subprocess.TimeoutExpired:
        raise HostError(f"{name} timed out after {_TIMEOUT_S} s") from None
    except FileNotFoundError as error:
        raise HostError(
            f"cannot build a base image: the program {error.filename} is not installed"
        ) from None
    if result.returncode:
        lines = [line for line in result.stdout.splitlines() if line.strip()]
        errors = (
            [line for line in lines if line.startswith("E: ")]
            or lines[-1:]
            or ["no error message"]
        )
        raise HostError(f"{name} failed: {errors[0].removeprefix('E: ')}")


def _host_mirror() -> str:
    files = [Path("/etc/apt/sources.list")]
    for pattern in ("*.list", "*.sources"):
        files += sorted(Path("/etc/apt/sources.list.d").glob(pattern))
    return mirror(path.read_text(errors="replace") for path in files if path.is_file())


def mirror(sources: Iterable[str]) -> str:
    """Return the first Debian mirror in apt source files of either format, or "".

    >>> mirror(["deb [arch=amd64] http://mirror.example/debian bookworm main"])
    'http://mirror.example/debian'
    """
    for text in sources:
        for line in text.splitlines():
            if line.startswith(("deb ", "URIs:")):
                url = re.search(r"https?://\S+/debian/?(?=\s|$)", line)
                if url:
                    return url[0].rstrip("/")
    return ""


def import_base(client: DockerClient, tarball: Path, reference: str) -> None:
    """Import a tarball as an image. This takes a few seconds.

    Raises:
        HostError: Docker rejected the tarball.
    """
    name, tag = reference.split(":")
    labels = [f"LABEL {RECIPE_LABEL}={RECIPE}", f"LABEL splitbrain.base={_SUITE}"]
    with engine_errors(f"cannot import {tarball} into Docker"):
        client.api.import_image_from_file(
            str(tarball), repository=name, tag=tag, changes=labels
        )
