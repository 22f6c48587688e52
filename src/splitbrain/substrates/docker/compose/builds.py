"""Builds the images of a project under private tags, and leaves the user's tags unchanged.

An image may be built from another image of the project, which its Dockerfile names by the user's tag.
That tag may be outdated. The other image is therefore built first, and a temporary Dockerfile names
its private tag instead.
"""

from __future__ import annotations

import contextlib
import graphlib
import os
import tempfile
from collections.abc import Collection, Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any, Final

from splitbrain.errors import RequestError
from splitbrain.substrates.docker.compose.dockerfile import full_name, with_images

_SERVICE, _IMAGE = "service:", "docker-image://"
_IGNORED_FILES: Final = ".dockerignore"


class Builds:
    """The services that have a ``build``, even if they never start.

    Args:
        entries: the services of all profiles.
        inactive: those that ``compose up`` leaves out. They are built only as bases.
    """

    def __init__(
        self,
        project: str,
        entries: Mapping[str, Mapping[str, Any]],
        inactive: Collection[str] = (),
    ) -> None:
        self._inactive = inactive
        self._entries = entries
        self.definitions: Mapping[str, Mapping[str, Any]] = {
            name: entry["build"] for name, entry in entries.items() if "build" in entry
        }
        self._builders: dict[str, str] = {}
        for name, build in sorted(
            self.definitions.items(), key=lambda item: item[0] in inactive
        ):
            defaults = (f"{project}-{name}", f"{project}_{name}")
            own = [entries[name]["image"]] if "image" in entries[name] else defaults
            for image in (*own, *build.get("tags", ())):
                self._builders.setdefault(full_name(image), name)

    def builder(self, service: str) -> str | None:
        """Return the service whose build produces this service's image."""
        if service in self.definitions:
            return service
        builder = self._builders.get(full_name(self._entries[service].get("image", "")))
        return None if builder in self._inactive else builder

    def tag(self, prefix: str, builder: str) -> str:
        return f"{prefix}:{list(self.definitions).index(builder)}"

    @contextlib.contextmanager
    def plan(
        self, services: Iterable[str], prefix: str, labels: Mapping[str, str]
    ) -> Iterator[tuple[dict[str, Any], list[list[str]]]]:
        """Yield the services of a Compose file for these images, and the groups to build in turn.

        Raises:
            RequestError: it is unclear whether an image is built from another one of the project.
        """
        entries: dict[str, Any] = {}
        bases: dict[str, set[str]] = {}
        pending = list(filter(None, map(self.builder, services)))
        with contextlib.ExitStack() as files:
            while pending:
                name = pending.pop()
                if name not in entries:
                    build, bases[name] = self._private_build(name, prefix, files)
                    build["labels"] = {**build.get("labels", {}), **labels}
                    entries[name] = {"build": build, "image": self.tag(prefix, name)}
                    if platform := self._entries[name].get("platform"):
                        entries[name]["platform"] = platform
                    pending += bases[name]
            yield entries, _in_order(bases)

    def _private_build(
        self, name: str, prefix: str, files: contextlib.ExitStack
    ) -> tuple[dict[str, Any], set[str]]:
        """Return a service's build, and the services on whose images it depends."""
        build = dict(self.definitions[name])
        for output in ("tags", "cache_to"):
            build.pop(output, None)
        contexts = dict(build.get("additional_contexts", {}))
        bases = set()

        def private_image(image: str) -> str | None:
            base = self._builders.get(full_name(image))
            if base is None or base == name:
                return None
            bases.add(base)
            return self.tag(prefix, base)

        for key, context in contexts.items():
            if context.startswith(_SERVICE):
                bases.add(context.removeprefix(_SERVICE))
            elif context.startswith(_IMAGE) and (tag := private_image(context[len(_IMAGE) :])):
                build["additional_contexts"] = {
                    **build["additional_contexts"],
                    key: _IMAGE + tag,
                }
        if len(self.definitions) == 1 or build.get("pull"):  # it then uses no local image
            return build, bases
        shadowed = set(map(full_name, contexts))
        try:
            text, path = _dockerfile(build)
            new = with_images(
                text,
                _arguments(build),
                lambda image: None if full_name(image) in shadowed else private_image(image),
            )
        except ValueError as error:
            if not any(
                "image" in self._entries[other] for other in self.definitions.keys() - {name}
            ):
                return build, bases
            raise RequestError(
                f"cannot determine whether the service {name!r} is built from another image of the "
                f"project, which could be outdated: {error}. Build it yourself, and replace its "
                "build with that image in an override file"
            ) from None
        if new != text:
            build.pop("dockerfile_inline", None)
            build["dockerfile"] = _temporary_dockerfile(new, path, files)
        return build, bases


def _unescaped(value: object) -> str:
    return str(value).replace("$$", "$")


def _arguments(build: Mapping[str, Any]) -> dict[str, str]:
    """An argument without a value is taken from the environment."""
    return {
        name: os.environ[name] if value is None else _unescaped(value)
        for name, value in build.get("args", {}).items()
        if value is not None or name in os.environ
    }


def _dockerfile(build: Mapping[str, Any]) -> tuple[str, Path | None]:
    """Return the text of a build's Dockerfile and its path, or raise ValueError."""
    if "dockerfile_inline" in build:
        return _unescaped(build["dockerfile_inline"]), None
    context = _unescaped(build["context"])
    if not os.path.isabs(context):
        raise ValueError(f"its context {context} is not a directory")
    path = Path(context, _unescaped(build.get("dockerfile", "Dockerfile")))
    if not path.exists() and path.name == "Dockerfile":
        path = path.with_name("dockerfile")
    try:
        return path.read_text("utf-8", "surrogateescape"), path
    except OSError:  # the build reports this
        return "", None


def _temporary_dockerfile(text: str, original: Path | None, files: contextlib.ExitStack) -> str:
    file = files.enter_context(tempfile.NamedTemporaryFile(suffix=".Dockerfile"))  # noqa: SIM115
    file.write(text.encode("utf-8", "surrogateescape"))
    file.flush()
    if original and (ignored := Path(f"{original}{_IGNORED_FILES}")).exists():
        copy = Path(file.name + _IGNORED_FILES)
        files.callback(copy.unlink, missing_ok=True)
        copy.write_bytes(ignored.read_bytes())
    return file.name


def _in_order(bases: Mapping[str, set[str]]) -> list[list[str]]:
    sorter = graphlib.TopologicalSorter(bases)
    try:
        sorter.prepare()
    except graphlib.CycleError as error:
        cycle = ", ".join(sorted(set(error.args[1])))
        raise RequestError(
            f"the images of the services {cycle} are built from each other"
        ) from None
    groups = []
    while group := sorted(sorter.get_ready()):
        groups.append(group)
        sorter.done(*group)
    return groups
