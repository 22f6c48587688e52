"""The base image of the image for nodes: from a registry, or made here if none is reachable.

If the user names a base image, that is used, and pulled if it is missing.  Otherwise the first of
these that is available:

1. ``python:3.11-slim``, if the engine has it;
2. ``splitbrain-base:bookworm``, if it was made here before; if the engine has removed it, it is
   imported from the user's cache within seconds;
3. ``python:3.11-slim``, pulled;
4. ``splitbrain-base:bookworm``, made by debootstrap, which needs a minute or two, root, and a Debian
   mirror; then cached.

An image that is made here has a label with the digest of its recipe.  It is not used after the recipe
has changed.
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

from splitbrain.errors import HostError
from splitbrain.substrates.docker.image.engine import engine_errors, reason


class Step(msgspec.Struct, frozen=True):
    """One step of a build.

    Attributes:
        name: ``base``, ``wheels``, ``build``, or ``note`` for a message to the user.
        seconds: how long it took; None at its beginning, and for a note.
    """

    name: str
    words: str
    seconds: float | None = None


OnStep = Callable[[Step], None]


class Progress:
    """Reports each step: when it begins, and when it has succeeded."""

    def __init__(self, on_step: OnStep | None) -> None:
        self._on_step = on_step or (lambda _: None)

    @contextlib.contextmanager
    def step(self, name: str, words: str) -> Iterator[None]:
        """The code within the context is one step."""
        start = time.monotonic()
        self._on_step(Step(name, words))
        yield
        self._on_step(Step(name, words, time.monotonic() - start))

    def note(self, words: str) -> None:
        self._on_step(Step("note", words))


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
    """Choose a base image, and make sure that the engine has it; returns its reference.

    Raises:
        HostError: no base image is available.
    """
    if reference is not None:
        if _find(client, reference) is None:
            with progress.step("base", f"{reference} pulled"):
                problem = _pull(client, reference)
                if problem:
                    raise HostError(f"the base {reference} cannot be pulled: {problem}")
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
            f"{REGISTRY_IMAGE} cannot be pulled ({problem}): "
            "making a base by debootstrap, in a minute or two"
        )
        _check_debootstrap(client)
        with progress.step("base", f"{_SUITE} by debootstrap"):
            make_tarball(tarball)
    with progress.step("base", f"{LOCAL_IMAGE} imported"):
        import_base(client, tarball, LOCAL_IMAGE)
    return LOCAL_IMAGE


def _find(client: DockerClient, reference: str) -> Any:
    import docker

    with engine_errors(f"looking for the image {reference}"):
        try:
            return client.images.get(reference)
        except docker.errors.ImageNotFound:
            return None


def _pull(client: DockerClient, reference: str) -> str:
    """Pull it; returns why that failed, or an empty string."""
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
    """Raise HostError if debootstrap cannot make a base image for this engine."""
    alternative = (
        "or pass --base IMAGE, one with python3 (3.11 or later) and apt, or with all tools"
    )
    if shutil.which("debootstrap") is None:
        raise HostError(f"debootstrap is missing: apt-get install debootstrap, {alternative}")
    if os.geteuid() != 0:
        raise HostError(f"debootstrap needs root: run this once as root, {alternative}")
    with engine_errors("asking the engine for its machine"):
        engine_machine = client.info().get("Architecture")
    if engine_machine != platform.machine():
        raise HostError(
            f"the engine runs on {engine_machine}, and debootstrap would make a base for "
            f"{platform.machine()}: pull one for the engine there, {alternative}"
        )


def make_tarball(path: Path) -> None:
    """Make the files of the base image by debootstrap, and pack them; ``path`` is written atomically.

    Raises:
        HostError: debootstrap or tar failed; has its last message.
    """
    path.parent.mkdir(parents=True, exist_ok=True)
    root, partial = path.with_name(f"{_SUITE}.root"), path.with_name(f"{_SUITE}.partial")
    shutil.rmtree(root, ignore_errors=True)
    arguments = ["--variant=minbase", f"--include={','.join(_PACKAGES)}", _SUITE, str(root)]
    excludes = [f"--exclude={pattern}" for pattern in _EXCLUDED]
    try:
        # debootstrap has its own namespaces, so that its mounts and processes end with it.
        isolation = ["unshare", "--mount", "--pid", "--fork", "--kill-child"]
        _run([*isolation, "debootstrap", *arguments, *filter(None, [_host_mirror()])])
        _run(
            [
                "tar",
                "-cz",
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
        shutil.rmtree(root, ignore_errors=True)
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
        raise HostError(f"{name} has not ended in {_TIMEOUT_S} s") from None
    except FileNotFoundError as error:
        raise HostError(f"{error.filename} is missing on this machine") from None
    if result.returncode:
        lines = [line for line in result.stdout.splitlines() if line.strip()]
        errors = (
            [line for line in lines if line.startswith("E: ")] or lines[-1:] or ["no words"]
        )
        raise HostError(f"{name} failed: {errors[0].removeprefix('E: ')}")


def _host_mirror() -> str:
    files = [Path("/etc/apt/sources.list")]
    for pattern in ("*.list", "*.sources"):
        files += sorted(Path("/etc/apt/sources.list.d").glob(pattern))
    return mirror(path.read_text(errors="replace") for path in files if path.is_file())


def mirror(sources: Iterable[str]) -> str:
    """The first Debian mirror in apt's files, in either format; empty if there is none.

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
    """Import a tarball as an image, which takes some seconds.

    Raises:
        HostError: the engine refuses it.
    """
    name, tag = reference.split(":")
    labels = [f"LABEL {RECIPE_LABEL}={RECIPE}", f"LABEL splitbrain.base={_SUITE}"]
    with engine_errors(f"importing {tarball}"):
        client.api.import_image_from_file(
            str(tarball), repository=name, tag=tag, changes=labels
        )
