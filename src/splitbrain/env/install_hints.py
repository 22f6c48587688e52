"""Builds the command that installs a missing Python package where splitbrain can import it.

A plain ``pip install`` usually reaches another environment than splitbrain's, so the command depends
on how splitbrain was installed:

    a checkout, or pip    /path/to/bin/python -m pip install 'kazoo<3,>=2.9'
    pipx                  pipx inject --force splitbrain 'kazoo<3,>=2.9'
    uv                    uv pip install --python /path/to/bin/python 'kazoo<3,>=2.9'

The command never names splitbrain as a package. splitbrain is not published, so an installer would
fail, or download an unrelated package with that name.
"""

from __future__ import annotations

import functools
import importlib.util
import os
import re
import shlex
import shutil
import site
import sys
import sysconfig
from collections.abc import Sequence
from pathlib import Path

HINT_PREFIX = "To install it, run: "

_OWN_EXTRAS = re.compile(r"splitbrain\[([^\]]+)\]")
_EXTRA_MARKER = re.compile(r"""extra == ["']([^"']+)["']""")
_LOWER_BOUND = re.compile(r"([\w.-]+).*?>=([\d.]*\d)")
_PIPX_HOMES = ("~/.local/pipx", "~/.local/share/pipx")
"""The default directories of old and new versions of pipx."""


def missing_package(package: str, requirement: str) -> str:
    """Return a message that the package is missing. It ends with the command that installs it."""
    return f"the Python package {package} is not installed. {install_hint(requirement)}"


@functools.cache
def outdated_package(requirement: str) -> str | None:
    """Return a message if a package of splitbrain's extra is too old, which ends with the remedy.

    An application's own packages can be older than the extra allows, because installers check only
    the extras that the user names.
    """
    import importlib.metadata

    if not _OWN_EXTRAS.fullmatch(requirement):
        return None
    for package in _expand_extras(requirement):
        bound = _LOWER_BOUND.match(package)
        if bound is None:
            continue
        name, lowest = bound.groups()
        try:
            installed = importlib.metadata.version(name)
        except importlib.metadata.PackageNotFoundError:
            continue
        if _release(installed) < _release(lowest):
            return (
                f"the Python package {name} must be version {lowest} or newer, but {installed} is "
                f"installed. {install_hint(requirement)}"
            )
    return None


def _release(version: str) -> tuple[int, ...]:
    """Return the first three numbers of a version.

    >>> _release("4.6") == _release("4.6.0") < _release("4.13rc1")
    True
    """
    numbers = [int(number) for number in re.findall(r"\d+", version)]
    return (*numbers, 0, 0, 0)[:3]


def install_hint(requirement: str) -> str:
    """Return a sentence that ends with the command that installs a requirement.

    The command suits the way that splitbrain was installed: in a checkout, or with pip, pipx or uv.
    Append nothing to it, so that the user can copy the rest of the line.

    Args:
        requirement: an argument of ``pip install``. ``splitbrain[EXTRA]`` stands for the packages of
            that extra.
    """
    requirements = _expand_extras(requirement)
    if not requirements:
        return f"Install the packages that splitbrain's pyproject.toml lists for {requirement}"
    return HINT_PREFIX + _command(requirements)


def with_default_hint(message: str, command: str) -> str:
    """Append an installation command, unless the message already has an ``install_hint``.

    Plugins put that hint into their own messages, so only the text shows whether there is one.

    >>> hint = install_hint("kazoo")
    >>> with_default_hint(hint, "apt install zookeeper") == hint
    True
    """
    if HINT_PREFIX in message:
        return message
    return f"{message.rstrip('.')}. {HINT_PREFIX}{command}"


def _expand_extras(requirement: str) -> list[str]:
    """Return the packages of splitbrain's extras, or none if its metadata does not list them."""
    import importlib.metadata  # slow to import

    own_extras = _OWN_EXTRAS.fullmatch(requirement)
    if own_extras is None:
        return [requirement]
    extras = {extra.strip() for extra in own_extras[1].split(",")}
    try:
        declarations = importlib.metadata.requires("splitbrain") or []
    except importlib.metadata.PackageNotFoundError:
        return []
    requirements = []
    for declaration in declarations:
        package, _, marker = declaration.partition(";")
        if extras.intersection(_EXTRA_MARKER.findall(marker)):
            requirements.append(package.strip())
    return requirements


def _command(requirements: Sequence[str]) -> str:
    environment = Path(sys.prefix)
    if _is_managed_by_pipx(environment):
        # Without --force, pipx does not change the version of a package that it has injected.
        inject = _join(["pipx", "inject", "--force", environment.name, *requirements])
        return _pipx_home_assignment(environment.parent.parent) + inject
    pip = _join([sys.executable, "-m", "pip", "install", *_pip_flags(), *requirements])
    if importlib.util.find_spec("pip") is not None:
        return pip
    if uv := _find_uv():  # uv creates environments without pip
        return _join([uv, "pip", "install", "--python", sys.executable, *requirements])
    return f"{_join([sys.executable, '-m', 'ensurepip'])} && {pip}"


def _is_managed_by_pipx(environment: Path) -> bool:
    """Return whether ``pipx inject`` can be used. It does not reach the cache of ``pipx run``."""
    has_metadata = (environment / "pipx_metadata.json").exists()
    return has_metadata and environment.parent.name == "venvs" and bool(shutil.which("pipx"))


def _pipx_home_assignment(home: Path) -> str:
    """Return a prefix that selects pipx's directory, or "" if pipx would choose it anyway."""
    configured_home = os.environ.get("PIPX_HOME")
    expected_homes = [configured_home] if configured_home else _PIPX_HOMES
    for expected_home in expected_homes:
        if Path(expected_home).expanduser().resolve() == home.resolve():
            return ""
    if sys.platform == "win32":  # its shells have no such prefix
        return ""
    return f"PIPX_HOME={shlex.quote(str(home))} "


def _pip_flags() -> list[str]:
    """Return the flags that pip needs if splitbrain is not in a virtual environment."""
    if sys.prefix != sys.base_prefix:
        return []
    flags = []
    if Path(__file__).is_relative_to(site.getusersitepackages()):
        flags.append("--user")
    if Path(sysconfig.get_path("stdlib"), "EXTERNALLY-MANAGED").exists():
        flags.append("--break-system-packages")
    return flags


def _find_uv() -> str | None:
    if shutil.which("uv"):
        return "uv"
    return os.environ.get("UV")  # uv sets this for the programs that it runs


def _join(arguments: Sequence[str]) -> str:
    """Quote the arguments for the user's shell. On Windows, only double quotes work in all shells."""
    if sys.platform != "win32":
        return shlex.join(arguments)
    quoted = []
    for argument in arguments:
        is_plain = re.fullmatch(r"[\w.:\\/-]+", argument)
        quoted.append(argument if is_plain else f'"{argument}"')
    return " ".join(quoted)
